//! Implements `detcdpb.Standby/Takeover`, the call of `detcd takeover`. etcd has no such service.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use detcd_core::proto::etcdserverpb::{self as pb, StandbyChange};
use detcd_core::types::Revision;
use detcd_core::{Role, api};
use detcd_wire::grpc::{Code, Status};

use super::status::to_grpc;
use super::{CallMetadata, Services};
use crate::driver::health;
use crate::standby::preflight::Preflight;
use crate::standby::{Standby, Work, propose};

pub(crate) const TAKEOVER: &str = "/detcdpb.Standby/Takeover";

/// What a forced promotion adds to the revision, as etcd recommends for a restore under Kubernetes.
const FORCED_BUMP: Revision = 1_000_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
pub(crate) enum Step {
    /// Changes nothing.
    Report = 0,
    Next = 1,
    Prepare = 2,
    Drain = 3,
    Promote = 4,
    Force = 5,
    Compare = 6,
    /// Changes nothing, and compares the member's settings with the source's.
    Preflight = 7,
}

#[derive(prost::Message)]
pub(crate) struct TakeoverRequest {
    #[prost(enumeration = "Step", tag = "1")]
    pub step: i32,
    /// For `Drain` and `Promote`. `Next` and `Force` have the number that the command has last seen, so that they have
    /// no effect if they arrive after a later step.
    #[prost(message, optional, tag = "2")]
    pub point: Option<pb::TakeoverPoint>,
    /// For `Compare`.
    #[prost(message, optional, tag = "3")]
    pub hash: Option<pb::HashKvResponse>,
    /// For `Preflight`, the client URLs that the source's voters advertise.
    #[prost(string, repeated, tag = "4")]
    pub source_urls: Vec<String>,
}

/// The member's state after the step.
#[derive(Clone, prost::Message)]
pub(crate) struct TakeoverResponse {
    /// `None` if the cluster is not a standby.
    #[prost(message, optional, tag = "1")]
    pub state: Option<pb::StandbyState>,
    /// After `Next`, the number that this very step has committed, or 0 if another step has raised the number first.
    #[prost(uint64, tag = "2")]
    pub takeover: u64,
    #[prost(int64, tag = "3")]
    pub revision: i64,
    #[prost(uint64, tag = "4")]
    pub incarnation: u64,
    #[prost(message, repeated, tag = "5")]
    pub alarms: Vec<pb::AlarmMember>,
    #[prost(bool, tag = "6")]
    pub is_leader: bool,
    /// The member's `--standby-of`.
    #[prost(string, tag = "7")]
    pub source_endpoints: String,
    /// Only the leader knows these two.
    #[prost(bool, tag = "8")]
    pub reaches_source: bool,
    #[prost(double, tag = "9")]
    pub lag_s: f64,
    /// The member's `--takeover-listen-urls`, and whether it listens there.
    #[prost(string, repeated, tag = "10")]
    pub takeover_urls: Vec<String>,
    #[prost(bool, tag = "11")]
    pub is_listening: bool,
    /// Whether the cluster was a standby, and has been promoted.
    #[prost(bool, tag = "12")]
    pub is_promoted: bool,
    /// The number of values that the member knows to be damaged.
    #[prost(uint64, tag = "13")]
    pub damaged_values: u64,
    /// After `Preflight`.
    #[prost(message, optional, tag = "14")]
    pub preflight: Option<Preflight>,
}

fn refusal(why: String) -> Status {
    Status::new(Code::FailedPrecondition, why)
}

impl Services {
    /// Lets root take over through this member's standby task.
    pub(crate) fn serve_standby(&self, standby: Arc<Standby>) {
        self.standby.get_or_init(|| standby);
    }

    pub(super) async fn take_over(
        self: Arc<Self>,
        metadata: CallMetadata,
        request: TakeoverRequest,
    ) -> Result<TakeoverResponse, Status> {
        self.authorize_backup(&metadata, "takeover").await?;
        let step = Step::try_from(request.step).map_err(|_| to_grpc(api::Status::UnknownMethod))?;
        let point = request.point.unwrap_or_default();
        let mut takeover = 0;
        let mut preflight = None;
        if matches!(step, Step::Report | Step::Next | Step::Force) {
            health::read(&self.calls, false).await.map_err(to_grpc)?;
        }
        let current = self.calls.view().standby().map(|state| state.takeover);
        let is_late = request.point.zip(current).is_some_and(|(point, current)| point.takeover < current);
        let mut commit =
            async |change| propose(&self.calls, change).await.map(|it| takeover = it.takeover).map_err(to_grpc);
        match step {
            Step::Report => {}
            Step::Preflight => {
                preflight = Some(self.standby_task()?.preflight(&request.source_urls).await.map_err(refusal)?);
            }
            Step::Next if is_late => {}
            Step::Force if is_late => return Err(to_grpc(api::Status::StandbyOutdated)),
            Step::Next => commit(StandbyChange::NextTakeover(())).await?,
            Step::Compare => self.demand(Work::Compare(request.hash)).await?,
            Step::Prepare => self.demand(Work::Prepare).await?,
            Step::Drain => self.demand(Work::Drain(point)).await?,
            Step::Promote => commit(StandbyChange::Promote(point)).await?,
            Step::Force => commit(StandbyChange::Force(FORCED_BUMP)).await?,
        }
        let view = self.calls.view();
        if !matches!(step, Step::Report | Step::Preflight) {
            let from = crate::os::socket::origin(metadata.credentials.address());
            tracing::info!(?step, from, revision = view.revision(), "took a step of a takeover");
        }
        let standby = self.standby.get();
        Ok(TakeoverResponse {
            state: view.standby().cloned(),
            takeover,
            revision: view.revision(),
            incarnation: view.founding(),
            alarms: view.alarms(),
            is_leader: self.calls.status().role == Role::Leader,
            source_endpoints: standby.map(|it| it.settings.source.endpoints.clone()).unwrap_or_default(),
            reaches_source: standby.is_some_and(|it| it.reaches_source()),
            lag_s: standby.and_then(|it| it.following()).unwrap_or_default().lag_s,
            takeover_urls: standby.iter().flat_map(|it| &it.settings.takeover_urls).map(ToString::to_string).collect(),
            is_listening: standby.is_some_and(|it| it.is_listening.load(Ordering::Relaxed)),
            is_promoted: view.standby().is_none() && view.takes_over(),
            damaged_values: self.calls.published().damaged_values.load(Ordering::Relaxed),
            preflight,
        })
    }

    async fn demand(&self, work: Work) -> Result<(), Status> {
        self.standby_task()?.demand(work).await.map_err(refusal)
    }

    /// On a standby, waits until the member has all writes that its source has acknowledged.
    pub(super) async fn catch_up_with_source(&self) -> Result<(), Status> {
        let Some(state) = self.calls.view().standby().cloned() else { return Ok(()) };
        let caught_up = self.standby_task()?.catch_up(&state).await;
        caught_up.map_err(|why| refusal(format!("the standby may lack writes of its source: {why}")))
    }

    /// Checks that the source serves linearizable reads, if the member is a standby.
    pub(super) async fn source_answers(&self) -> Result<(), String> {
        if self.calls.view().standby().is_none() {
            return Ok(());
        }
        self.standby_task().map_err(|status| status.message.to_string())?.ask_source().await.map(drop)
    }

    fn standby_task(&self) -> Result<&Arc<Standby>, Status> {
        self.standby.get().ok_or_else(|| refusal("the member runs without --standby-of".into()))
    }

    /// Adds the lag to the status of a standby's leader, and to that of any member the former data that it keeps.
    pub(super) fn add_lag(&self, status: &mut pb::StatusResponse) {
        if let Some(names) = self.standby.get().map(|it| it.former_data()).filter(|names| !names.is_empty()) {
            status.errors.push(format!("its data directory has former data: {}", names.join(", ")));
        }
        let own = self.standby.get().map_or_else(|| self.calls.published().following(), |it| it.following());
        let Some(following) = own else { return };
        if self.calls.view().standby().is_some() {
            let error = following.error.map_or(String::new(), |error| format!("; {error}"));
            status.errors.push(format!("standby lag: {:.3} s{error}", following.lag_s));
        }
    }

    /// Waits until a takeover is called off after its drain. Its clients must return to the source.
    pub(super) async fn called_off(&self) {
        if self.standby.get().is_none() {
            return std::future::pending().await;
        }
        // Boxed, so that the streams of other members stay small.
        Box::pin(async {
            self.calls.published().takes_over_is(true).await;
            self.calls.published().takes_over_is(false).await;
        })
        .await;
    }
}
