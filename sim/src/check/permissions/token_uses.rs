//! Tracks when clients use simple tokens, from the requests that arrive at the members.
//!
//! A use extends a token only once the member that saw it has reported it through the log. A fault can delay or lose
//! that report, so a use *binds* only once its member has been undisturbed for as long as a report takes. It never
//! binds if the member crashes first. A member is disturbed:
//! * while it is down, paused, catching up or out of disk space, or has no leader;
//! * while it has not applied an entry soon after any member appended it, and when it or its leader is too busy;
//! * after a proposal that it forwarded was lost or late, until the retry;
//! * for two election timeouts after its term or leader changes; after a leader crashes, stops, runs out of disk space
//!   or transfers leadership; and after a membership change, or for good if that removes it;
//! * until its open proposals time out, after it installs a snapshot or a leader refuses what it forwarded.

use std::collections::VecDeque;

use bytes::Bytes;
use detcd_core::api::{Caller, Request, Status};
use detcd_core::proto::detcdpeer::refused::Reason;
use detcd_core::time::nanos;
use detcd_core::types::{CallId, LogIndex};
use detcd_core::{Mark, NodeConfig, NodeStatus, Note, Phase, Readiness, Role};

use crate::check::cluster_model::ClusterModel;
use crate::check::{CheckConfig, Excuse, Excuses};
use crate::history::Nanos;
use crate::machine::{MachineId, PerMachine};
use crate::observe::{IoEvent, Observation, Observed, PeerFrame};
use crate::sorted::SortedMap;

/// A member reports the used tokens this many times in a TTL.
const REPORTS_PER_TTL: u64 = 16;

/// The time limits that follow from the members' configuration, by the slowest legal clock.
#[derive(Clone, Copy, Debug, Default)]
struct Limits {
    /// A frame is late after this long, and so is an entry that is not applied.
    latency: Nanos,
    /// A member that takes no step for this long is paused.
    silence: Nanos,
    /// The time from a use until its report is applied. It covers an earlier report that is still in flight, the wait
    /// for the next one, and a forward that is queued behind another.
    report: Nanos,
    /// The time after which a follower has forwarded a proposal again.
    retry: Nanos,
    /// The time in which a change of leader is over.
    election: Nanos,
    request_timeout: Nanos,
}

impl Limits {
    fn of(config: &NodeConfig, skew_ppm: u64) -> Limits {
        let slow = |time| nanos(time) / 1_000_000u64.saturating_sub(skew_ppm).max(1) * 1_000_000 + 1_000_000;
        let tick = slow(config.heartbeat_interval);
        let interval = (slow(config.token_ttl) / REPORTS_PER_TTL).max(tick);
        let latency = (interval / 4).max(nanos(config.heartbeat_interval));
        Limits {
            latency,
            silence: 2 * tick,
            report: interval + tick + 8 * latency,
            retry: 3 * tick,
            election: 2 * slow(config.election_timeout),
            request_timeout: slow(config.request_timeout()),
        }
    }
}

/// A request with a token.
#[derive(Debug)]
struct Use {
    token: Bytes,
    machine: MachineId,
    arrived: Nanos,
    /// The start of the period in which the member has to be undisturbed.
    since: Nanos,
    /// Whether the member knew the token, and served the request or denied a permission.
    is_accepted: bool,
}

#[derive(Debug, Default)]
struct Token {
    /// The arrival of the last request that binds.
    last_use: Nanos,
    /// The number of requests whose report may still come.
    unreported: u64,
}

#[derive(Debug, Default)]
struct Member {
    /// Its status after its last step, and the time of that step. `None` while it is down.
    last_step: Option<(NodeStatus, Nanos)>,
    disturbed_until: Nanos,
    /// The proposals that it forwarded and that have not been delivered, with the time when each was sent.
    forwards: VecDeque<((u64, u64), Nanos)>,
    calls: SortedMap<CallId, Use>,
}

/// The uses of all tokens in a run.
#[derive(Debug)]
pub(super) struct TokenUses {
    skew_ppm: u64,
    limits: Limits,
    members: PerMachine<Member>,
    tokens: SortedMap<Bytes, Token>,
    /// The answered requests, with the time at which their report is due.
    answered: VecDeque<(Nanos, Use)>,
    /// The recent ends of the longest log, with the time when each was appended.
    appended: VecDeque<(LogIndex, Nanos)>,
    /// The index that an undisturbed member has applied by now.
    applied_due: LogIndex,
    pub excuses: Excuses,
}

impl TokenUses {
    pub fn new(config: &CheckConfig) -> TokenUses {
        TokenUses {
            skew_ppm: config.clock_skew_ppm_max,
            limits: Limits::default(),
            members: PerMachine::new(config.members.count(), |_| Member::default()),
            tokens: SortedMap::new(),
            answered: VecDeque::new(),
            appended: VecDeque::new(),
            applied_due: LogIndex(0),
            excuses: Excuses::default(),
        }
    }

    /// Returns the time of the last use of `token` that binds, or 0 if there is none.
    pub fn last_use(&self, token: &Bytes) -> Nanos {
        self.tokens.get(token).map_or(0, |token| token.last_use)
    }

    /// Returns whether a client's request explains a report of `token` now. True if requests are not observed.
    pub fn may_be_reported(&self, token: &Bytes) -> bool {
        self.limits.report == 0 || self.tokens.get(token).is_some_and(|token| token.unreported > 0)
    }

    /// Processes an observation. `is_valid` returns whether a token is valid in the state at an applied index.
    pub fn observe(
        &mut self,
        seen: &Observed<'_>,
        cluster: &ClusterModel,
        is_valid: impl Fn(&Bytes, LogIndex) -> bool,
    ) {
        match seen.what {
            Observation::Io { machine, event } => self.io(cluster, seen.at, machine, event, is_valid),
            Observation::Stepped { machine, notes, status, .. } => {
                self.stepped(cluster, seen.at, machine, notes.with_rare(), status);
            }
            Observation::Crashed { machine } => {
                let member = std::mem::take(&mut self.members[machine]);
                // A use is lost if its member crashes first (contract, section 1.6). One that it has reported counts.
                self.answered.retain(|(_, used)| used.machine != machine);
                if member.last_step.is_some_and(|(status, _)| status.role == Role::Leader) {
                    self.disturb_all(seen.at);
                }
            }
            _ => {}
        }
    }

    fn io(
        &mut self,
        cluster: &ClusterModel,
        now: Nanos,
        machine: MachineId,
        event: IoEvent<'_>,
        is_valid: impl Fn(&Bytes, LogIndex) -> bool,
    ) {
        let member = &mut self.members[machine];
        let mut begin = |token: &Bytes| {
            self.tokens.entry(token.clone()).or_default().unreported += 1;
            let is_accepted = member.last_step.is_some_and(|(status, _)| is_valid(token, status.applied));
            Use { token: token.clone(), machine, arrived: now, since: now, is_accepted }
        };
        let due = now + self.limits.report;
        match event {
            IoEvent::Recovered(config) => self.limits = Limits::of(config, self.skew_ppm),
            IoEvent::Called { call, caller, request } => {
                if let Caller::Token(token) = caller {
                    let begun = begin(token);
                    member.calls.insert(call, begun);
                }
                if let Request::MoveLeader(_) = request {
                    // The transfer may be retried for as long as the call lasts.
                    self.disturb_all(now + self.limits.request_timeout);
                }
            }
            IoEvent::WatcherRequested { caller: Caller::Token(token), start } => {
                let begun = begin(token);
                self.answered.push_back((due, Use { is_accepted: begun.is_accepted && start >= 0, ..begun }));
            }
            IoEvent::Answered { call, error } => {
                let is_use = matches!(error, None | Some(Status::PermissionDenied));
                let ended = |open: Use| (due, Use { is_accepted: open.is_accepted && is_use, ..open });
                self.answered.extend(member.calls.remove(&call).map(ended));
                if error == Some(Status::TooManyRequests) {
                    self.disturb(now, machine);
                }
            }
            IoEvent::Canceled(call) => {
                self.answered.extend(member.calls.remove(&call).map(|open| (due, Use { is_accepted: false, ..open })));
            }
            IoEvent::Sent { frame: PeerFrame::Forward { id, is_read: false }, .. } => {
                member.forwards.push_back((*id, now));
            }
            IoEvent::Received { from, frame: PeerFrame::Forward { id, is_read: false } } => {
                let Some(sender) = cluster.ids.machine_of(from) else { return };
                self.check_health(cluster, now, sender);
                self.members[sender].forwards.retain(|(sent, _)| sent != id);
            }
            IoEvent::Received { frame: PeerFrame::ForwardReply { refusal: Some(Reason::NotLeader), .. }, .. } => {
                self.disturb(now + self.limits.request_timeout, machine);
            }
            IoEvent::Sent { to, frame: PeerFrame::ForwardReply { refusal: Some(_), .. } } => {
                self.disturb(now, machine);
                // If the refusal is lost, the follower's retries are dropped as duplicates until it times out.
                let Some(follower) = cluster.ids.machine_of(to) else { return };
                self.disturb(now + self.limits.request_timeout, follower);
            }
            _ => {}
        }
    }

    fn stepped(&mut self, cluster: &ClusterModel, now: Nanos, machine: MachineId, notes: &[Note], status: &NodeStatus) {
        while let Some((index, _)) = self.appended.pop_front_if(|(_, at)| *at + self.limits.latency < now) {
            self.applied_due = index;
        }
        if status.last > self.appended.back().map_or(self.applied_due, |(index, _)| *index) {
            self.appended.push_back((status.last, now));
        }
        self.check_health(cluster, now, machine);
        let before = self.members[machine].last_step.replace((*status, now));
        if before.is_none_or(|(before, _)| (before.term, before.leader) != (status.term, status.leader)) {
            self.disturb(now + self.limits.election, machine);
        }
        let transfers = notes.contains(&Note::Mark(Mark::LeaderWithoutDisk.text()));
        let reconfigures =
            before.is_some_and(|(before, _)| before.phase.takes_part() && before.members != status.members);
        if transfers || reconfigures || status.role == Role::Leader && !is_fit(status) {
            self.disturb_all(now);
        }
        if notes.iter().any(|note| matches!(note, Note::Installing { .. } | Note::Installed { .. })) {
            self.disturb(now + self.limits.request_timeout, machine);
        }
        while let Some((_, used)) = self.answered.pop_front_if(|(due, _)| *due <= now) {
            self.settle(cluster, now, used);
        }
    }

    /// Makes a use bind once its report is due, or waits again if its member was disturbed.
    fn settle(&mut self, cluster: &ClusterModel, now: Nanos, used: Use) {
        self.check_health(cluster, now, used.machine);
        if self.members[used.machine].disturbed_until >= used.since {
            if used.is_accepted && used.since == used.arrived {
                self.excuses.count(Excuse::TokenUseDuringFault);
            }
            return self.answered.push_back((now + self.limits.report, Use { since: now, ..used }));
        }
        let token = self.tokens.entry(used.token).or_default();
        token.unreported -= 1;
        if used.is_accepted {
            token.last_use = token.last_use.max(used.arrived);
        }
    }

    /// Marks a member as disturbed if anything has been wrong with it since its last step.
    fn check_health(&mut self, cluster: &ClusterModel, now: Nanos, machine: MachineId) {
        let (member, limits) = (&mut self.members[machine], self.limits);
        let is_current = member.last_step.is_some_and(|(status, at)| {
            is_fit(&status) && status.applied >= self.applied_due && now <= at + limits.silence
        });
        while member.forwards.pop_front_if(|(_, sent)| *sent + limits.latency < now).is_some() {
            member.disturbed_until = member.disturbed_until.max(now + limits.retry);
        }
        if !is_current || cluster[machine].is_removed {
            self.disturb(now, machine);
        }
    }

    fn disturb(&mut self, until: Nanos, machine: MachineId) {
        let member = &mut self.members[machine];
        member.disturbed_until = member.disturbed_until.max(until);
    }

    /// Marks all members as disturbed for as long as a change of leader may take.
    fn disturb_all(&mut self, now: Nanos) {
        let until = now + self.limits.election;
        self.members.machines().for_each(|machine| self.disturb(until, machine));
    }
}

/// Returns whether a member with this status can serve clients and propose.
fn is_fit(status: &NodeStatus) -> bool {
    let is_serving = status.phase == Phase::Serving && status.readiness == Readiness::Ready;
    is_serving && status.leader.0 != 0 && !status.is_disk_full
}
