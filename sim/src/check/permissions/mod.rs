//! The `permissions` checker: a request is allowed exactly if the caller's roles permit it at that time (AUTHZ;
//! contract, section 1.6).
//!
//! The first member to apply an auth change reports its log index, and the reference model computes its effect. This
//! divides the run into epochs, each with its own users, roles and tokens. An operation may have been authorized in any
//! epoch between its invocation and its return. If a member answers it from local state, the range starts at that
//! member's applied index. The revision in a response narrows the range further, and so do the entries that the member
//! applies in the step that answers the request.
//!
//! * A response requires an epoch in which the caller had permission. The exceptions are the errors that an invalid
//!   request and an unavailable member cause for any caller, which `serializability` and `errors` judge.
//! * An auth error requires an epoch in which the caller had to be rejected with exactly that error.
//! * A watcher is checked in the same way when it is created, and only receives events for keys that its caller could
//!   read then. It receives no event unless its user may read its range in an epoch that has the event, and is canceled
//!   only if the user may not. It receives nothing written after a change that ended its token before it was requested.
//! * A token stands for the user that the receiving member resolved it to, at that member's auth revision.
//! * Auth changes and lease revocations have the result that the model predicts, and members have the model's auth
//!   revision.
//! * No token expires within its TTL of a client's last use, or of the last entry that reports a use. No entry reports
//!   a use that no client made. `token_uses.rs` says which uses a fault may lose.

// `permissions` requires: 0 AuthStatus; 1.2 Permissions of a watcher; 1.6 Enable; 1.6 Root-only calls; 1.6 Permissions
// `permissions` requires: 1.6 Time of the check; 1.6 Simple tokens; 1.6 jwt; 1.6 --client-cert-auth
// `permissions` requires: 1.6 Protection of root; 2 InvalidArgument; 2 FailedPrecondition; 2 PermissionDenied
// `permissions` requires: 2 Unauthenticated; 1.6 Open watchers
// `permissions` forbids: 1.2 Permissions of a watcher; 1.6 Enable; 1.6 Root-only calls; 1.6 Permissions
// `permissions` forbids: 1.6 Time of the check; 1.6 Simple tokens; 1.6 jwt; 1.6 --client-cert-auth
// `permissions` forbids: 1.6 Protection of root; 2 InvalidArgument; 2 FailedPrecondition; 2 PermissionDenied
// `permissions` forbids: 2 Unauthenticated; 2 Other errors mean no effect; 1.6 Open watchers

mod changes;
mod model;
#[cfg(test)]
mod tests;
mod token_uses;

use std::ops::{Range, RangeInclusive};

use bytes::Bytes;
use detcd_core::api::{Caller, Request, Response, Status};
use detcd_core::proto::etcdserverpb::{AuthChange, InternalRaftRequest, WatchResponse};
use detcd_core::proto::mvccpb::KeyValue;
use detcd_core::types::{CallId, LogIndex, NodeId, Revision};
use detcd_core::{Note, StoreView};
use prost::Message;

use self::changes::Changes;
use self::model::{Model, Need, READ, needs};
use self::token_uses::TokenUses;
use super::cluster_model::ClusterModel;
use super::model::{defects, has_effect, show};
use super::serializability::{header_revision, is_linearizable, may_write, summary};
use super::{
    CheckConfig, Detail, Excuse, Excuses, Finding, Interest, ModelChecker, Source, Standalone, Subject, Violation,
};
use crate::history::{HistoryEvent, Nanos, OpId, Outcome, WatcherId};
use crate::machine::{MachineId, PerMachine};
use crate::observe::{CallerRequest, IoEvent, Observation, Observed};
use crate::sorted::{SortedMap, SortedSet};

/// The checker's name.
pub const NAME: &str = "permissions";

/// Returns the auth error with which a watcher was canceled, if any.
pub(super) fn refusal_in(response: &WatchResponse) -> Option<Status> {
    let mut refusals = Status::ALL.iter().copied().filter(|status| status.refuses_caller());
    refusals.find(|status| response.canceled && status.long_form() == response.cancel_reason)
}

/// The span of the log from one auth change to the next.
struct Epoch {
    index: LogIndex,
    /// The store's revision at its beginning.
    revision: Revision,
    model: Model,
}

/// An operation that has not ended.
struct Open {
    request: Request,
    /// The newest epoch and revision when it began.
    begun: (usize, Revision),
    /// The caller, and the oldest epoch of any member that the request arrived at.
    arrived: Option<(Caller, usize)>,
    /// The first and the last epoch of any member during a step that answered it.
    answered: Option<(usize, usize)>,
}

impl Open {
    fn record_answer(&mut self, first: usize, last: usize) {
        let (least, most) = self.answered.unwrap_or((first, last));
        self.answered = Some((least.min(first), most.max(last)));
    }
}

struct Watcher {
    need: Need,
    caller: Caller,
    /// The epoch of the last change to users or roles before its request, until it has received a later event.
    begun: Option<usize>,
    /// The epoch that allowed it.
    allowed_in: Option<usize>,
    /// What its member may have resolved the caller to, each with the epoch.
    owners: Vec<(usize, Caller)>,
    /// The members that may have run the previous release since its request.
    previous_members: SortedSet<NodeId>,
}

/// Checks the authorization of requests against a reference model.
pub type Permissions = Standalone<PermissionsCheck>;

pub struct PermissionsCheck {
    config: CheckConfig,
    epochs: Vec<Epoch>,
    /// The index of the last reported auth entry, and the last reported revision.
    newest: (LogIndex, Revision),
    /// For each lease, its keys and the revisions at which each was attached; and for each key that is attached now,
    /// its place in that list.
    attached: SortedMap<i64, Vec<(Bytes, Range<Revision>)>>,
    hanging: SortedMap<Bytes, (i64, usize)>,
    open: SortedMap<OpId, Open>,
    watchers: SortedMap<WatcherId, Watcher>,
    /// The operation whose call arrives next, and those of the pending calls.
    arriving: Option<OpId>,
    calls: PerMachine<SortedMap<CallId, OpId>>,
    /// The applied index of each member before and after its last step.
    applied: PerMachine<(LogIndex, LogIndex)>,
    changes: Changes,
    token_uses: TokenUses,
}

impl Permissions {
    /// Creates the checker for a run that starts with an empty store. Returns `None` if the run has no users.
    pub fn new(config: &CheckConfig) -> Option<Permissions> {
        config.token_ttl?;
        let checker = PermissionsCheck {
            config: config.clone(),
            epochs: vec![Epoch { index: LogIndex(0), revision: 1, model: Model::default() }],
            newest: (LogIndex(0), 1),
            attached: SortedMap::new(),
            hanging: SortedMap::new(),
            open: SortedMap::new(),
            watchers: SortedMap::new(),
            arriving: None,
            calls: PerMachine::new(config.members.count(), |_| SortedMap::new()),
            applied: PerMachine::new(config.members.count(), |_| Default::default()),
            changes: Changes::default(),
            token_uses: TokenUses::new(config),
        };
        Some(Standalone::wrap(config, checker))
    }
}

impl PermissionsCheck {
    fn epoch_at(&self, applied: LogIndex) -> usize {
        self.epochs.partition_point(|epoch| epoch.index <= applied) - 1
    }

    /// The epoch since which only tokens have changed.
    fn last_edit(&self) -> usize {
        let standing = |epoch: &Epoch| (epoch.model.is_enabled, epoch.model.revision());
        self.epochs.windows(2).rposition(|pair| standing(&pair[0]) != standing(&pair[1])).map_or(0, |before| before + 1)
    }

    /// The epochs from `first` on in which the store had one of these revisions.
    fn epochs_with(&self, first: usize, revisions: &RangeInclusive<Revision>) -> Range<usize> {
        let before = self.epochs.partition_point(|epoch| epoch.revision < *revisions.start()).saturating_sub(1);
        first.max(before)..self.epochs.partition_point(|epoch| epoch.revision <= *revisions.end())
    }

    /// Returns the keys that were attached to `lease`, or to any lease, at all of these revisions or at some of them.
    fn keys_of(&self, lease: Option<i64>, revisions: &RangeInclusive<Revision>, at_all: bool) -> Vec<Bytes> {
        let (first, last) =
            if at_all { (revisions.start(), revisions.end()) } else { (revisions.end(), revisions.start()) };
        let all = self.attached.range(lease.map_or(i64::MIN..=i64::MAX, |id| id..=id)).flat_map(|(_, keys)| keys);
        all.filter(|(_, hung)| hung.start <= *first && hung.end > *last).map(|(key, _)| key.clone()).collect()
    }

    fn written(&mut self, kv: &KeyValue) {
        if let Some((lease, place)) = self.hanging.remove(&kv.key) {
            self.attached.entry(lease).or_default()[place].1.end = kv.mod_revision;
        }
        if kv.lease != 0 {
            let keys = self.attached.entry(kv.lease).or_default();
            self.hanging.insert(kv.key.clone(), (kv.lease, keys.len()));
            keys.push((kv.key.clone(), kv.mod_revision..Revision::MAX));
        }
    }

    fn stepped(&mut self, at: Nanos, notes: &[Note], view: &StoreView) -> Result<(), Finding> {
        for note in notes {
            if let Note::Judged { index, revision, entry, refusal } = note
                && *index > self.newest.0
            {
                self.newest.0 = *index;
                let entry = InternalRaftRequest::decode(entry.clone()).map_err(|error| error.to_string())?;
                self.applied(at, *index, *revision, &entry, *refusal)?;
            }
        }
        let model = &self.epochs[self.epoch_at(view.applied())].model;
        let (has, wanted) = ((view.auth().is_enabled(), view.auth().revision()), (model.is_enabled, model.revision()));
        if has != wanted {
            let [has, wanted] = [has, wanted]
                .map(|(is_on, revision)| format!("{} with auth revision {revision}", if is_on { "on" } else { "off" }));
            return Err(finding!("at entry {}, authentication is {has}", view.applied())
                .instead_of(Source::Model, wanted)
                .about(view.applied()));
        }
        Ok(())
    }

    fn applied(
        &mut self,
        at: Nanos,
        index: LogIndex,
        revision: Revision,
        entry: &InternalRaftRequest,
        refusal: Option<Status>,
    ) -> Result<(), Finding> {
        let header = entry.header.clone().unwrap_or_default();
        let caller = Caller::of(&header.username, header.auth_revision);
        let model = &self.epochs[self.epochs.len() - 1].model;
        let needed = match &entry.auth {
            None => needs(&Request::LeaseRevoke(entry.lease_revoke.unwrap_or_default())),
            Some(AuthChange::Tokens(_)) => Vec::new(),
            Some(AuthChange::Login(_)) => vec![Need::Somebody],
            Some(_) => vec![Need::Root],
        };
        let verdict = model.verdict(&caller, &needed, &|lease| self.keys_of(lease, &(revision..=revision), true));
        let edit = |change| model.after(change, &header.username, index, at);
        let next = verdict.and_then(|()| entry.auth.as_ref().map(edit).transpose());
        let (actual, wanted) =
            (refusal.filter(|why| entry.auth.is_some() || why.refuses_caller()), next.as_ref().err().copied());
        if actual != wanted {
            let what = entry.auth.as_ref().map_or("a revocation".to_string(), crate::terse::terse);
            return Err(finding!("entry {index} ({what}) of {} was {}", who(&caller), fate(actual))
                .but(Source::Model, format!("had to be {}", fate(wanted)))
                .about(index));
        }
        let Ok(Some(next)) = next else { return Ok(()) };
        if let Some(change) = entry.auth.as_ref().filter(|it| !matches!(it, AuthChange::Tokens(_))) {
            if self.config.is_simulated() && !self.changes.apply(change, &header.username) {
                let what = crate::terse::terse(change);
                return Err(finding!("entry {index} ({what}) of {} has no request", who(&caller)).about(index));
            }
            let new = next.tokens.iter().filter(|(_, (_, since, _))| *since == index);
            new.for_each(|(token, (user, ..))| self.changes.record_token(token, user));
        }
        if let Some(AuthChange::Tokens(upkeep)) = &entry.auth {
            if let Some(hash) = upkeep.used.iter().find(|hash| !self.token_uses.may_be_reported(hash)) {
                return Err(finding!("entry {index} reports a use of token {} that no client made", show(hash))
                    .about(index)
                    .about(Subject::Token(hash.clone())));
            }
            let CheckConfig { clock_skew_ppm_max, clock_steps, token_ttl, .. } = self.config;
            for (hash, (.., reported_at)) in model.tokens.iter().filter(|(hash, _)| !next.tokens.contains_key(*hash)) {
                let used_at = self.token_uses.last_use(hash).max(*reported_at);
                let idle_ms = (at - used_at).div_ceil(1_000_000);
                if Some(idle_ms * (1_000_000 + clock_skew_ppm_max) + clock_steps) < token_ttl {
                    return Err(finding!("entry {index} ended token {}, {idle_ms} ms after its last use", show(hash))
                        .about(index)
                        .about(Subject::Token(hash.clone())));
                }
                let is_unreported = self.token_uses.may_be_reported(hash);
                self.token_uses.excuses.count_if(is_unreported, Excuse::TokenUseUnreported);
            }
        }
        self.epochs.push(Epoch { index, revision, model: next });
        Ok(())
    }

    /// Returns the identities that the receiving member may have resolved `caller` to, in epochs from `first` on.
    fn found_as(&self, caller: &Caller, first: usize) -> Vec<Caller> {
        let found = self.epochs[first..].iter().map(|epoch| match epoch.model.identify(caller) {
            Caller::Token(_) => Caller::Nobody,
            user => user,
        });
        let mut found: Vec<Caller> = found.chain([caller.clone()]).collect();
        found.dedup();
        found
    }

    /// Checks the outcome of an operation. Returns the excuse that applied to it, if any.
    fn ended(&self, op: OpId, open: &Open, outcome: &Outcome) -> Result<Option<Excuse>, Finding> {
        let Open { request, begun, arrived: Some((caller, oldest)), answered } = open else { return Ok(None) };
        let (actual, response) = match outcome {
            Outcome::Ok(response) => (None, Some(response)),
            Outcome::Failed(status) if status.refuses_caller() => (Some(*status), None),
            Outcome::Failed(status) if is_for_any_caller(request, *status, self.config.txn_ops_max) => return Ok(None),
            Outcome::Failed(_) => (None, None),
            Outcome::Unknown => return Ok(None),
        };
        // A member authorizes a request before it checks its own limits, by a state that may be old.
        let is_local = is_answered_alone(request) || matches!(outcome, Outcome::Failed(it) if is_of_admission(*it));
        let (first, from) = if is_local { (*oldest, self.epochs[*oldest].revision) } else { *begun };
        let revisions = response.and_then(place_of).unwrap_or(from..=self.newest.1);
        let callers = if is_judged_elsewhere(request) { self.found_as(caller, *oldest) } else { vec![caller.clone()] };
        let needed = needs(request);
        let verdict = |epoch: usize, caller: &Caller| {
            self.epochs[epoch]
                .model
                .verdict(caller, &needed, &|lease| self.keys_of(lease, &revisions, actual.is_none()))
                .err()
        };
        let shows = |epoch: usize| response.is_none_or(|response| self.epochs[epoch].model.shows(request, response));
        let mut epochs = self.epochs_with(first, &revisions);
        let is_decided = response.is_some() || actual.is_some();
        if let Some((first, last)) = answered.filter(|_| is_decided && is_authorized_last(request)) {
            epochs = epochs.start.max(first)..epochs.end.min(last + 1);
        }
        // "user name not found" is either the result of the request, or the rejection of an unknown caller.
        let fits =
            |wanted: Option<Status>| wanted == actual || wanted.is_some_and(|why| *outcome == Outcome::Failed(why));
        if epochs.clone().rev().any(|epoch| shows(epoch) && callers.iter().any(|caller| fits(verdict(epoch, caller)))) {
            return Ok((epochs.len() > 1).then_some(Excuse::AuthorizedByAnyState));
        }
        let why = match epochs.last().map(|epoch| (self.epochs[epoch].index, verdict(epoch, caller))) {
            Some((index, wanted)) if wanted != actual => {
                finding!("after entry {index} it had to be {}", fate(wanted)).about(index)
            }
            _ => "its answer fits no users and roles that there were meanwhile".into(),
        };
        let finding = finding!(
            "operation {} ({}) of {} was {}",
            op.0,
            summary(request, &self.config.members),
            who(caller),
            fate(actual)
        )
        .but(Source::Model, why)
        .about(op);
        Err(if let Caller::Token(hash) = caller { finding.about(Subject::Token(hash.clone())) } else { finding })
    }

    /// Checks a response to a watcher that exists against the permissions of its user.
    fn check_open_watcher(&mut self, id: WatcherId, response: &WatchResponse) -> Result<(), Finding> {
        let Some(Watcher { need, caller, owners, previous_members, .. }) = self.watchers.get(&id) else {
            return Ok(());
        };
        let sent_at = response.header.unwrap_or_default().revision;
        let may_be = |is_kept: bool, revisions: RangeInclusive<Revision>| {
            owners.iter().any(|(first, owner)| {
                let mut epochs = self.epochs_with(*first, &revisions);
                epochs.any(|epoch| self.epochs[epoch].model.keeps_watcher(owner, need) == is_kept)
            })
        };
        if refusal_in(response).is_some() && !may_be(false, 0..=sent_at) {
            return Err(finding!("watcher {} of {} was canceled at revision {sent_at}", id.0, who(caller))
                .but(Source::Model, "may read its keys")
                .about(id));
        }
        let Some(newest) = response.events.last().and_then(|event| event.kv.as_ref()) else { return Ok(()) };
        if may_be(true, newest.mod_revision..=Revision::MAX) {
            return Ok(());
        }
        if previous_members.contains(&NodeId(response.header.unwrap_or_default().member_id)) {
            self.token_uses.excuses.count(Excuse::WatcherOfPreviousRelease);
            return Ok(());
        }
        Err(finding!("watcher {} of {} got revision {}", id.0, who(caller), newest.mod_revision)
            .but(Source::Model, "had lost its permission before")
            .about(id)
            .about_revision(newest.mod_revision))
    }

    fn received(&mut self, id: WatcherId, response: &WatchResponse) -> Result<(), Finding> {
        if !response.created {
            self.check_open_watcher(id, response)?;
        }
        let Some(Watcher { need, caller, begun, allowed_in, .. }) = self.watchers.get(&id) else { return Ok(()) };
        let verdict =
            |epoch: usize, need: Need| self.epochs[epoch].model.verdict(caller, &[need], &|_| Vec::new()).err();
        for kv in response.events.iter().flat_map(|event| &event.kv) {
            if allowed_in.is_none_or(|epoch| verdict(epoch, Need::Keys(READ, kv.key.clone(), Bytes::new())).is_some()) {
                return Err(finding!(
                    "watcher {} of {} was told of {}, which it may not read",
                    id.0,
                    who(caller),
                    show(&kv.key)
                )
                .about(id)
                .about(&kv.key));
            }
        }
        let newest = response.events.iter().flat_map(|event| &event.kv).map(|kv| kv.mod_revision).max();
        if let Some(begun) = begun.filter(|begun| newest > Some(self.epochs[*begun].revision)) {
            // A JWT that another user's change has made stale still names its user.
            let is_forbidden = |epoch: usize| {
                verdict(epoch, need.clone()).is_some() && !self.epochs[epoch].model.keeps_watcher(caller, need)
            };
            if (begun..self.epochs.len()).all(is_forbidden) {
                let (who, index) = (who(caller), self.epochs[begun].index);
                return Err(finding!(
                    "watcher {} of {who} goes on, though asked for after entry {index} forbade it",
                    id.0
                )
                .about(id)
                .about(index));
            }
            self.watchers.entry(id).and_modify(|watcher| watcher.begun = None);
            return Ok(());
        }
        if !response.created {
            return Ok(());
        }
        let (actual, revision) = (refusal_in(response), response.header.unwrap_or_default().revision);
        let epochs = self.epochs_with(0, &(revision..=revision));
        let found = epochs.clone().rfind(|epoch| verdict(*epoch, need.clone()) == actual);
        if found.is_none() && (actual.is_some() || !response.canceled) {
            let wanted = fate(epochs.last().and_then(|epoch| verdict(epoch, need.clone())));
            return Err(finding!("watcher {} of {} was {} at revision {revision}", id.0, who(caller), fate(actual))
                .but(Source::Model, format!("had to be {wanted}"))
                .about(id));
        }
        let allowing = epochs.filter(|epoch| verdict(*epoch, need.clone()).is_none());
        let mut owners = Vec::from_iter(allowing.map(|epoch| (epoch, self.epochs[epoch].model.identify(caller))));
        owners.dedup_by(|later, earlier| later.1 == earlier.1);
        self.watchers.entry(id).and_modify(|watcher| {
            watcher.allowed_in = found;
            watcher.owners = owners;
        });
        Ok(())
    }

    fn take(&mut self, event: &HistoryEvent) -> Result<(), Finding> {
        match event {
            HistoryEvent::Invoke { op, request, .. } => {
                let begun = (self.epochs.len() - 1, self.newest.1);
                self.open.insert(*op, Open { request: request.clone(), begun, arrived: None, answered: None });
            }
            HistoryEvent::Return { op, outcome } => {
                if let Some(open) = self.open.remove(op)
                    && let Some(excuse) = self.ended(*op, &open, outcome)?
                {
                    self.token_uses.excuses.count(excuse);
                }
            }
            HistoryEvent::WatchOpen { watcher, request, .. } => {
                let need = Need::Keys(READ, request.key.clone(), request.range_end.clone());
                let begun = Some(self.last_edit());
                let opened = Watcher {
                    need,
                    caller: Caller::Nobody,
                    begun,
                    allowed_in: None,
                    owners: Vec::new(),
                    previous_members: SortedSet::new(),
                };
                self.watchers.insert(*watcher, opened);
            }
            HistoryEvent::WatchReceive { watcher, response } => return self.received(*watcher, response),
            HistoryEvent::WatchEnd { watcher } => drop(self.watchers.remove(watcher)),
            HistoryEvent::Revision { revision, events } => {
                self.newest.1 = *revision;
                events.iter().flat_map(|event| &event.kv).for_each(|kv| self.written(kv));
            }
            HistoryEvent::Compaction { .. } => {}
        }
        Ok(())
    }

    fn io(&mut self, machine: MachineId, event: IoEvent<'_>) -> Result<(), Finding> {
        match event {
            IoEvent::Called { call, caller, request } => {
                self.calls[machine].extend(self.arriving.take().map(|op| (call, op)));
                self.changes.called((machine, call), caller, request);
            }
            IoEvent::Answered { call, error } => {
                let (first, last) = self.applied[machine];
                let (first, last) = (self.epoch_at(first), self.epoch_at(last));
                if let Some(open) = self.calls[machine].remove(&call).and_then(|op| self.open.get_mut(&op)) {
                    open.record_answer(first, last);
                }
                return self.changes.answered((machine, call), error);
            }
            IoEvent::Canceled(call) => _ = self.calls[machine].remove(&call),
            IoEvent::Down { .. } => self.calls[machine].clear(),
            _ => {}
        }
        Ok(())
    }

    fn asks(&mut self, caller: &Caller, what: CallerRequest) {
        match what {
            CallerRequest::Call { op, applied } => {
                let epoch = self.epoch_at(applied);
                self.arriving = Some(op);
                if let Some(open) = self.open.get_mut(&op) {
                    // The driver may serve it at once, without a step.
                    if matches!(&open.request, Request::Range(range) if range.serializable) {
                        open.record_answer(epoch, epoch);
                    }
                    let (_, oldest) = open.arrived.get_or_insert((caller.clone(), epoch));
                    *oldest = epoch.min(*oldest);
                }
            }
            CallerRequest::Watcher(id) => {
                self.watchers.entry(id).and_modify(|watcher| watcher.caller = caller.clone());
            }
        }
    }
}

/// Returns whether a member fails `request` with `status` before it looks at the caller.
fn is_for_any_caller(request: &Request, status: Status, txn_ops_max: usize) -> bool {
    use Status::{DowngradeNotPossible, InvalidDowngradeTarget, UnknownMethod, WrongDowngradeFormat};
    use Status::{MemberBadUrls, NotForLearner, NotForwarded, RequestTooLarge, Stranded, TooManyRequests};
    matches!(status, TooManyRequests | NotForLearner | Stranded | NotForwarded | MemberBadUrls | RequestTooLarge)
        || matches!(status, DowngradeNotPossible | InvalidDowngradeTarget | UnknownMethod | WrongDowngradeFormat)
        || !crate::history::says_nothing_was_done(status)
        || defects(request, txn_ops_max).contains(&status)
}

/// Returns whether the member that receives a request may fail it with `status` before it is in the log.
fn is_of_admission(status: Status) -> bool {
    use Status::{Compacted, FutureRevision, KeyNotFound, LeaseExists, LeaseNotFound, RoleNotFound, UserNotFound};
    !status.refuses_caller()
        && !matches!(
            status,
            Compacted | FutureRevision | LeaseNotFound | LeaseExists | KeyNotFound | UserNotFound | RoleNotFound
        )
}

/// Returns whether `request` is authorized in the step that answers it, and not earlier or by the leader.
fn is_authorized_last(request: &Request) -> bool {
    use Request::{Compact, Defragment, Downgrade, HashKv, LeaseKeepAlive, LeaseTimeToLive, MoveLeader};
    use Request::{MemberAdd, MemberPromote, MemberRemove, MemberUpdate};
    !matches!(request, Compact(_) | Downgrade(_) | HashKv(_) | LeaseKeepAlive(_) | LeaseTimeToLive(_) | MoveLeader(_))
        && !matches!(request, Defragment(_) | MemberAdd(_) | MemberPromote(_) | MemberRemove(_) | MemberUpdate(_))
}

fn is_answered_alone(request: &Request) -> bool {
    match request {
        Request::Range(_) | Request::Txn(_) => !is_linearizable(request),
        Request::MemberList(list) => !list.linearizable,
        Request::LeaseLeases(_) | Request::Hash(_) | Request::HashKv(_) | Request::Status(_) => true,
        Request::Downgrade(_) | Request::MoveLeader(_) => true,
        _ => false,
    }
}

/// Returns whether the receiving member forwards `request`, so that another member authorizes it.
fn is_judged_elsewhere(request: &Request) -> bool {
    match request {
        Request::Txn(_) => may_write(request),
        other => other.is_write() || matches!(other, Request::LeaseKeepAlive(_)),
    }
}

/// Returns the revisions at which a request may have been authorized, if the header of its response shows that.
fn place_of(response: &Response) -> Option<RangeInclusive<Revision>> {
    let header = header_revision(response)?;
    match response {
        // These are answered with a revision from before the decision, or from after it.
        Response::LeaseKeepAlive(_) | Response::HashKv(_) => None,
        Response::LeaseRevoke(_) => Some(header - 1..=header),
        _ if has_effect(response) => Some(header - 1..=header - 1),
        _ => Some(header..=header),
    }
}

fn who(caller: &Caller) -> String {
    match caller {
        Caller::Nobody => "nobody".into(),
        Caller::Member => "a member".into(),
        Caller::Token(hash) => format!("token {}", show(hash)),
        Caller::User { name, auth_revision: u64::MAX } => format!("user {name}"),
        Caller::User { name, auth_revision } => format!("user {name} as of {auth_revision}"),
    }
}

fn fate(refusal: Option<Status>) -> String {
    refusal.map_or("let in".into(), |why| format!("refused with \"{why}\""))
}

impl ModelChecker for PermissionsCheck {
    fn name(&self) -> &'static str {
        NAME
    }

    fn interest(&self) -> Interest {
        use Detail::{Forward, ForwardReply, Wal};
        let calls = Interest::HISTORY.and(Interest::MEMBERS).and(Interest::CALLERS).and(Interest::CALLS);
        let interest = calls.with(&[Wal, Forward, ForwardReply]);
        if self.config.simulation.has_previous_release { interest.with(&[Detail::Output]) } else { interest }
    }

    fn excuses(&self) -> Option<&Excuses> {
        Some(&self.token_uses.excuses)
    }

    fn check(&mut self, seen: &Observed<'_>, cluster: &ClusterModel) -> Result<(), Violation> {
        let epochs = &self.epochs;
        self.token_uses.observe(seen, cluster, |hash, applied| {
            epochs[epochs.partition_point(|epoch| epoch.index <= applied) - 1].model.tokens.contains_key(hash)
        });
        let judged = match seen.what {
            Observation::History(event) => self.take(event),
            Observation::Io { machine, event } => self.io(machine, event),
            Observation::Stepped { machine, notes, view, .. } => {
                (self.applied[machine], self.arriving) = ((self.applied[machine].1, view.applied()), None);
                if self.config.simulation.has_previous_release && !cluster[machine].is_of_this_release {
                    self.watchers.values_mut().for_each(|it| _ = it.previous_members.insert(cluster[machine].id));
                }
                if notes.with_rare().is_empty() {
                    return Ok(());
                }
                self.stepped(seen.at, notes.with_rare(), view).map_err(|what| finding!("{machine}: ").then(what))
            }
            Observation::Asks { caller, what } => {
                self.asks(caller, what);
                Ok(())
            }
            _ => Ok(()),
        };
        judged.map_err(|finding| finding.safety(NAME, seen.at))
    }
}
