//! The console's overview of the cluster. It needs no quorum: the other members are probed on their peer ports.

use std::collections::BTreeMap;
use std::time::Duration;

use detcd_core::Instant;
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::types::NodeId;
use futures_util::future::join_all;
use serde_json::{Value, json};
use tokio::sync::Mutex;

use super::Console;
use super::rights::Rights;
use crate::driver::calls::Calls;
use crate::driver::member_status::MemberStatus;
use crate::load::recent;
use crate::os::urls::Url;
use crate::peers::{ANSWERED_SINCE, Dialer, measure};

/// A member that takes longer to respond to a probe is shown as unreachable.
const PROBE_TIMEOUT: Duration = Duration::from_millis(1200);
/// All open console pages share the result of a probe for this long.
const PROBE_REUSE: Duration = Duration::from_millis(400);

/// Probes the members on demand.
pub struct Members {
    dialer: Dialer,
    /// The results of the last probe, by member ID, and when they expire.
    last: Mutex<(BTreeMap<u64, Reached>, Instant)>,
}

#[derive(Clone)]
struct Reached {
    round_trip: Option<Duration>,
    /// The member's status, or `None` if its version is too old to send one.
    status: Option<MemberStatus>,
    /// The number of entries that were committed before it answered, and that it had not applied.
    lag: Option<u64>,
}

impl Members {
    pub fn new(dialer: Dialer) -> Members {
        Members { last: Mutex::new((BTreeMap::new(), dialer.host.now())), dialer }
    }

    async fn probe_all(&self, calls: &Calls) -> BTreeMap<u64, Reached> {
        let mut last = self.last.lock().await;
        if last.1 <= calls.host().now() {
            let (before, mut probes) = (calls.status(), Vec::new());
            let may_probe = before.version >= ANSWERED_SINCE;
            for member in calls.view().members().filter(|member| may_probe && member.id != before.member.0) {
                probes.extend(member.peer_ur_ls.iter().map(|url| self.probe(member.id, url.clone(), before.commit.0)));
            }
            let mut reached: BTreeMap<_, _> = join_all(probes).await.into_iter().flatten().collect();
            let own = MemberStatus::of(calls.published());
            let commit = reached.values().flat_map(|it| &it.status).map(|it| it.commit).fold(own.commit, u64::max);
            let lag = Some(commit.saturating_sub(own.applied));
            reached.insert(own.id, Reached { round_trip: None, status: Some(own), lag });
            *last = (reached, calls.host().now() + PROBE_REUSE);
        }
        last.0.clone()
    }

    async fn probe(&self, id: u64, url: String, commit: u64) -> Option<(u64, Reached)> {
        let urls = [Url::parse(&url).ok()?];
        let measured = self.dialer.host.within(PROBE_TIMEOUT, measure(&self.dialer, &urls)).await?.ok()?;
        let lag = measured.status.as_ref().map(|status| commit.max(status.commit).saturating_sub(status.applied));
        let is_expected = measured.status.as_ref().is_none_or(|status| status.id == id);
        is_expected.then_some((id, Reached { round_trip: Some(measured.round_trip), status: measured.status, lag }))
    }
}

impl Console {
    /// Describes the cluster. Sizes, rates and requests are for root only.
    pub(super) async fn cluster(&self, rights: &Rights) -> Value {
        let (calls, view, is_root) = (&self.services.calls, &rights.view, rights.is_root());
        let reached = self.members.probe_all(calls).await;
        let own = calls.status();
        // A deposed leader may not know it yet, and this member may not know the new one.
        let claims = reached.values().flat_map(|it| &it.status).filter(|it| it.is_leader).map(|it| (it.term, it.id));
        let (term, leader) = claims.fold((own.term.0, own.leader.0), Ord::max);
        let member = |member: &pb::Member| {
            let reached = reached.get(&member.id);
            let status = reached.and_then(|reached| reached.status.as_ref());
            let role = match reached {
                None if own.version >= ANSWERED_SINCE => "unreachable",
                _ if member.id == leader => "leader",
                None => "unknown",
                Some(_) if member.is_learner => "learner",
                Some(_) => "follower",
            };
            let rejected_peer = status.and_then(|status| status.rejected_peer.as_ref()).map(|peer| {
                let id = NodeId(peer.id).to_string();
                json!({"id": id, "reason": peer.reason, "split_brain": peer.is_split_brain})
            });
            json!({
                "id": NodeId(member.id).to_string(),
                "name": member.name,
                "client_urls": member.client_ur_ls,
                "local": member.id == own.member.0,
                "role": role,
                "learner": member.is_learner,
                "version": status.map(|status| &status.version),
                "lag": reached.and_then(|reached| reached.lag),
                "round_trip_s": reached.and_then(|reached| reached.round_trip).map(|time| time.as_secs_f64()),
                "disk_full": status.is_some_and(|status| status.is_disk_full),
                "damaged_values": status.map_or(0, |status| status.damaged_values),
                "leaderless": status.is_some_and(|status| status.is_leaderless),
                "rejected_peer": rejected_peer,
                "memory": status.and_then(|status| status.memory).filter(|_| is_root),
                "usage": status.and_then(|status| status.usage).filter(|_| is_root),
            })
        };
        let alarm = |it: &pb::AlarmMember| {
            let member = NodeId(it.member_id).to_string();
            json!({"member": member, "name": it.alarm().as_str_name()})
        };
        let store = json!({"keys": view.key_count(), "bytes": view.logical_bytes().0, "quota_bytes": self.quota_bytes});
        let standby = view.standby().map(|state| {
            let following = reached.get(&leader).and_then(|it| it.status.as_ref()?.following.as_ref());
            json!({
                "source": NodeId(state.source).to_string(),
                "lag_s": following.map(|it| it.lag_s),
                "error": following.and_then(|it| it.error.as_ref()),
                "equal_revision": state.equal_revision,
                "different_revision": state.differs.then_some(state.different_revision),
                "stop_reason": (!state.stop_reason.is_empty()).then_some(&state.stop_reason),
            })
        });
        json!({
            "standby": standby,
            "term": term,
            "revision": view.revision(),
            "members": view.members().map(member).collect::<Value>(),
            "alarms": view.alarms().iter().map(alarm).collect::<Value>(),
            "elections": recent(&self.load().elections),
            "store": is_root.then_some(store),
            "slow": is_root.then(|| recent(&self.load().slow)),
        })
    }
}
