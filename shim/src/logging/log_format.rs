//! Sets up logging in etcd's format: one JSON object per line, with `level`, `ts`, `caller` and `msg`.

use std::fmt;

use serde_json::{Map, Value};
use tracing::field::{Field, Visit};
use tracing::{Event, Subscriber};
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime, SystemTime};
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::registry::{LookupSpan, Registry};
use tracing_subscriber::reload;
use tracing_subscriber::util::SubscriberInitExt;

use super::log_outputs::Outputs;

/// A `tracing` formatter that writes etcd-style JSON lines.
#[derive(Clone, Copy, Debug, Default)]
pub struct EtcdFormat;

#[derive(Default)]
struct Fields(Map<String, Value>);

impl Fields {
    fn put(&mut self, field: &Field, value: impl Into<Value>) {
        let name = if field.name() == "message" { "msg" } else { field.name() };
        self.0.insert(name.into(), value.into());
    }
}

impl Visit for Fields {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.put(field, format!("{value:?}"));
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.put(field, value);
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.put(field, value);
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.put(field, value);
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.put(field, value);
    }
}

impl<S, N> FormatEvent<S, N> for EtcdFormat
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(&self, _: &FmtContext<'_, S, N>, mut writer: Writer<'_>, event: &Event<'_>) -> fmt::Result {
        let mut fields = Fields::default();
        event.record(&mut fields);
        let metadata = event.metadata();
        let message = fields.0.remove("msg").unwrap_or_default();
        // `tracing` has no level above `error`, so a field marks the line with which the process exits.
        let is_fatal = fields.0.remove("fatal").is_some();
        let level = if is_fatal { "fatal".into() } else { metadata.level().as_str().to_ascii_lowercase() };
        let caller = metadata.target().trim_start_matches("detcd::");
        let mut time = String::new();
        SystemTime.format_time(&mut Writer::new(&mut time))?;
        write!(writer, r#"{{"level":"{level}","ts":"{time}","caller":"#)?;
        write!(writer, "{},\"msg\":{message}", Value::from(format!("{caller}:{}", metadata.line().unwrap_or(0))))?;
        for (name, value) in &fields.0 {
            write!(writer, ",{}:{value}", Value::from(name.as_str()))?;
        }
        writeln!(writer, "}}")
    }
}

/// A handle for changing the log level at run time.
pub struct Levels {
    usual: LevelFilter,
    now: reload::Handle<LevelFilter, Registry>,
}

impl Levels {
    /// Switches to debug logging if `all` is true, or back to the configured level if it is false.
    pub fn set_debug(&self, all: bool) {
        let level = if all { self.usual.max(LevelFilter::DEBUG) } else { self.usual };
        // This fails only if the logger is gone.
        let _ = self.now.reload(level);
        tracing::info!(%level, "log level");
    }
}

/// Installs the global logger, which writes lines of `level` and above to stderr, or to the destinations of
/// [`crate::log_outputs::open`]: plain text if `console` is set, JSON otherwise. A line that cannot be written, because
/// of a closed pipe or a full disk, is dropped and does not stop the member.
pub fn install(level: tracing::Level, console: bool) -> Levels {
    let usual = LevelFilter::from_level(level);
    let (filter, now) = reload::Layer::new(usual);
    // By default, a failed write is reported on stderr, which panics if stderr is the output that failed.
    let lines = tracing_subscriber::fmt::layer().log_internal_errors(false).with_writer(Outputs::default());
    let registry = tracing_subscriber::registry().with(filter);
    match console {
        true => registry.with(lines.with_ansi(false)).init(),
        false => registry.with(lines.event_format(EtcdFormat)).init(),
    }
    Levels { usual, now }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io;
    use std::sync::{Arc, Mutex};

    #[derive(Clone, Default)]
    struct Lines(Arc<Mutex<Vec<u8>>>);

    impl io::Write for Lines {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().expect("no panic").write(bytes)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn a_line_is_one_json_object_with_etcds_names() {
        let lines = Lines::default();
        let writer = lines.clone();
        let subscriber =
            tracing_subscriber::fmt().event_format(EtcdFormat).with_writer(move || writer.clone()).finish();
        tracing::subscriber::with_default(subscriber, || {
            tracing::warn!(peer = %"a\"b", count = 3, "odd \"thing\"\n");
        });
        let text = String::from_utf8(lines.0.lock().expect("no panic").clone()).expect("UTF-8");
        assert_eq!(text.lines().count(), 1, "{text}");
        let line: Value = serde_json::from_str(&text).expect("JSON");
        assert_eq!(line["level"], "warn");
        assert_eq!(line["msg"], "odd \"thing\"\n");
        assert_eq!(line["peer"], "a\"b");
        assert_eq!(line["count"], 3);
        assert!(line["ts"].as_str().is_some_and(|time| time.ends_with('Z')), "{text}");
        assert!(line["caller"].as_str().is_some_and(|caller| caller.starts_with("logging::log_format::")), "{text}");
    }
}
