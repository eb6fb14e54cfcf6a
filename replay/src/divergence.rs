//! Finds the first entry at which a member's state digest went wrong.
//!
//! The checkers `archive` and `contents` compare digests only now and then, and so long after the cause. A second run
//! compares them at each entry: with a replay of the log, and with a digest that is recomputed from the store.

use std::panic::{AssertUnwindSafe, catch_unwind};

use detcd_core::state_machine::{Command, StateMachine};
use detcd_core::{Note, StoreView};
use detcd_sim::check::{Checker, Finding, Interest, Source, Topic, Violation};
use detcd_sim::finding;
use detcd_sim::observe::{Observation, Observed};
use detcd_sim::run::run_observed;
use detcd_sim::state_copy::copy_of;

use crate::difference::{self, Difference};
use crate::origin::Simulated;

const NAME: &str = "divergence";
const SAMPLING_CHECKERS: [&str; 2] = ["archive", "contents"];

/// Returns the first wrong digest of a run in which `checker` has found a violation, if there is one before that.
pub(crate) fn find(run: &Simulated, checker: &str) -> Option<Violation> {
    if !SAMPLING_CHECKERS.contains(&checker) {
        return None;
    }
    let report = run_observed(&run.source.scenario, run.seed, &run.options, |_| Box::new(Divergence::default()));
    report.verdict.violation().filter(|violation| violation.checker == NAME).cloned()
}

#[derive(Default)]
struct Divergence {
    /// Applies each entry when the first member does. Members show their entries only in a run with an archive.
    replay: Option<StateMachine>,
}

impl Divergence {
    fn check_entries(&mut self, notes: &[Note], view: &StoreView) -> Result<(), Finding> {
        for note in notes {
            match (note, &mut self.replay) {
                (Note::Applying(_), None) => self.replay = copy_of(view),
                (Note::Applying(entry), Some(replay)) if entry.index == replay.applied().next() => {
                    let Ok(command) = Command::decode(entry.kind, &entry.data) else { continue };
                    replay.apply(entry.index, &command);
                }
                (Note::Applied { index, state, .. }, Some(replay))
                    if *index == replay.applied() && *state != replay.digest() =>
                {
                    if let Some(Difference { texts: [own, right], subjects }) =
                        difference::first([view, &replay.view()])
                    {
                        let finding =
                            finding!("diverges at entry {index}, with {own}").instead_of(Source::Replay, right);
                        return Err(subjects.into_iter().fold(finding.about(index), Finding::about));
                    }
                    let actual = finding!("diverges at entry {index}, with the state digest {}", state.0 as u32);
                    return Err(actual.instead_of(Source::Replay, replay.digest().0 as u32).about(index));
                }
                _ => {}
            }
        }
        Ok(())
    }
}

fn check_store(view: &StoreView) -> Result<(), Finding> {
    let contents = match catch_unwind(AssertUnwindSafe(|| view.recompute_digest())) {
        Ok(digest) if digest == view.digest() => return Ok(()),
        Ok(digest) => format!("the contents of its store have the digest {}", digest.0 as u32),
        Err(panic) => format!("its store is inconsistent: {}", detcd_sim::describe::panic(&*panic)),
    };
    let index = view.applied();
    let actual = finding!("diverges at entry {index}, with the state digest {}", view.digest().0 as u32);
    Err(actual.but(Source::State, contents).about(index))
}

impl Checker for Divergence {
    fn name(&self) -> &'static str {
        NAME
    }

    fn interest(&self) -> Interest {
        Interest::CHANGES
    }

    fn observe(&mut self, seen: &Observed<'_>) -> Result<(), Violation> {
        let Observation::Stepped { machine, notes, view, .. } = seen.what else { return Ok(()) };
        let is_change = |note: &Note| matches!(note, Note::Applied { .. } | Note::Installed { .. });
        if !notes.all().iter().any(is_change) || view.is_unloaded() {
            return Ok(());
        }
        let checked = self.check_entries(notes.all(), view).and_then(|()| check_store(view));
        checked.map_err(|finding| finding.by(machine).about(Topic::Compaction).safety(NAME, seen.at))
    }
}

#[cfg(test)]
mod tests {
    use detcd_core::types::LogIndex;
    use detcd_sim::history::MS;
    use detcd_sim::observe::Notes;

    use super::*;
    use crate::args::RunSelector;

    /// Shows a wrong digest for every entry from 40 on.
    struct Falsified(Divergence);

    impl Checker for Falsified {
        fn name(&self) -> &'static str {
            NAME
        }

        fn interest(&self) -> Interest {
            self.0.interest()
        }

        fn observe(&mut self, seen: &Observed<'_>) -> Result<(), Violation> {
            let Observation::Stepped { machine, notes, status, view } = seen.what else { return Ok(()) };
            let mut notes = notes.all().to_vec();
            for note in &mut notes {
                if let Note::Applied { index: LogIndex(40..), state, .. } = note {
                    state.0 ^= 1;
                }
            }
            let what = Observation::Stepped { machine, notes: Notes::new(&notes), status, view };
            self.0.observe(&Observed { at: seen.at, what })
        }
    }

    #[test]
    fn the_first_of_many_wrong_digests_is_found() {
        let selector = RunSelector { what: "archive:1".into(), ..RunSelector::default() };
        let mut run = Simulated::of(&selector).expect("it is built in");
        run.options.until = Some(20_000 * MS);
        assert_eq!(find(&run, "archive"), None);
        let report =
            run_observed(&run.source.scenario, 1, &run.options, |_| Box::new(Falsified(Divergence::default())));
        let finding = &report.verdict.violation().expect("a digest is wrong").finding;
        assert!(finding.subjects.contains(&LogIndex(40).into()), "{finding}");
    }
}
