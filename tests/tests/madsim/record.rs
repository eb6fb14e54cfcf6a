//! Records the events of a madsim run in one total order, and runs all of the simulator's checkers on them. That
//! includes the checkers of member state, because the I/O backend observes every step.

use std::sync::{Mutex, PoisonError};

use detcd_core::proto::mvccpb::Event;
use detcd_core::time::nanos;
use detcd_core::{NodeStatus, Note, StoreView};
use detcd_sim::check::{self, CheckConfig, Checker, Interest, Violation};
use detcd_sim::history::{HistoryEvent, Nanos};
use detcd_sim::machine::MachineId;
use detcd_sim::observe::{Notes, Observation, Observed};
use madsim::time::TimeHandle;

/// An observed event.
#[derive(Clone, Debug)]
pub enum Seen {
    /// A member was opened on what its disk holds.
    Opened(usize),
    /// A member took a step.
    Stepped {
        /// The member's index.
        node: usize,
        /// The notes of the step.
        notes: Vec<Note>,
        /// Its status after the step.
        status: NodeStatus,
        /// Its store after the step.
        view: StoreView,
    },
    /// A member died.
    Died(usize),
    /// A client did or saw something.
    History(HistoryEvent),
}

impl Seen {
    /// Whether two runs saw the same here. The status holds the digest of the store, so the store is not compared.
    fn is_as(&self, other: &Seen) -> bool {
        match (self, other) {
            (Seen::Opened(one), Seen::Opened(other)) | (Seen::Died(one), Seen::Died(other)) => one == other,
            (
                Seen::Stepped { node: n1, notes: o1, status: s1, .. },
                Seen::Stepped { node: n2, notes: o2, status: s2, .. },
            ) => (n1, o1, s1) == (n2, o2, s2),
            (Seen::History(one), Seen::History(other)) => one == other,
            _ => false,
        }
    }
}

/// All observed events, with their times.
pub type Record = Vec<(Nanos, Seen)>;

/// Collects the events of a run.
#[derive(Debug, Default)]
pub struct Recorder(Mutex<Record>);

impl Recorder {
    /// Records an event at the current virtual time.
    pub fn see(&self, seen: Seen) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).push((now(), seen));
    }

    /// Returns the events so far, and clears the record.
    pub fn take(&self) -> Record {
        std::mem::take(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// The time since the runtime began.
pub fn now() -> Nanos {
    nanos(TimeHandle::current().elapsed())
}

/// Describes the first difference between two records, if there is one.
pub fn parting(one: &Record, other: &Record) -> Option<String> {
    let same = |((at, seen), (other_at, other)): &(&(Nanos, Seen), &(Nanos, Seen))| at == other_at && seen.is_as(other);
    let place = one.iter().zip(other).take_while(same).count();
    let is_parted = place < one.len().max(other.len());
    is_parted.then(|| format!("at line {place}: {:?} against {:?}", one.get(place), other.get(place)))
}

/// Judges a record with every checker of the simulator or, if only clients are of interest, with those that can judge
/// from the history alone. The first replica that reaches a revision serves as the reference watcher.
///
/// # Errors
/// The violation that it proves.
pub fn judge(record: &Record, members: usize, of_interest: Interest) -> Result<(), Violation> {
    let mut checkers = check::all(&CheckConfig::new(members));
    checkers.retain(|checker| of_interest == Interest::ALL || checker.interest().needs_clients());
    let mut witnessed = 1;
    for (at, seen) in record {
        let what = match seen {
            Seen::Opened(node) => Observation::Opened { machine: MachineId::at(*node) },
            Seen::Died(node) => Observation::Crashed { machine: MachineId::at(*node) },
            Seen::History(event) => Observation::History(event),
            Seen::Stepped { node, notes, status, view } => {
                witness(&mut checkers, *at, view, &mut witnessed)?;
                Observation::Stepped { machine: MachineId::at(*node), notes: Notes::new(notes), status, view }
            }
        };
        if of_interest.covers(&what) {
            tell(&mut checkers, *at, what)?;
        }
    }
    let end = record.last().map_or(0, |(at, _)| *at);
    checkers.iter_mut().try_for_each(|checker| checker.finish(end))
}

fn tell(checkers: &mut [Box<dyn Checker>], at: Nanos, what: Observation<'_>) -> Result<(), Violation> {
    let seen = Observed { at, what };
    checkers.iter_mut().filter(|checker| checker.interest().covers(&seen.what)).try_for_each(|c| c.observe(&seen))
}

/// Reports the events of the revisions that no replica had reached before.
fn witness(
    checkers: &mut [Box<dyn Checker>],
    at: Nanos,
    view: &StoreView,
    witnessed: &mut i64,
) -> Result<(), Violation> {
    let newest = view.revision();
    if newest <= *witnessed {
        return Ok(());
    }
    let first = *witnessed + 1;
    // Clients compact only up to revisions that they have seen, which some replica has reached earlier.
    assert!(view.compacted() <= first, "revision {first} was compacted before anybody reached it");
    let mut remaining = view.events_since(first).peekable();
    for revision in first..=newest {
        let of_next = |event: &Event| event.kv.as_ref().is_none_or(|kv| kv.mod_revision <= revision);
        let events = std::iter::from_fn(|| remaining.next_if(of_next)).collect();
        tell(checkers, at, Observation::History(&HistoryEvent::Revision { revision, events }))?;
    }
    *witnessed = newest;
    Ok(())
}
