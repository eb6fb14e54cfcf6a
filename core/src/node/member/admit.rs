//! The entry point for client requests: decides whether each one is served now, waits, or fails.
//!
//! `accept` registers a call, and `admit` runs its checks in order. A call that passes them goes to `dispatch`. One
//! that must wait keeps its request and the [`Reason`] in its state. When the reason ends, one of the `resume_`
//! functions at the end of this file passes it to `admit` again.

use std::collections::VecDeque;

use crate::config::{MEMBERS_CHANGE_SINCE, MEMORY_ALARM_SINCE};
use crate::contract::validate::{Limits, is_serializable};
use crate::contract::{Caller, Request, Status};
use crate::dispute::is_disputed;
use crate::effect::{Effect, Outputs};
use crate::mark::Mark;
use crate::node::budget::Scan;
use crate::node::clients::calls::{Kind, Reason, needs_entry, refusal_if_stranded};
use crate::node::clients::deferred::Deferred;
use crate::node::maintenance::quota::{has_quota_alarm, reaches_quota};
use crate::node::member::Member;
use crate::node::member::dispatch::is_auth_change;
use crate::state_machine::footprint::{Footprint, Growth};
use crate::time::Instant;
use crate::types::CallId;

/// Why a check does not let a call pass.
pub(super) enum Blocked {
    /// The call waits, and is admitted again when the reason ends.
    Wait(Reason),
    /// The call fails with this error, and has no effect.
    Fail(Status),
}

impl Member {
    /// Registers a client's call with its deadline, validates the request, and admits it. Fails the call if the member
    /// is stopping or has too many pending calls.
    pub(super) fn accept(
        &mut self,
        call: CallId,
        caller: Caller,
        deadline: Instant,
        request: Request,
        out: &mut Outputs,
    ) {
        if self.ctx.is_stopping {
            return out.effects.push(Effect::Reply { call, result: Err(Status::Stopped) });
        }
        if self.clients.calls.len() >= self.ctx.config.calls_waiting_max {
            return out.effects.push(Effect::Reply { call, result: Err(Status::TooManyRequests) });
        }
        let deadline = deadline.min(self.ctx.now + self.ctx.config.request_timeout());
        let kind = match &request {
            Request::LeaseKeepAlive(_) => Kind::KeepAlive,
            _ if request.is_write() => Kind::Write { begun: self.ctx.now },
            _ => Kind::Read,
        };
        self.clients.calls.begin(call, caller, deadline, kind);
        match request.check(&Limits::of(&self.ctx.config)) {
            Ok(()) => self.admit(call, request, None, out),
            Err(status) => self.clients.reply(call, Err(status), out),
        }
    }

    /// Dispatches a pending call, makes it wait, or fails it. `waited_for` is the reason that has just ended, if any.
    fn admit(&mut self, call: CallId, request: Request, waited_for: Option<Reason>, out: &mut Outputs) {
        match self.run_checks(call, &request, waited_for, out) {
            Ok(()) => self.dispatch(call, request, out),
            Err(Blocked::Wait(reason)) => self.clients.wait(call, request, reason),
            Err(Blocked::Fail(status)) => self.clients.reply(call, Err(status), out),
        }
    }

    /// Runs all checks of admission, in order. The leader checks a write once more when it proposes it, against the
    /// entries in flight (`log/admission.rs`).
    fn run_checks(
        &mut self,
        call: CallId,
        request: &Request,
        waited_for: Option<Reason>,
        out: &mut Outputs,
    ) -> Result<(), Blocked> {
        fail_if(self.is_known_to_differ() && uses_data(request), Status::Corrupt)?;
        self.check_dispute(call, request)?;
        self.check_stranded(request)?;
        // A call that has waited for anything else has passed these. Repeating them could cost it a ReadIndex round.
        if matches!(waited_for, None | Some(Reason::Readiness | Reason::ReadIndex | Reason::Promotion)) {
            self.check_readiness(request)?;
            self.check_learner(call, request)?;
            self.check_standby(call, request, waited_for)?;
            self.authorize(call, request, waited_for == Some(Reason::ReadIndex), out)?;
            self.check_member_change(request).map_err(Blocked::Fail)?;
            self.check_disk_space(request)?;
        }
        if needs_entry(request) {
            self.check_cluster_version(request, waited_for)?;
            self.check_token(call)?;
            let footprint = footprint_of(request);
            self.check_scans(&footprint)?;
            let kept_bytes = footprint.kept_bytes(self.store.state.as_view(), 0);
            let cost_bytes = request.cost_bytes().saturating_add(kept_bytes);
            self.check_memory(cost_bytes)?;
            self.check_quota(call, cost_bytes, kept_bytes > 0, out)?;
            if waited_for != Some(Reason::Values) {
                self.check_values(call, request)?;
            }
        }
        Ok(())
    }

    /// A disputed cluster still serves serializable reads, and the round trips of the server itself (`dispute.rs`).
    fn check_dispute(&self, call: CallId, request: &Request) -> Result<(), Blocked> {
        if !is_disputed(self.store.state.as_view()) || self.clients.calls.caller(call) == Caller::Member {
            return Ok(());
        }
        let is_serializable = matches!(request, Request::Range(range) if range.serializable);
        fail_if(uses_data(request) && !is_serializable, Status::Corrupt)
    }

    /// A stranded member would hold these requests until they time out (`stranded.rs`).
    fn check_stranded(&self, request: &Request) -> Result<(), Blocked> {
        if !self.stranding.is_stranded {
            return Ok(());
        }
        refusal_if_stranded(request).map_or(Ok(()), |status| Err(Blocked::Fail(status)))
    }

    /// A restarted member must not serve state that is older than what it served before (`clients/deferred.rs`).
    fn check_readiness(&self, request: &Request) -> Result<(), Blocked> {
        wait_if(self.clients.deferred.must_defer(request, self.store.applied()), Reason::Readiness)
    }

    /// A learner serves only Status, serializable Range requests, and the reads by which the server itself makes a
    /// round trip through the leader.
    fn check_learner(&self, call: CallId, request: &Request) -> Result<(), Blocked> {
        let is_for_all = match request {
            Request::Status(_) => true,
            Request::Range(range) if range.serializable => true,
            Request::Range(_) | Request::AuthStatus(_) => self.clients.calls.caller(call) == Caller::Member,
            _ => false,
        };
        fail_if(self.is_learner() && !is_for_all, Status::NotForLearner)
    }

    /// A standby refuses what only its source can serve. Once it is drained, such a call waits for the promotion.
    fn check_standby(&self, call: CallId, request: &Request, waited_for: Option<Reason>) -> Result<(), Blocked> {
        let Some(standby) = self.store.state.as_view().standby() else { return Ok(()) };
        let is_own = self.clients.calls.caller(call) == Caller::Member;
        let is_whole = !self.store.state.as_view().is_seeding();
        let is_served = match request {
            Request::Range(range) => range.serializable && is_whole || is_own,
            Request::Txn(txn) => !needs_entry(request) && is_serializable(txn) && is_whole,
            Request::Compact(_) => is_own,
            Request::Login(_) | Request::LeaseLeases(_) => true,
            _ => !uses_data(request) && !is_auth_change(request),
        };
        wait_if(!is_served && standby.is_drained, Reason::Promotion)?;
        // The takeover was called off, and the client should try again at the source.
        fail_if(!is_served && waited_for == Some(Reason::Promotion), Status::NotForwarded)?;
        fail_if(!is_served, Status::Standby)
    }

    /// With a full disk, a member may be unable to catch up, so it does not try to confirm its NOSPACE alarm.
    fn check_disk_space(&self, request: &Request) -> Result<(), Blocked> {
        let is_full = request.is_write() && self.log.is_disk_full();
        fail_if(is_full && has_quota_alarm(&self.ctx, &self.store) && request.cost_bytes() > 0, Status::DiskFull)
    }

    /// An older member would misread an entry of a newer cluster version. Changes of users or members wait for as long
    /// as a new or fully upgraded cluster needs to agree on its version.
    fn check_cluster_version(&self, request: &Request, waited_for: Option<Reason>) -> Result<(), Blocked> {
        let view = self.store.state.as_view();
        let is_supported = match request {
            // Its entry would fence the WAL against older releases, and so end a hold on the version.
            Request::Alarm(alarm) if alarm.raises_no_memory() => {
                return fail_if(view.version() < MEMORY_ALARM_SINCE, Status::NotCapable);
            }
            Request::MemberAdd(_) | Request::MemberRemove(_) | Request::MemberPromote(_) => {
                view.version() >= MEMBERS_CHANGE_SINCE
            }
            Request::Standby(request) => view.version() >= request.cluster_version_min(),
            _ => !is_auth_change(request) || view.knows_users(),
        };
        let until = match waited_for {
            // The member may have been isolated while the call waited.
            Some(Reason::ClusterVersion { .. }) if is_supported => {
                return self.check_member_change(request).map_err(Blocked::Fail);
            }
            _ if is_supported => return Ok(()),
            Some(Reason::ClusterVersion { until }) => until,
            _ => self.version_agreed_by(),
        };
        wait_if(self.ctx.now < until, Reason::ClusterVersion { until })?;
        // The member to be removed may be what keeps the version from rising (`clients/member_changes.rs`).
        fail_if(!matches!(request, Request::MemberRemove(_)), Status::NotCapable)
    }

    /// An entry names its caller's user. If the token has expired while the call waited, the call is authorized again.
    fn check_token(&self, call: CallId) -> Result<(), Blocked> {
        wait_if(self.clients.has_unknown_token(&self.store, call), Reason::ReadIndex)
    }

    /// The compares of a transaction may scan only so many keys. Counting those is limited per step, because an alarm,
    /// a ReadIndex round or the initial corruption check may release many transactions at once.
    fn check_scans(&mut self, footprint: &Footprint<'_>) -> Result<(), Blocked> {
        let budget = &mut self.ctx.budget;
        let view = self.store.state.as_view();
        wait_if(footprint.scans.len() > 1 && budget.is_spent(Scan::Admit), Reason::ScanBudget)?;
        fail_if(budget.check_scans(Scan::Admit, footprint, view, Growth::default()).is_none(), Status::TooManyOps)
    }

    /// A member that is low on memory rejects writes that add data, even before its NOMEMORY alarm is applied.
    fn check_memory(&self, cost_bytes: i64) -> Result<(), Blocked> {
        fail_if(cost_bytes > 0 && self.maintenance.memory.is_low(), Status::NoMemory)
    }

    /// A write that would reach the quota fails only once the NOSPACE alarm is applied. A lagging member may have a
    /// disarmed alarm, or old sizes of the values that the write keeps, so both need a ReadIndex round first.
    fn check_quota(
        &mut self,
        call: CallId,
        cost_bytes: i64,
        keeps_values: bool,
        out: &mut Outputs,
    ) -> Result<(), Blocked> {
        if cost_bytes <= 0 || !reaches_quota(&self.ctx, &self.store, cost_bytes) {
            return Ok(());
        }
        let has_alarm = has_quota_alarm(&self.ctx, &self.store);
        if (has_alarm || keeps_values) && !self.clients.calls.confirms_alarm(call) {
            self.clients.calls.confirm_alarm(call);
            return Err(Blocked::Wait(Reason::ReadIndex));
        }
        if has_alarm {
            out.mark(Mark::QuotaReached);
            return Err(Blocked::Fail(Status::NoSpace));
        }
        self.maintenance.quota.propose_alarm(&self.ctx, &mut self.clients, &self.store, cost_bytes, out);
        Err(Blocked::Wait(Reason::QuotaAlarm))
    }

    /// Admits a waiting call again, unless it has been canceled or has timed out.
    pub(super) fn resume(&mut self, call: CallId, out: &mut Outputs) {
        if let Some((reason, request)) = self.clients.calls.end_wait(call) {
            self.admit(call, request, Some(reason), out);
        }
    }

    fn resume_all(&mut self, calls: VecDeque<CallId>, out: &mut Outputs) {
        calls.into_iter().for_each(|call| self.resume(call, out));
    }

    /// Resumes the calls and watch requests that the member has become ready to serve.
    pub(super) fn resume_after_readiness(&mut self, out: &mut Outputs) {
        for deferred in self.clients.deferred.take_ready(self.ctx.config.released_per_step.max(1)) {
            match deferred {
                Deferred::Call(call, _) => self.resume(call, out),
                Deferred::Stream(stream, op) => self.stream_now(stream, op, out),
            }
        }
    }

    /// Resumes the calls whose ReadIndex round has completed.
    pub(super) fn resume_after_read_index(&mut self, out: &mut Outputs) {
        let calls = std::mem::take(&mut self.clients.waiting.read_index);
        self.resume_all(calls, out);
    }

    /// Checks the cluster version again for the calls that wait for it. Called on every tick.
    pub(super) fn resume_after_cluster_version(&mut self, out: &mut Outputs) {
        let calls = std::mem::take(&mut self.clients.waiting.cluster_version);
        self.resume_all(calls, out);
    }

    /// Resumes as many of the transactions whose keys are not counted yet as this step's budget allows.
    pub(super) fn resume_after_scan_budget(&mut self, out: &mut Outputs) {
        while !self.ctx.budget.is_spent(Scan::Admit)
            && let Some(call) = self.clients.waiting.scan_budget.pop_front()
        {
            self.resume(call, out);
        }
    }

    /// Resumes the calls that a drained standby has held, once it is promoted or the takeover has ended.
    pub(super) fn resume_after_promotion(&mut self, out: &mut Outputs) {
        if !self.clients.waiting.promotion.is_empty()
            && !self.store.state.as_view().standby().is_some_and(|standby| standby.is_drained)
        {
            let calls = std::mem::take(&mut self.clients.waiting.promotion);
            self.resume_all(calls, out);
        }
    }

    /// Resumes the writes that wait for the NOSPACE alarm, once it is applied or presumed lost. They may then pass,
    /// because the store may have shrunk.
    pub(super) fn resume_after_quota_alarm(&mut self, out: &mut Outputs) {
        if !self.clients.waiting.quota_alarm.is_empty()
            && (self.maintenance.quota.may_propose_alarm(&self.ctx, &self.clients, &self.store)
                || self.maintenance.quota.has_shrunk(&self.ctx, &self.store))
        {
            let calls = std::mem::take(&mut self.clients.waiting.quota_alarm);
            self.resume_all(calls, out);
        }
    }
}

/// Returns whether a request reads or writes keys or leases. The operator needs the others to recover.
fn uses_data(request: &Request) -> bool {
    use Request::{
        Compact, DeleteRange, LeaseGrant, LeaseKeepAlive, LeaseLeases, LeaseRevoke, LeaseTimeToLive, Put, Range, Txn,
    };
    matches!(request, Range(_) | Put(_) | DeleteRange(_) | Txn(_) | Compact(_))
        || matches!(request, LeaseGrant(_) | LeaseRevoke(_) | LeaseKeepAlive(_) | LeaseTimeToLive(_) | LeaseLeases(_))
}

fn footprint_of(request: &Request) -> Footprint<'_> {
    match request {
        Request::Put(put) => Footprint::of_write(Some(put), None),
        Request::Txn(txn) => Footprint::of_write(None, Some(txn)),
        _ => Footprint::default(),
    }
}

fn wait_if(must_wait: bool, reason: Reason) -> Result<(), Blocked> {
    if must_wait { Err(Blocked::Wait(reason)) } else { Ok(()) }
}

fn fail_if(must_fail: bool, status: Status) -> Result<(), Blocked> {
    if must_fail { Err(Blocked::Fail(status)) } else { Ok(()) }
}
