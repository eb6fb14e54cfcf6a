//! Calls the node on behalf of an authenticated client, with audit logging, and implements the Auth RPCs that carry a
//! password.

use std::sync::Arc;

use detcd_core::StoreView;
use detcd_core::api::{Caller, Request, Response, Status};
use detcd_core::proto::etcdserverpb as pb;
use detcd_wire::grpc;
use futures_util::TryFutureExt;
use futures_util::future::Either;

use super::status::to_grpc;
use super::{CallMetadata, Services};
use crate::driver::calls::Outcome;
use crate::logging::audit::{self, AuditEvent};
use crate::logging::limited;
use crate::users::Password;

/// The maximum number of attempts of a request that fails because of concurrent auth changes.
const ATTEMPTS_MAX: usize = 8;

/// Writes the audit log line of a change when it is dropped, so that the line appears even if the client cancels.
struct Change<'a> {
    event: AuditEvent<'a>,
    /// Whether the caller has root access. If not, "user name not found" is about the caller, and is logged as a
    /// denial.
    is_root: bool,
    outcome: Option<Result<(), Status>>,
}

impl Drop for Change<'_> {
    fn drop(&mut self) {
        match self.outcome {
            Some(Err(why)) if why.refuses_caller() || (why == Status::UserNotFound && !self.is_root) => {
                self.event.refused(why)
            }
            outcome => self.event.changed(outcome),
        }
    }
}

/// Returns whether `caller` has the root role, or auth is disabled. A backup is the request that needs exactly that.
fn has_root_access(view: &StoreView, caller: &Caller) -> bool {
    view.permits_backup(caller).is_ok()
}

impl Services {
    /// Sends a request to the node as the client identified by `metadata`. Denied requests and changes to users, roles
    /// or members are written to the audit log.
    pub(super) fn call(
        &self,
        metadata: &CallMetadata,
        request: Request,
    ) -> impl Future<Output = Result<Response, Status>> {
        self.call_for(metadata, request)
    }

    /// Like [`Services::call`], but generic over the [`Outcome`], so that the caller can execute a large read itself.
    /// Under a simulator's interceptor, the response is always built in full.
    pub(super) fn call_for<T: Outcome>(
        &self,
        metadata: &CallMetadata,
        request: Request,
    ) -> impl Future<Output = Result<T, Status>> {
        let Some(interceptor) = self.interceptor(metadata) else {
            return Either::Left(self.call_audited(metadata, request));
        };
        Either::Right(Box::pin(async move {
            // The interceptor records what the client sees, so a stranded member holds the request within that call.
            let began = self.calls.host().now();
            let held = async {
                loop {
                    match self.call_audited(metadata, request.clone()).await {
                        Err(why) if self.outlasts_stranding(metadata, metadata.library, why, began, 0).await => {}
                        result => break result,
                    }
                }
            };
            interceptor.call(request.clone(), Box::pin(held)).await.map(T::from)
        }))
    }

    fn call_audited<T: Outcome>(
        &self,
        metadata: &CallMetadata,
        request: Request,
    ) -> impl Future<Output = Result<T, Status>> {
        let caller = self.users.caller(&metadata.credentials);
        let change = audit::change(&request);
        if change.is_some() || self.calls.published().auth_enabled() || matches!(caller, Caller::Token(_)) {
            // Boxed, so that this larger future does not enlarge the future of every call when auth is disabled.
            return Either::Right(Box::pin(async move {
                match change {
                    Some(what) => self.change(metadata, &what, request).await.map(T::from),
                    None => {
                        let result = self.call_with_retry(metadata, &caller, &request).await;
                        result.inspect_err(|why| {
                            self.audit_refusal(metadata, request.name(), || audit::subject(&request), *why)
                        })
                    }
                }
            }));
        }
        // Auth is disabled, so the request is denied only if auth is being enabled right now. That rare audit line
        // omits the keys, which saves a copy of every request.
        let call = request.name();
        Either::Left(
            self.calls
                .call_for(caller, Some(metadata.origin()), metadata.stages.as_ref(), request)
                .inspect_err(move |why| self.audit_refusal(metadata, call, String::new, *why)),
        )
    }

    async fn change(&self, metadata: &CallMetadata, what: &str, request: Request) -> Result<Response, Status> {
        let caller = self.known_caller(metadata).await;
        // Resolve the user first, because the change may invalidate the caller's own token.
        let user = self.calls.view().auth().identify(&caller);
        let event = AuditEvent { caller: &user, from: metadata.credentials.address(), call: request.name(), what };
        let mut change = Change { event, is_root: has_root_access(&self.calls.view(), &user), outcome: None };
        let result = self.call_with_retry(metadata, &caller, &request).await;
        change.outcome = Some(result.as_ref().map(drop).map_err(|why| *why));
        result
    }

    /// Calls the node. A simple token survives auth changes, so if one lands between the token check and the request's
    /// log entry, the request had no effect and is retried.
    async fn call_with_retry<T: Outcome>(
        &self,
        metadata: &CallMetadata,
        caller: &Caller,
        request: &Request,
    ) -> Result<T, Status> {
        let mut attempts = if matches!(caller, Caller::Token(_)) { ATTEMPTS_MAX } else { 1 };
        loop {
            attempts -= 1;
            let stages = metadata.stages.as_ref();
            match self.calls.call_for(caller.clone(), Some(metadata.origin()), stages, request.clone()).await {
                Err(Status::AuthOldRevision | Status::UserEmpty) if attempts > 0 => {}
                result => return result,
            }
        }
    }

    /// Writes an audit log line if the error `why` means that the caller was denied. `what` describes the request's
    /// target.
    pub(super) fn audit_refusal(
        &self,
        metadata: &CallMetadata,
        call: &str,
        what: impl FnOnce() -> String,
        why: Status,
    ) {
        // A root-only request from an unknown user fails with `UserNotFound`, which is then a denial, too.
        if why.refuses_caller() || why == Status::UserNotFound {
            let view = self.calls.view();
            let caller = view.auth().identify(&self.users.caller(&metadata.credentials));
            if why.refuses_caller() || !has_root_access(&view, &caller) {
                AuditEvent { caller: &caller, from: metadata.credentials.address(), call, what: &what() }.refused(why);
            }
        }
    }

    /// Returns the client's identity. If its token is unknown here, first catches up with the leader, because the login
    /// may just have happened on another member.
    pub(super) async fn known_caller(&self, metadata: &CallMetadata) -> Caller {
        let caller = self.users.caller(&metadata.credentials);
        if matches!(self.calls.view().auth().identify(&caller), Caller::Token(_)) {
            self.catch_up(&caller).await;
        }
        caller
    }

    /// Makes the node catch up with the leader if it does not know the caller's token, by sending it a `Status` request
    /// and ignoring the response.
    pub(super) async fn catch_up(&self, caller: &Caller) {
        drop(self.calls.call(caller.clone(), Request::Status(pb::StatusRequest {})).await);
    }

    /// Implements `Auth.Authenticate`: verifies the password and returns a token.
    pub(super) async fn authenticate(
        self: Arc<Self>,
        metadata: CallMetadata,
        request: pb::AuthenticateRequest,
    ) -> Result<pb::AuthenticateResponse, grpc::Status> {
        self.admit(&metadata).await?;
        let mut name = request.name;
        let password = Password::from(request.password);
        let mut result = Err(Status::AuthOldRevision);
        for _ in 0..ATTEMPTS_MAX {
            if result == Err(Status::AuthOldRevision) {
                result = self.log_in(&metadata, &mut name, password.clone()).await;
            }
        }
        if let Err(why @ (Status::AuthFailed | Status::NoPasswordUser | Status::TooManyRequests)) = result {
            audit::login_failed(&name, metadata.credentials.address(), why);
        }
        result.map_err(to_grpc)
    }

    /// Verifies the password against the latest auth state, and issues a token. Fails with [`Status::AuthOldRevision`]
    /// if that state changes meanwhile.
    async fn log_in(
        &self,
        metadata: &CallMetadata,
        name: &mut String,
        password: Password,
    ) -> Result<pb::AuthenticateResponse, Status> {
        let newest = self.calls.call(Caller::Nobody, Request::AuthStatus(pb::AuthStatusRequest {})).await?;
        let auth = self.calls.view().auth().clone();
        if !auth.is_enabled() {
            return Err(Status::AuthNotEnabled);
        }
        let hash = auth.user(name).map(|user| user.password_hash.clone().ok_or(Status::NoPasswordUser)).transpose()?;
        if hash.is_none() {
            // An unknown name can be a megabyte long. Truncate it before waiting in the queue for bcrypt.
            *name = audit::short(name).to_string();
        }
        let from = metadata.credentials.address().map(|address| address.ip());
        if !self.users.passwords.verify(from, name, password, hash).await? {
            return Err(Status::AuthFailed);
        }
        let view = self.calls.view();
        let Some(jwt) = &self.users.jwt else {
            let (token, token_hash) =
                self.users.new_simple_token(view.applied()).expect("there was entropy at the start");
            let caller = Caller::User { name: name.as_str().into(), auth_revision: auth.revision() };
            let agreed = self.calls.call(caller, Request::Login(pb::LoginRequest { token_hash })).await?;
            return Ok(pb::AuthenticateResponse { header: agreed.header().copied(), token });
        };
        view.auth().user(name).filter(|user| user.since <= auth.revision()).ok_or(Status::AuthOldRevision)?;
        Ok(pb::AuthenticateResponse {
            header: newest.header().copied(),
            token: jwt.issue(name, view.auth().revision())?,
        })
    }

    /// Refuses `AuthDisable` on a member with `--auth-passwords-dir`.
    pub(super) async fn check_auth_disable(
        &self,
        _: &CallMetadata,
        _: &mut pb::AuthDisableRequest,
    ) -> Result<(), grpc::Status> {
        if self.calls.requires_auth {
            limited!(1, warn, "refused to disable authentication, because --auth-passwords-dir is set");
            return Err(to_grpc(Status::InvalidAuthManagement));
        }
        Ok(())
    }

    /// Replaces the plaintext password in a `UserAdd` request with its bcrypt hash.
    pub(super) async fn hash_user_add_password(
        &self,
        metadata: &CallMetadata,
        request: &mut pb::AuthUserAddRequest,
    ) -> Result<(), grpc::Status> {
        let password = std::mem::take(&mut request.password);
        if !request.options.unwrap_or_default().no_password {
            request.hashed_password = self.hash(metadata, Request::UserAdd(request.clone()), password).await?;
        }
        Ok(())
    }

    /// Replaces the plaintext password in a `UserChangePassword` request with its bcrypt hash. As in etcd, an empty
    /// password leaves the client's `hashed_password` as it is.
    pub(super) async fn hash_changed_password(
        &self,
        metadata: &CallMetadata,
        request: &mut pb::AuthUserChangePasswordRequest,
    ) -> Result<(), grpc::Status> {
        let password = std::mem::take(&mut request.password);
        if !password.is_empty() {
            let asked = Request::UserChangePassword(request.clone());
            request.hashed_password = self.hash(metadata, asked, password).await?;
        }
        Ok(())
    }

    /// Hashes a password, after checking that the caller is authorized to make `request`.
    async fn hash(&self, metadata: &CallMetadata, request: Request, password: String) -> Result<String, grpc::Status> {
        let permits = || self.calls.view().permits(&self.users.caller(&metadata.credentials), &request);
        if permits().is_err() {
            self.calls.call(Caller::Nobody, Request::AuthStatus(pb::AuthStatusRequest {})).await.map_err(to_grpc)?;
            permits()
                .inspect_err(|why| self.audit_refusal(metadata, request.name(), || audit::subject(&request), *why))
                .map_err(to_grpc)?;
        }
        let from = metadata.credentials.address();
        self.users.passwords.hash(from.map(|address| address.ip()), password).await.map_err(|why| {
            let caller = self.calls.view().auth().identify(&self.users.caller(&metadata.credentials));
            AuditEvent { caller: &caller, from, call: request.name(), what: &audit::subject(&request) }
                .changed(Some(Err(why)));
            to_grpc(why)
        })
    }
}
