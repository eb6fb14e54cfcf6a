//! Drills of the health endpoints and the metrics.

// `alarms` requires: 1.5 CORRUPT; 3 /health; 3 /livez; 3 /readyz
// `alarms` forbids: 3 /health; 3 /readyz
// `low_memory` requires: 1.5 NOMEMORY
// `low_memory` forbids: 3 /health
// `metrics` requires: 3 /metrics

use detcd_core::Role;
use detcd_core::api::Status;
use detcd_core::proto::etcdserverpb::{self as pb, AlarmType, alarm_request::AlarmAction};

use super::connections::DELAY_MAX;
use super::{Drill, DrillResult, or_retry, skip_unless};
use crate::clients::probes;
use crate::clients::raw::PUT;
use crate::host::world::{MS, SECOND, sleep};

/// A member measures its memory once a second, and an alarm has to be committed.
const MEMORY_ALARM_TIME_MAX: u64 = 4 * SECOND;

impl Drill {
    /// Checks for each path whether the drilled member reports itself healthy.
    pub(super) async fn check_health(&self, when: &str, expected: &[(&str, bool)]) -> DrillResult {
        for (path, is_healthy) in expected {
            let (status, text) = or_retry(probes::get(&self.clients, self.machine, path).await, path)?;
            ensure!(*is_healthy || !status.is_success(), "{path} reports success {when}");
            retry_unless!(status == if *is_healthy { 200 } else { 503 }, "{path} answers {status} {when}: {text}");
        }
        Ok(())
    }

    /// Checks that `/health` fails for a reason that begins with `expected`.
    pub(super) async fn check_reason(&self, expected: &str) -> DrillResult {
        let limit = self.true_time(self.machine, self.request_timeout()) + DELAY_MAX;
        let (status, text) =
            or_retry(probes::get_within(&self.clients, self.machine, "/health", limit).await, "/health")?;
        let has_reason = text.starts_with(&format!(r#"{{"health":"false","reason":"{expected}"#));
        retry_unless!(status == 503 && has_reason, "/health answers {status} with {text} instead of {expected}");
        Ok(())
    }
}

/// The probes follow the alarms.
pub(super) async fn alarms(drill: &Drill) -> DrillResult {
    let kind = if drill.flip(0) { AlarmType::Nospace } else { AlarmType::Corrupt };
    let members: Vec<u64> = drill.view().members().map(|member| member.id).collect();
    let alarm = pb::AlarmMember { member_id: members[drill.pick(1, members.len())], alarm: kind.into() };
    drill.set_alarm(AlarmAction::Activate, alarm).await?;
    let is_nospace = kind == AlarmType::Nospace;
    let expected = [
        ("/health", false),
        ("/health?serializable=true", false),
        ("/health?exclude=NOSPACE", is_nospace),
        ("/readyz", is_nospace),
        ("/readyz?exclude=data_corruption", true),
        ("/livez", true),
    ];
    drill.check_health(&format!("under the alarm {kind:?}"), &expected).await?;
    drill.check_reason(if is_nospace { "ALARM NOSPACE" } else { "ALARM CORRUPT" }).await?;
    drill.set_alarm(AlarmAction::Deactivate, alarm).await?;
    drill.check_health("without an alarm", &expected.map(|(path, _)| (path, true))).await
}

/// A member that is low on memory refuses writes, until enough memory is free again.
pub(super) async fn low_memory(drill: &Drill) -> DrillResult {
    let (session, has_alarm) = (drill.session(0).await?, || !drill.view().alarms().is_empty());
    drill.world.lock().machines[drill.machine].memory_faults += 1;
    let refusal = async {
        drill.wait(MEMORY_ALARM_TIME_MAX, "a member that is low on memory raises no alarm", has_alarm).await?;
        let put = pb::PutRequest { key: drill.key(0), ..Default::default() };
        let result = session.unary::<pb::PutResponse>(PUT, &put).await;
        retry_unless!(
            result.as_ref().is_err_and(|end| end.is(Status::NoMemory)),
            "a put without memory ends {result:?}"
        );
        drill.check_reason("ALARM NOMEMORY").await?;
        drill.check_health("without memory", &[("/health", false), ("/health?exclude=NOSPACE", true)]).await
    };
    let refusal = refusal.await;
    drill.world.lock().machines[drill.machine].memory_faults -= 1;
    drill.wait(MEMORY_ALARM_TIME_MAX, "a member keeps its memory alarm", || !has_alarm()).await?;
    refusal.and(drill.put(&session, drill.key(0), "").await.map(drop))
}

/// The gauges show the member's state.
pub(super) async fn metrics(drill: &Drill) -> DrillResult {
    let state = || {
        let (view, status) = (drill.view(), drill.world.lock().machines[drill.machine].status);
        [
            ("etcd_server_has_leader", i64::from(status.is_some_and(|status| status.leader.0 != 0))),
            ("etcd_server_is_leader", status.is_some_and(|status| status.role == Role::Leader).into()),
            ("etcd_debugging_mvcc_current_revision", view.revision()),
            ("etcd_debugging_mvcc_keys_total", view.key_count().cast_signed()),
            ("detcd_cluster_version", view.version().cast_signed()),
        ]
    };
    let before = state();
    sleep(600 * MS).await;
    let metrics = or_retry(probes::scrape(&drill.clients, drill.machine).await, "a scrape")?;
    skip_unless(before == state())?;
    for (name, expected) in before {
        let value = probes::metric(&metrics, name);
        ensure!(value == Some(expected as f64), "{name} is {value:?} instead of {expected}");
    }
    Ok(())
}
