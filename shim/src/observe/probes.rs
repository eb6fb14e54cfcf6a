//! The liveness (`/livez`) and readiness (`/readyz`) endpoints, each with a sub-path for every check (contract, section
//! 3). On a metrics port they respond from the start, even while the member is loading its data.

use std::sync::Arc;

use axum::Router;
use axum::extract::{RawQuery, State};
use axum::http::{self as plain, StatusCode};
use axum::response::Response;
use axum::routing::any;
use bytes::Bytes;
use detcd_core::proto::etcdserverpb::AlarmType;
use detcd_core::types::NodeId;
use detcd_core::{Phase, Readiness, Standing, standby};
use detcd_wire::grpc::Status;
use detcd_wire::{Answers, Body, Call, Messages, Method, Service};

use crate::driver::calls::Calls;
use crate::driver::health::read;
use crate::logging::limited;
use crate::metrics::Metrics;
use crate::net::http::{answer, method_not_allowed};
use crate::observe::http::parameters;

/// A named check of `/livez` or `/readyz`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Check {
    DataCorruption,
    SerializableRead,
    LinearizableRead,
    NonLearner,
    QuorumMember,
    /// Only a standby has this one.
    Following,
}

const LIVEZ: &str = "/livez";
const LIVEZ_CHECKS: &[Check] = &[Check::SerializableRead];
const READYZ_CHECKS: &[Check] = &[
    Check::DataCorruption,
    Check::SerializableRead,
    Check::LinearizableRead,
    Check::NonLearner,
    Check::QuorumMember,
    Check::Following,
];

impl Check {
    fn name(self) -> &'static str {
        match self {
            Check::DataCorruption => "data_corruption",
            Check::SerializableRead => "serializable_read",
            Check::LinearizableRead => "linearizable_read",
            Check::NonLearner => "non_learner",
            Check::QuorumMember => "quorum_member",
            Check::Following => "following",
        }
    }

    async fn run(self, calls: &Calls) -> Result<(), String> {
        let read =
            async |serializable| read(calls, serializable).await.map_err(|error| format!("range error: {error}"));
        match self {
            Check::DataCorruption => {
                let is_corrupt = |alarm: i32| alarm == i32::from(AlarmType::Corrupt);
                match calls.view().alarms().iter().any(|alarm| is_corrupt(alarm.alarm)) {
                    true => Err("alarm activated: CORRUPT".into()),
                    false => Ok(()),
                }
            }
            Check::SerializableRead => read(true).await,
            Check::LinearizableRead => read(false).await,
            Check::NonLearner if calls.is_learner() => Err("not supported for learner".into()),
            Check::NonLearner => Ok(()),
            Check::Following => standby::trouble(&calls.view()).map_or(Ok(()), Err),
            Check::QuorumMember if calls.published().meetings.yields_service(calls.host().now()) => {
                Err("other pods of the StatefulSet serve another cluster; delete the claims of the wrong one".into())
            }
            Check::QuorumMember => match calls.status().standing {
                Standing::Counts => Ok(()),
                Standing::Unbound => Err("the cluster has not bound this member to its data directory yet".into()),
                Standing::DiskFull => Err("the disk is full, so this member does not count towards the quorum".into()),
            },
        }
    }
}

/// Adds the `/livez` and `/readyz` routes to `router`.
pub fn with_probes(mut router: Router<Arc<Calls>>, metrics: &Metrics) -> Router<Arc<Calls>> {
    for (path, checks) in [(LIVEZ, LIVEZ_CHECKS), ("/readyz", READYZ_CHECKS)] {
        let probe = move |checks: &'static [Check]| {
            let metrics = metrics.clone();
            any(move |State(calls): State<Arc<Calls>>, RawQuery(query): RawQuery, method: plain::Method| async move {
                let query = query.unwrap_or_default();
                match method {
                    plain::Method::GET => run(&calls, &metrics, path, checks, &query).await,
                    _ => method_not_allowed(),
                }
            })
        };
        router = router.route(path, probe(checks));
        for check in checks {
            router = router.route(&format!("{path}/{}", check.name()), probe(std::slice::from_ref(check)));
        }
    }
    router
}

/// Runs the checks that `query` does not exclude. A member that is loading or catching up passes `/livez` and fails the
/// other endpoints.
async fn run(calls: &Calls, metrics: &Metrics, path: &str, checks: &[Check], query: &str) -> Response {
    let is_excluded = |check: &Check| {
        parameters(query).any(|part| part == ("exclude", check.name()))
            || *check == Check::Following && calls.view().standby().is_none()
    };
    let status = calls.status();
    let is_behind = status.readiness == Readiness::CatchingUp && status.phase.takes_part();
    let not_yet = match status.phase {
        Phase::Loading { total_bytes: 0, .. } => Some("the member has no data yet; its log says what it waits for"),
        Phase::Loading { .. } => Some("the member is still loading its data"),
        _ if is_behind && calls.view().is_unloaded() => Some("the member is loading a snapshot"),
        _ if is_behind && status.leader == NodeId(0) => Some("the member has not found a leader yet"),
        _ if is_behind => Some("the member is catching up to the state it served before its restart"),
        _ if calls.awaits_auth() => Some("authentication is not enabled yet"),
        _ => None,
    };
    let mut report = String::new();
    let mut is_healthy = true;
    for check in checks.iter().filter(|check| !is_excluded(check)) {
        let result = match not_yet {
            Some(_) if path == LIVEZ => Ok(()),
            // It is about to exit, or was removed and idles, because with `--auto-join` a restart would add it again.
            None if path == LIVEZ && status.phase == Phase::Halted => Ok(()),
            Some(why) => Err(why.to_string()),
            None => check.run(calls).await,
        };
        metrics.record_probe(path.trim_start_matches('/'), check.name(), result.is_ok());
        match result {
            Ok(()) => report.push_str(&format!("[+]{} ok\n", check.name())),
            Err(why) => {
                is_healthy = false;
                report.push_str(&format!("[-]{} failed: {why}\n", check.name()));
            }
        }
    }
    if !is_healthy {
        match not_yet {
            Some(_) => tracing::debug!(path, reason = report, "Health check error"),
            None => limited!(1, error, path, reason = report, "Health check error"),
        }
        return answer(StatusCode::SERVICE_UNAVAILABLE, report + "\n");
    }
    let is_verbose = parameters(query).any(|(name, _)| name == "verbose");
    answer(StatusCode::OK, if is_verbose { report + "ok\n" } else { "ok\n".into() })
}

/// The service behind `--listen-metrics-urls`. It serves plain HTTP and rejects all gRPC methods.
pub struct Probes(Router);

impl Probes {
    /// Creates a service that serves the routes of `router`.
    pub fn new(router: Router) -> Probes {
        Probes(router)
    }
}

impl Service for Probes {
    fn find(&self, path: &[u8]) -> Result<Method, Status> {
        Err(Status::unknown_method(path, false))
    }

    fn one(&self, _: Call, _: Bytes) -> Answers {
        unreachable!("there are no methods")
    }

    fn many(&self, _: Call, _: Messages) -> Answers {
        unreachable!("there are no methods")
    }

    fn plain(&self, request: http::Request<Body>) -> impl Future<Output = http::Response<Body>> + Send + 'static {
        crate::net::http::plain(&self.0, request)
    }
}
