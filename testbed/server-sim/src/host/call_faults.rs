//! Faults that are tied to a program's calls instead of the clock, so that they hit even a short test, and recur.

use std::fmt;
use std::str::FromStr;

use bytes::Bytes;
use detcd_core::KeyRange;
use detcd_core::api::Request;
use detcd_core::proto::etcdserverpb::WatchCreateRequest;
use detcd_sim::scenario::FaultKind::{self, LeaseExpiry, LostReply, LostRequest, StaleMember, WatchCompact, WatchCut};
use detcd_sim::sorted::SortedMap;

use crate::operations::{ReadLog, key_ranges};

/// The kinds that can be tied to a call. Those that find most bugs come first, and are tried first.
pub(crate) const KINDS: [FaultKind; 6] = [LostReply, WatchCompact, WatchCut, LeaseExpiry, StaleMember, LostRequest];

/// A call, by its RPC and its number among the calls of that RPC. Keys are no part of it, because they may be random.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CallName {
    /// How often the program has marked the end of its setup. The numbers restart there, since a setup may vary.
    begins: usize,
    rpc: &'static str,
    number: u32,
}

const BEGIN: &str = "begin+";
/// The name of the RPC that creates a watch.
const WATCH: &str = "watch";

/// A fault for one call, written as `lost-reply@put:3`. If it does not fit that call, it takes the next of the same RPC
/// that it fits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CallFault {
    pub kind: FaultKind,
    call: CallName,
}

impl fmt::Display for CallFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}{}:{}", self.kind.name(), BEGIN.repeat(self.call.begins), self.call.rpc, self.call.number)
    }
}

impl FromStr for CallFault {
    type Err = String;

    fn from_str(text: &str) -> Result<CallFault, String> {
        let parsed = text.split_once('@').and_then(|(kind, call)| {
            let (rpc, number) = call.trim_start_matches(BEGIN).split_once(':')?;
            let rpc = if rpc == WATCH { WATCH } else { Request::decode(rpc, Bytes::new())?.name() };
            let number = number.parse().ok().filter(|it| *it > 0)?;
            let call = CallName { begins: call.matches(BEGIN).count(), rpc, number };
            Some(CallFault { kind: KINDS.into_iter().find(|it| it.name() == kind)?, call })
        });
        let kinds = KINDS.map(FaultKind::name).join(", ");
        parsed.ok_or_else(|| format!("expected KIND@RPC:N, such as lost-reply@put:1, where KIND is one of: {kinds}"))
    }
}

/// What a program must be able to handle in a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Hazard {
    FailedRead,
    /// A write fails, but has taken effect.
    LostReply,
    /// A write fails in the same way, and has not.
    LostWrite,
}

#[derive(Default)]
pub(crate) struct CallFaults {
    /// The faults that have not struck yet.
    pub armed: Vec<CallFault>,
    /// The faults that would have fitted, each with the first key of its call. `None` unless the run is a recording.
    fitting: Option<Vec<(CallFault, Bytes)>>,
    is_healed: bool,
    /// Whether the test itself has sent the last `begin`.
    is_in_case: bool,
    /// Whether calls between two such `begin`s were taken for setup, because no `heal` ended them.
    pub has_dropped_calls: bool,
    /// Whether a `begin` has followed a `heal`, which has cancelled the planned faults for good.
    pub has_resumed: bool,
    /// By case, hazard and sort of call, whether such a call has met it.
    sorts: SortedMap<(usize, Hazard, String), bool>,
    begins: usize,
    counts: SortedMap<&'static str, u32>,
    /// The reads, while faults are tied to calls.
    reads: ReadLog<()>,
}

impl CallFaults {
    pub fn start_recording(&mut self) {
        self.fitting = Some(Vec::new());
    }

    /// Marks the end of a setup, whose calls get no faults. An earlier case that has ended with `heal` keeps its own.
    /// A framework's `begin` is provisional: the test may have more setup.
    pub fn begin(&mut self, is_provisional: bool) {
        self.has_resumed |= self.is_healed;
        let is_case_over = std::mem::take(&mut self.is_healed) && self.has_begun();
        if let Some(fitting) = self.fitting.as_mut().filter(|_| !is_case_over) {
            let dropped = fitting.extract_if(.., |(fault, _)| fault.call.begins == self.begins).count();
            self.has_dropped_calls |= self.is_in_case && dropped > 0;
        }
        self.sorts.retain(|(begins, ..), _| is_case_over || *begins != self.begins);
        self.is_in_case = !is_provisional;
        self.counts.clear();
        self.begins += 1;
    }

    pub fn has_begun(&self) -> bool {
        self.begins > 0
    }

    pub fn is_healed(&self) -> bool {
        self.is_healed
    }

    pub fn heal(&mut self) {
        self.is_healed = true;
    }

    pub fn name(&mut self, request: &Request) -> CallName {
        if self.fitting.is_some() || !self.armed.is_empty() {
            self.reads.record(request, ());
        }
        self.count(request.name())
    }

    fn count(&mut self, rpc: &'static str) -> CallName {
        let count = self.counts.entry(rpc).or_default();
        *count += 1;
        CallName { begins: self.begins, rpc, number: *count }
    }

    /// Counts a new watch, and returns whether a fault holds it back. That fits one that begins at the newest revision
    /// after a read of any of its keys, because it misses a change between the two.
    pub fn holds_back(&mut self, watch: &WatchCreateRequest) -> bool {
        let call = self.count(WATCH);
        let keys = KeyRange::new(&watch.key, &watch.range_end);
        let fits = watch.start_revision == 0 && self.reads.overlapping(&keys).next().is_some();
        fits && self.offer(WatchCut, call, watch.key.clone())
    }

    /// Notes that a fault of this kind fits `call`, and returns whether it strikes.
    pub fn strikes(&mut self, kind: FaultKind, call: CallName, request: &Request) -> bool {
        let key = key_ranges(request).first().map(|(keys, _)| keys.start().clone());
        self.offer(kind, call, key.unwrap_or_default())
    }

    fn offer(&mut self, kind: FaultKind, call: CallName, key: Bytes) -> bool {
        if self.is_healed {
            return false;
        }
        if let Some(fitting) = self.fitting.as_mut().filter(|_| call.begins == self.begins) {
            fitting.push((CallFault { kind, call }, key));
        }
        let is_due = |it: &CallFault| {
            (it.kind, it.call.begins, it.call.rpc) == (kind, call.begins, call.rpc) && it.call.number <= call.number
        };
        self.armed.iter().position(is_due).map(|index| self.armed.remove(index)).is_some()
    }

    /// Notes whether a call has met a hazard, unless the call belongs to a setup or to final assertions.
    pub fn note(&mut self, hazard: Hazard, call: CallName, request: &Request, is_hit: bool) {
        if !self.is_healed && call.begins == self.begins {
            *self.sorts.entry((call.begins, hazard, sort_of(request))).or_default() |= is_hit;
        }
    }

    /// Returns what [`CallFaults::note`] has collected.
    pub fn sorts(&self) -> impl Iterator<Item = (Hazard, &str, bool)> {
        self.sorts.iter().map(|((_, hazard, sort), is_hit)| (*hazard, sort.as_str(), *is_hit))
    }

    /// Returns the recorded faults. The calls of a loop are alike, so each sort of call comes once before any comes
    /// twice.
    pub fn take_recorded(&mut self) -> Vec<CallFault> {
        let mut seen = SortedMap::new();
        let rank = |(fault, key): (CallFault, Bytes)| {
            let round = *seen.entry((fault.kind, fault.call.rpc, key)).and_modify(|it| *it += 1).or_insert(0u32);
            ((round, KINDS.iter().position(|kind| *kind == fault.kind)), fault)
        };
        let mut ranked: Vec<_> = self.fitting.take().into_iter().flatten().map(rank).collect();
        ranked.sort_by_key(|(rank, _)| *rank);
        ranked.into_iter().map(|(_, fault)| fault).collect()
    }
}

/// Names the calls that the same code is likely to make: by RPC and key directory, up to the first word with a digit.
pub(crate) fn sort_of(request: &Request) -> String {
    let ranges = key_ranges(request);
    let Some((keys, _)) = ranges.first() else { return request.name().into() };
    let key = String::from_utf8_lossy(keys.start());
    let directory = key.rfind('/').filter(|at| *at > 0).map_or(&*key, |at| &key[..=at]);
    let words = directory.split_inclusive(|it: char| !it.is_alphanumeric());
    let stem = String::from_iter(words.take_while(|word| !word.contains(char::is_numeric)));
    format!("{} of {stem:?}", request.name())
}
