//! The `timers` checker.
//!
//! * A stopping leader transfers its leadership as soon as a successor can take over (contract, section 4).
//! * A shutdown waits only for that, for the log to be applied, for pending calls and for the report of used tokens,
//!   and at most two election timeouts. It ends when the last disk action has completed.
//! * It does not end earlier while the use of a token is unreported (contract, section 1.6).
//! * Election timeouts are randomized again for each campaign (Raft thesis, section 3.4).
//! * A member that has nothing to do does not ask to be woken at once.

use bytes::Bytes;
use detcd_core::config::HEARTBEATS_PER_ELECTION_MIN;
use detcd_core::time::nanos;
use detcd_core::types::{LogIndex, NodeId};
use detcd_core::{Effect, Instant, Note, Outputs, Phase, StoreView};

use super::{Cause, Step};
use crate::check::{Excuse, Excuses, Finding, Topic};
use crate::observe::StepOutput;
use crate::sorted::SortedMap;

/// With five or more possible timeouts, this many equal ones in a row have a probability below 1 in 10^10.
const EQUAL_TIMEOUTS_MAX: u32 = 16;

/// This many wakeups in a row without a result, each of which asks for the next at once, are a busy loop.
const IDLE_WAKEUPS_MAX: u32 = 1_000;

/// The state of the `timers` checker for one incarnation of a member.
#[derive(Debug, Default)]
pub(super) struct Timers {
    /// The highest index that each peer has acknowledged to this leader.
    acknowledged: SortedMap<NodeId, LogIndex>,
    /// Whether this leader has sent TimeoutNow to a successor.
    has_transferred: bool,
    disk_actions: u64,
    has_disk_error: bool,
    /// When the member last sent pre-votes, if its role and term have not changed since.
    campaigned_at: Option<Instant>,
    /// The last election timeout in heartbeat intervals, and how often in a row it has occurred.
    timeouts: (u64, u32),
    idle_wakeups: u32,
    /// The number of requests on watch streams, which bounds that of the watchers.
    pub watch_requests: usize,
    /// Whether any request has carried a simple token.
    pub has_seen_token: bool,
    /// The tokens that the member has accepted, each with its applied index at the last use.
    token_uses: SortedMap<Bytes, LogIndex>,
}

impl Timers {
    pub fn issue_disk_actions(&mut self, out: &Outputs) {
        self.disk_actions += out.effects.iter().filter(|effect| matches!(effect, Effect::Disk { .. })).count() as u64;
    }

    pub fn complete_disk_action(&mut self, is_ok: bool) {
        self.disk_actions -= 1;
        self.has_disk_error |= !is_ok;
    }

    pub fn record_token_use(&mut self, hash: Bytes, applied: LogIndex) {
        self.token_uses.insert(hash, applied);
    }

    /// Returns whether no entry has reported some valid token since its last use on this member.
    fn has_unreported_use(&self, view: &StoreView) -> bool {
        self.token_uses.iter().any(|(hash, applied)| view.auth().token_used_at(hash).is_some_and(|at| at <= *applied))
    }

    pub fn check(
        &mut self,
        step: &Step<'_>,
        output: &StepOutput<'_>,
        has_no_calls: bool,
        excuses: &mut Excuses,
    ) -> Result<(), Finding> {
        if step.is_transition && step.out.notes.iter().any(|note| matches!(note, Note::Role { .. })) {
            self.acknowledged.clear();
            // A successor that is stopping, too, hands the leadership straight back. It is not tried again.
            self.has_transferred &= step.status.phase == Phase::Stopping;
            excuses.count_if(self.has_transferred && step.is_leader(), Excuse::LeadershipHandedBack);
            self.campaigned_at = None;
        } else if let Cause::Response { from, acknowledged: index @ LogIndex(1..), .. } = step.cause {
            let known = self.acknowledged.entry(from).or_default();
            *known = index.max(*known);
        }
        self.has_transferred |= step.sent().any(|(_, kind, _)| kind == "timeout-now");
        if !step.is_leader() && step.sent().any(|(_, kind, _)| kind == "pre-vote") {
            self.check_campaign(step)?;
        }
        let is_idle = step.wakeup <= step.now && step.out.notes.is_empty();
        // While a wakeup is late, any number of stale messages may arrive, and the work for it stays pending.
        let is_wasted = matches!(step.cause, Cause::Wakeup) && step.out.effects.is_empty();
        self.idle_wakeups = if is_idle { self.idle_wakeups + u32::from(is_wasted) } else { 0 };
        // A watcher can take a step for each event that it does not want.
        let events = || output.view.records_between(output.view.compacted().max(1), output.view.revision()).len();
        let is_spent = || !output.has_watchers || self.idle_wakeups as usize > self.watch_requests * (events() + 1);
        if self.idle_wakeups > 0 && self.idle_wakeups.is_multiple_of(IDLE_WAKEUPS_MAX) && is_spent() {
            return Err(finding!("is in a busy loop").about(Topic::Wakeups));
        }
        step.stop.map_or(Ok(()), |stop| self.check_shutdown(step, output.view, stop, has_no_calls, excuses))
    }

    fn check_campaign(&mut self, step: &Step<'_>) -> Result<(), Finding> {
        let Some(before) = self.campaigned_at.replace(step.now) else { return Ok(()) };
        let tick_ns = nanos(step.config.heartbeat_interval);
        let ticks = (nanos(step.now - before) + tick_ns / 2) / tick_ns;
        if ticks + 1 < nanos(step.config.election_timeout) / tick_ns {
            // An early election repeats its requests. `failover` judges its cause.
            return Ok(());
        }
        self.timeouts = (ticks, if ticks == self.timeouts.0 { self.timeouts.1 + 1 } else { 1 });
        let has_choice = nanos(step.config.election_timeout) >= HEARTBEATS_PER_ELECTION_MIN * tick_ns;
        if has_choice && self.timeouts.1 >= EQUAL_TIMEOUTS_MAX {
            return Err("uses the same election timeout in every campaign".into());
        }
        Ok(())
    }

    fn check_shutdown(
        &self,
        step: &Step<'_>,
        view: &StoreView,
        (stop_at, last): (Instant, LogIndex),
        has_no_calls: bool,
        excuses: &mut Excuses,
    ) -> Result<(), Finding> {
        let (waited, timeout) = (step.now - stop_at, step.config.election_timeout);
        if step.is_log_stopped() {
            return match (has_no_calls, self.disk_actions) {
                (false, _) => Err("stops without answering its pending calls".into()),
                _ if waited < 2 * timeout && self.has_unreported_use(view) => {
                    Err("stops without reporting the use of a token".into())
                }
                (true, 0) if !self.has_disk_error => Err("does not finish its shutdown".into()),
                _ => Ok(()),
            };
        }
        let may_report = self.has_seen_token && view.auth().is_enabled();
        let is_drained = has_no_calls && (waited >= timeout || !step.is_leader() && step.status.applied >= last);
        excuses.count_if(is_drained && may_report, Excuse::ShutdownWithToken);
        if (is_drained && !may_report || waited >= 2 * timeout) && !step.member.is_installing {
            return Err("delays its shutdown".into());
        }
        // Whichever voter the leader has chosen, it can campaign at once if all of them have the whole log.
        let voters = step.voters;
        let has_log =
            |voter: &NodeId| *voter == step.config.node_id || self.acknowledged.get(voter) == Some(&step.status.last);
        let has_successor = matches!(step.cause, Cause::Response { from, .. } if voters.contains(&from))
            && voters.iter().all(has_log)
            && step.before.last == step.status.last;
        excuses.count_if(step.is_leader() && !self.has_transferred && !voters.iter().all(has_log), Excuse::NoSuccessor);
        let is_stable = !step.is_transition && !step.may_drop_frames;
        if has_successor && is_stable && waited < timeout && !self.has_transferred {
            // Raft counts the election timeout in whole ticks, so it gives up the first transfer a little earlier.
            if waited + 2 * step.config.heartbeat_interval < timeout {
                return Err("stops without transferring its leadership".into());
            }
            excuses.count(Excuse::NoSuccessor);
        }
        Ok(())
    }
}
