//! Authorizes a request when it arrives (contract, section 1.6). It is checked again on the state where it takes
//! effect.
//!
//! The first check ensures that an unauthorized request costs no log entry or fsync, and raises no alarm. However, this
//! member may not yet have applied a login or a grant that another member has acknowledged. So before it denies a
//! request, it runs a ReadIndex round and repeats the check, which makes denials linearizable, too.

use crate::contract::{Caller, Request, Status, validate};
use crate::effect::Outputs;
use crate::mark::Mark;
use crate::node::clients::calls::Reason;
use crate::node::member::Member;
use crate::node::member::admit::Blocked;
use crate::proto::etcdserverpb::downgrade_request::DowngradeAction;
use crate::types::{CallId, NodeId};

impl Member {
    /// Checks that the caller may make this request. `is_confirmed` says that the call has just waited for a ReadIndex
    /// round, so that the result is final.
    pub(super) fn authorize(
        &mut self,
        call: CallId,
        request: &Request,
        is_confirmed: bool,
        out: &mut Outputs,
    ) -> Result<(), Blocked> {
        let permission = self.check_permission(call, request);
        let needs_round = match permission {
            Ok(()) => self.must_confirm(call, request),
            Err(refusal) => self.needs_recheck(request, refusal),
        };
        if needs_round && !is_confirmed {
            return Err(Blocked::Wait(Reason::ReadIndex));
        }
        if is_confirmed && permission.is_ok() && !needs_round && !self.clients.calls.confirms_alarm(call) {
            out.mark(Mark::RefusalWithdrawn);
        }
        permission.map_err(Blocked::Fail)
    }

    fn check_permission(&mut self, call: CallId, request: &Request) -> Result<(), Status> {
        let view = self.store.state.as_view();
        if !view.auth().is_enabled() {
            return Ok(());
        }
        let caller = self.clients.calls.caller(call);
        self.maintenance.tokens.record_use(view, &caller);
        view.permits(&caller, request)
    }

    /// Returns whether a permitted request must be checked again after a ReadIndex round. Finalizing an upgrade cannot
    /// be undone, and no entry names its caller. The round also tells this member whether the version is held, and
    /// which compaction a defragmentation has to erase.
    fn must_confirm(&self, call: CallId, request: &Request) -> bool {
        let cancels = matches!(request, Request::Downgrade(it) if it.action() == DowngradeAction::Cancel);
        cancels && self.store.state.as_view().version() < self.ctx.config.version
            || matches!(request, Request::Defragment(_))
            || self.must_confirm_token(call, request)
    }

    /// Returns whether the caller's token must be looked up again after a ReadIndex round. An entry names only the
    /// user, so apply cannot tell that the token is no longer valid. Key and lease writes are spared the round trip.
    fn must_confirm_token(&self, call: CallId, request: &Request) -> bool {
        let is_administrative = match request {
            Request::Put(_) | Request::DeleteRange(_) | Request::Txn(_) => false,
            Request::LeaseGrant(_) | Request::LeaseRevoke(_) => false,
            Request::MemberAdd(_) => !self.is_too_isolated_to_add(),
            // It may finalize an upgrade.
            Request::Downgrade(_) => true,
            _ => request.is_write(),
        };
        is_administrative && matches!(self.clients.calls.caller(call), Caller::Token(_))
    }

    /// Returns whether a denial must be checked again after a ReadIndex round. A request that is served locally is also
    /// denied locally. The exception is an unknown token while there is a leader: a new token must work on all members
    /// at once.
    fn needs_recheck(&self, request: &Request, refusal: Status) -> bool {
        let is_answered_alone = match request {
            Request::Range(range) => range.serializable,
            Request::Txn(txn) => validate::is_serializable(txn),
            Request::MemberList(list) => !list.linearizable,
            Request::Status(_) | Request::LeaseLeases(_) => true,
            Request::Hash(_) | Request::HashKv(_) => true,
            _ => false,
        };
        let leader = self.log.consensus.soft_state().leader;
        !is_answered_alone || (refusal == Status::InvalidAuthToken && leader != NodeId(0))
    }
}
