//! Dispatches observations to the checkers, and keeps the first violation.

use crate::check::{Checker, Kind, Violation};
use crate::history::Nanos;
use crate::observe::Observed;

/// The checkers of a run, in the order in which they are notified.
#[derive(Default)]
pub(super) struct Checkers<'a> {
    all: Vec<Box<dyn Checker + 'a>>,
    /// The places of those who have an interest in each kind of observation.
    interested: [Vec<usize>; Kind::COUNT],
    /// The first that was found, by whomever.
    pub violation: Option<Violation>,
}

impl<'a> Checkers<'a> {
    /// Adds a checker, which receives the observations that it is interested in.
    pub fn add(&mut self, checker: Box<dyn Checker + 'a>) {
        for kind in Kind::ALL.into_iter().filter(|kind| checker.interest().includes(*kind)) {
            self.interested[kind as usize].push(self.all.len());
        }
        self.all.push(checker);
    }

    /// Passes an observation to the interested checkers, and keeps the first violation.
    pub fn dispatch(&mut self, seen: &Observed<'_>) {
        for place in &self.interested[Kind::of(&seen.what) as usize] {
            if let Err(found) = self.all[*place].observe(seen) {
                self.violation.get_or_insert(found);
            }
        }
    }

    /// Runs the end-of-run check of every checker, and keeps the first violation for which `counts` returns true.
    pub fn finish(&mut self, at: Nanos, counts: impl Fn(&Violation) -> bool) {
        for found in self.all.iter_mut().filter_map(|checker| checker.finish(at).err()).filter(counts) {
            self.violation.get_or_insert(found);
        }
    }
}
