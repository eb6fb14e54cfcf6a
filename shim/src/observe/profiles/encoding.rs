//! The format that `go tool pprof` reads: a gzipped `perftools.profiles.Profile`.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::time::Duration;

use flate2::Compression;
use flate2::write::GzEncoder;
use prost::Message;

use crate::os::profiler::Frame;

#[derive(Message)]
struct Profile {
    #[prost(message, repeated, tag = "1")]
    sample_types: Vec<ValueType>,
    #[prost(message, repeated, tag = "2")]
    samples: Vec<Sample>,
    #[prost(message, repeated, tag = "3")]
    mappings: Vec<Mapping>,
    #[prost(message, repeated, tag = "4")]
    locations: Vec<Location>,
    #[prost(message, repeated, tag = "5")]
    functions: Vec<Function>,
    /// All other texts are indexes into this table, whose first is empty.
    #[prost(string, repeated, tag = "6")]
    strings: Vec<String>,
    #[prost(uint64, tag = "9")]
    time_ns: u64,
    #[prost(uint64, tag = "10")]
    duration_ns: u64,
    #[prost(message, optional, tag = "11")]
    period_type: Option<ValueType>,
    #[prost(int64, tag = "12")]
    period: i64,
}

#[derive(Clone, Message)]
struct ValueType {
    #[prost(uint64, tag = "1")]
    kind: u64,
    #[prost(uint64, tag = "2")]
    unit: u64,
}

#[derive(Message)]
struct Sample {
    #[prost(uint64, repeated, tag = "1")]
    locations: Vec<u64>,
    #[prost(int64, repeated, tag = "2")]
    values: Vec<i64>,
    #[prost(message, repeated, tag = "3")]
    labels: Vec<Label>,
}

#[derive(Message)]
struct Label {
    #[prost(uint64, tag = "1")]
    key: u64,
    #[prost(uint64, tag = "2")]
    text: u64,
}

#[derive(Message)]
struct Mapping {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(uint64, tag = "5")]
    file: u64,
    /// Keeps the tool from looking for symbols.
    #[prost(bool, tag = "7")]
    has_functions: bool,
}

#[derive(Message)]
struct Location {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(uint64, tag = "2")]
    mapping: u64,
    #[prost(message, optional, tag = "4")]
    line: Option<Line>,
}

#[derive(Message)]
struct Line {
    #[prost(uint64, tag = "1")]
    function: u64,
    #[prost(uint32, tag = "2")]
    number: u32,
}

#[derive(Message)]
struct Function {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(uint64, tag = "2")]
    name: u64,
    #[prost(uint64, tag = "4")]
    file: u64,
}

/// A profile that is being built.
#[derive(Default)]
pub struct ProfileBuilder {
    profile: Profile,
    strings: BTreeMap<String, u64>,
    locations: BTreeMap<Frame, u64>,
}

impl ProfileBuilder {
    /// Starts a profile. Each sample has one value for each of `types`, which are names with units. `period` is the
    /// amount of the last type between two samples.
    pub fn new(types: &[(&str, &str)], period: i64) -> ProfileBuilder {
        let mut builder = ProfileBuilder::default();
        builder.index_of("");
        for (kind, unit) in types {
            let value_type = ValueType { kind: builder.index_of(kind), unit: builder.index_of(unit) };
            builder.profile.sample_types.push(value_type);
        }
        builder.profile.period_type = builder.profile.sample_types.last().cloned();
        builder.profile.period = period;
        let file = builder.index_of("detcd");
        builder.profile.mappings.push(Mapping { id: 1, file, has_functions: true });
        builder
    }

    /// Adds a stack, innermost frame first.
    pub fn add<'a>(&mut self, frames: impl IntoIterator<Item = &'a Frame>, thread: Option<&str>, values: Vec<i64>) {
        let locations = frames.into_iter().map(|frame| self.location_of(frame)).collect();
        let label = thread.map(|name| Label { key: self.index_of("thread"), text: self.index_of(name) });
        self.profile.samples.push(Sample { locations, values, labels: label.into_iter().collect() });
    }

    /// Returns the file of a profile that began at this Unix time.
    pub fn finish(self, time_ns: u64, duration: Duration) -> Vec<u8> {
        let profile = Profile { time_ns, duration_ns: detcd_core::time::nanos(duration), ..self.profile };
        let mut file = GzEncoder::new(Vec::new(), Compression::fast());
        file.write_all(&profile.encode_to_vec()).and_then(|()| file.finish()).expect("it is written to memory")
    }

    fn index_of(&mut self, text: &str) -> u64 {
        *self.strings.entry(text.into()).or_insert_with(|| {
            self.profile.strings.push(text.into());
            self.profile.strings.len() as u64 - 1
        })
    }

    fn location_of(&mut self, frame: &Frame) -> u64 {
        if let Some(id) = self.locations.get(frame) {
            return *id;
        }
        let id = self.locations.len() as u64 + 1;
        let function = Function { id, name: self.index_of(&frame.function), file: self.index_of(&frame.file) };
        self.profile.functions.push(function);
        self.profile.locations.push(Location { id, mapping: 1, line: Some(Line { function: id, number: frame.line }) });
        self.locations.insert(frame.clone(), id);
        id
    }
}
