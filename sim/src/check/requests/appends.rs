//! The rule of `requests` for the writes that arrive at a leader.
//!
//! A leader may hold a write back while earlier entries are in flight. Once it has applied its whole log, it appends
//! the write or refuses it, unless it is handing over its leadership. A sole voter may first read values from disk.

use detcd_core::types::{CallId, DiskOp, LogIndex};
use detcd_core::{DiskAction, Effect, Mark, Note};

use super::{Cause, Path, Step};
use crate::check::{Excuse, Excuses, Finding, Source};
use crate::disk::is_value_file;

#[derive(Debug, Default)]
pub(super) struct Appends {
    /// The writes that have arrived since the log last grew, and its last index.
    waiting: Vec<CallId>,
    last: LogIndex,
    /// Whether a transfer may have begun since the log last grew. No entry is appended during one.
    pub may_transfer: bool,
    /// The outstanding reads from value files that the member has issued as the only voter.
    pub value_reads: Vec<DiskOp>,
}

impl Appends {
    /// `wants_transfer` returns whether a request may start a leadership transfer at any time.
    pub fn check(
        &mut self,
        step: &Step<'_>,
        wants_transfer: impl Fn() -> bool,
        excuses: &mut Excuses,
    ) -> Result<(), Finding> {
        if step.voters.len() == 1 {
            self.value_reads.extend(step.out.effects.iter().filter_map(|effect| match effect {
                Effect::Disk { op, action: DiskAction::Read { file, .. } } if is_value_file(file) => Some(*op),
                _ => None,
            }));
        }
        if !step.is_leader() {
            self.waiting.clear();
            return Ok(());
        }
        if let Cause::Call(call, Path::Proposal) = step.cause {
            self.waiting.push(call);
        }
        if std::mem::replace(&mut self.last, step.status.last) != self.last {
            self.waiting.clear();
            self.may_transfer = self.may_transfer && wants_transfer();
        }
        let transfers = [Mark::LeaderWithoutDisk, Mark::PriorityTransfer].map(|mark| Note::Mark(mark.text()));
        self.may_transfer |= step.out.notes.iter().any(|note| transfers.contains(note));
        if self.waiting.is_empty() {
            return Ok(());
        }
        let is_canceled = |call: CallId| matches!(step.cause, Cause::Cancel(canceled) if canceled == call);
        self.waiting.retain(|call| !is_canceled(*call) && step.answers().all(|(answered, _)| answered != *call));
        let is_idle = step.status.applied == self.last && step.wakeup > step.now && !step.is_transition;
        if is_idle && !self.waiting.is_empty() && !self.value_reads.is_empty() {
            excuses.count(Excuse::AppendAfterValueRead);
        } else if is_idle && !self.waiting.is_empty() {
            if !self.may_transfer && step.stop.is_none() && !wants_transfer() {
                return Err(finding!("does not append a write").although(Source::State, "it has applied its whole log"));
            }
            excuses.count(Excuse::AppendDuringTransfer);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use detcd_core::api::{Caller, Request};
    use detcd_core::{Input, Instant, Outputs, Readiness, StoreView};

    use super::*;
    use crate::check::CheckConfig;
    use crate::check::observations::judge;
    use crate::check::requests::Requests;
    use crate::machine::M1;
    use crate::observe::{KernelEvent, StepInput, StepOutput};

    #[test]
    fn a_leader_holds_a_write_back_only_behind_other_entries() {
        for (before, after, is_right) in [(5, 6, true), (6, 6, true), (5, 5, false)] {
            let verdict = judge(Requests::new(&CheckConfig::new(1)), |run| {
                let (machine, now, wakeup) = (M1, Instant::default(), Instant::from_millis(1));
                let (view, out) = (&StoreView::default(), &Outputs::default());
                let output = StepOutput { machine, now, wakeup, out, view, has_watchers: false };
                let status = run.recover(M1, &[1]).lead(M1, 1).status(M1);
                (status.readiness, status.applied.0, status.last.0) = (Readiness::Ready, 5, before);
                run.notes(M1, &[]).kernel(KernelEvent::Output(&output));
                let request = Request::Put(Default::default());
                let input = &Input::CallBy { caller: Caller::Nobody, call: CallId(1), deadline: wakeup, request };
                run.kernel(KernelEvent::Input(&StepInput { machine, now, input, frame: None, view }));
                run.status(M1).last.0 = after;
                run.notes(M1, &[]).kernel(KernelEvent::Output(&output));
            });
            assert_eq!(verdict.is_ok(), is_right, "{verdict:?}");
        }
    }
}
