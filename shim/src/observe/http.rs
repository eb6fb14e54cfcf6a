//! The plain HTTP endpoints: `/health`, `/version`, `/metrics` and `/debug/vars`, plus the routes for `/livez` and
//! `/readyz` (contract, section 3).

use std::sync::Arc;

use axum::Router;
use axum::extract::{RawQuery, State};
use axum::http::{Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{any, get};
use detcd_core::Phase;
use detcd_core::dispute::Dispute;
use detcd_core::proto::etcdserverpb::{AlarmMember, AlarmType};
use detcd_core::types::NodeId;
use serde_json::json;

use crate::driver::calls::Calls;
use crate::driver::health::read;
use crate::driver::member_status::split_brain;
use crate::logging::limited;
use crate::metrics::Metrics;
use crate::net::http::{HISTORY_PATH, answer, method_not_allowed, version};
use crate::observe::probes::with_probes;

/// Builds the router for the HTTP endpoints that both client and metrics ports serve.
pub fn router(calls: Arc<Calls>, metrics: Metrics) -> Router {
    let (counted, probed) = (metrics.clone(), metrics.clone());
    let healthy = async move |state: State<Arc<Calls>>, query: RawQuery, method: Method| {
        health(state, query, method, &counted).await
    };
    let measured = async move |State(calls): State<Arc<Calls>>| {
        ([(header::CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], metrics.text(&calls))
    };
    let router =
        Router::new().route("/health", any(healthy)).route("/version", any(version)).route("/metrics", any(measured));
    with_probes(router.route(HISTORY_PATH, get(history)), &probed)
        .fallback(async || answer(StatusCode::NOT_FOUND, "404 page not found\n"))
        .with_state(calls)
}

/// Adds `/debug/vars`, which only client ports serve. It omits etcd's Go runtime and command-line variables.
pub fn with_variables(router: Router, calls: Arc<Calls>) -> Router {
    let variables = async move || {
        let status = calls.status();
        let raft = json!({
            "id": format!("{:x}", status.member.0), "lead": format!("{:x}", status.leader.0), "term": status.term.0,
            "commit": status.commit.0, "applied": status.applied.0, "raftState": format!("State{:?}", status.role),
        });
        let all = json!({"file_descriptor_limit": calls.host().files_max(), "raft.status": raft});
        ([(header::CONTENT_TYPE, "application/json; charset=utf-8")], all.to_string())
    };
    router.route("/debug/vars", get(variables))
}

async fn health(
    State(calls): State<Arc<Calls>>,
    RawQuery(query): RawQuery,
    method: Method,
    counted: &Metrics,
) -> Response {
    if method != Method::GET {
        return method_not_allowed();
    }
    let query = query.unwrap_or_default();
    let serializable = parameters(&query).any(|part| part == ("serializable", "true"));
    let excluded: Vec<&str> =
        parameters(&query).filter(|(name, _)| *name == "exclude").map(|(_, alarm)| alarm).collect();
    let checked = check(&calls, serializable, &excluded).await;
    counted.record_health_check(checked.is_ok());
    match checked {
        Ok(()) => (StatusCode::OK, json!({"health": "true", "reason": ""}).to_string()).into_response(),
        Err(reason) => {
            limited!(1, warn, reason, "/health error");
            let body = json!({"health": "false", "reason": reason}).to_string() + "\n";
            (StatusCode::SERVICE_UNAVAILABLE, body).into_response()
        }
    }
}

/// Runs the `/health` check: fails on an alarm that is not `excluded`, and otherwise performs a read, which is
/// linearizable unless `serializable` is set. The error is the reason to report.
async fn check(calls: &Calls, serializable: bool, excluded: &[&str]) -> Result<(), String> {
    let name = |alarm: &AlarmMember| AlarmType::try_from(alarm.alarm).map_or("UNKNOWN", |kind| kind.as_str_name());
    let mut alarms = calls.view().alarms();
    // No restart settles a dispute, and the operator needs the members to do so.
    alarms.retain(|alarm| !serializable || Dispute::of(alarm).is_none());
    // Liveness probes exclude NOSPACE. They must not restart every member because one is low on memory, either.
    let is_excluded = |alarm: &str| excluded.contains(&alarm) || alarm == "NOMEMORY" && excluded.contains(&"NOSPACE");
    if let Some(alarm) = alarms.iter().map(name).find(|alarm| !is_excluded(alarm)) {
        return Err(format!("ALARM {alarm}"));
    }
    let status = calls.status();
    // Older manifests use this as their liveness probe, which must not kill a member that is loading its data.
    if serializable && (matches!(status.phase, Phase::Loading { .. }) || calls.view().is_unloaded()) {
        return Ok(());
    }
    if !serializable && calls.awaits_auth() {
        return Err("AUTH NOT ENABLED".into());
    }
    // A restart does not help, and a stale peer must not take a working cluster out of service.
    if !serializable
        && let Some((peer, why)) = split_brain(&status, &calls.view())
        && ([NodeId(0), peer].contains(&status.leader) || calls.published().meetings.has_rival(calls.host().now()))
    {
        return Err(format!("TWO HISTORIES: MEMBER {peer}: {why}"));
    }
    // Liveness probes exclude NOSPACE, because a restart does not fix it. The same holds for a full disk.
    if status.is_disk_full && !excluded.contains(&AlarmType::Nospace.as_str_name()) {
        return Err("DISK FULL".into());
    }
    if !serializable && status.leader == NodeId(0) {
        return Err("RAFT NO LEADER".into());
    }
    if !serializable && let Some(why) = detcd_core::standby::trouble(&calls.view()) {
        return Err(why);
    }
    read(calls, serializable).await.map_err(|error| format!("RANGE ERROR:{error}"))
}

/// Splits a URL query string into name-value pairs. A name without `=` has an empty value.
pub fn parameters(query: &str) -> impl Iterator<Item = (&str, &str)> {
    query.split('&').map(|part| part.split_once('=').unwrap_or((part, "")))
}

async fn history(State(calls): State<Arc<Calls>>) -> Response {
    match detcd_core::archive::History::of(&calls.view()) {
        Some(history) => answer(StatusCode::OK, format!("{history}\n")),
        None => answer(StatusCode::SERVICE_UNAVAILABLE, "the cluster has no incarnation ID yet\n"),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::driver::fake_node::FakeNode;

    #[tokio::test]
    async fn a_full_disk_is_reported_unless_nospace_is_excluded() {
        let fake = FakeNode::new(1);
        fake.fill_disk();
        for excluded in [&[][..], &["CORRUPT"]] {
            assert_eq!(check(&fake.calls, true, excluded).await, Err("DISK FULL".to_string()));
        }
        let mut reads = Box::pin(check(&fake.calls, true, &["NOSPACE"]));
        assert!(tokio::time::timeout(Duration::ZERO, &mut reads).await.is_err());
        assert_eq!(fake.take().len(), 1, "the check sends a read");
    }
}
