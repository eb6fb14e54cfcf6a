//! Warns of what a program has provably ignored, in the calls that the members served. A warning never guesses at what
//! the program meant by a call.

mod expired_holders;
mod watch_gaps;

use detcd_core::api::Request;
use detcd_sim::history::{HistoryEvent, Nanos};

use self::expired_holders::ExpiredHolders;
pub(crate) use self::expired_holders::REACT_WITHIN;
use super::encounters::Encounters;
use super::names;
use super::served::{Call, Served};

/// The names by which warnings are allowed. With a space for the hyphen, a warning starts with its name.
pub(crate) const WARNINGS: [&str; 2] = ["watch-gap", "expired-holder"];
/// The warnings of 0.5.0 that correct programs could earn. Users may still allow them.
pub(crate) const FORMER_WARNINGS: [&str; 3] = ["repeated-write", "dead-watch", "unfenced-write"];

#[derive(Default)]
pub(super) struct Mistakes {
    holders: ExpiredHolders,
    /// The names of the warnings that are not reported.
    pub allowed: Vec<String>,
    found: Vec<String>,
    has_ended: bool,
}

impl Mistakes {
    /// Judges an event that `encounters` already has.
    pub fn observe(&mut self, now: Nanos, event: &HistoryEvent, encounters: &Encounters) {
        let served = &encounters.served;
        if let HistoryEvent::Return { op, .. } = event
            && let Some(call) = served.calls.get(op)
            && matches!(call.request, Request::LeaseKeepAlive(_))
        {
            self.found.extend(self.holders.complete(now, call, served, encounters.replies_may_lag_until()));
        }
    }

    /// Notes that the program has ended.
    pub fn end(&mut self, served: &Served) {
        if !std::mem::replace(&mut self.has_ended, true) {
            self.found.extend(watch_gaps::find(served));
        }
    }

    /// Returns the mistakes that were found since the last call.
    pub fn take_found(&mut self) -> Vec<String> {
        let is_allowed = |text: &String| self.allowed.iter().any(|name| text.starts_with(&name.replace('-', " ")));
        self.found.drain(..).filter(|text| !is_allowed(text)).collect()
    }
}
