//! Records meetings with members of other clusters, as [`detcd_core::start::meet`] judges them.

use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::time::Duration;

use detcd_core::start::{Listed, Meeting, Report, meet, yields_service};
use detcd_core::types::NodeId;
use detcd_core::{HaltReason, Instant};
use tokio::sync::{Notify, watch};

use crate::config::stateful_set::StatefulSetConfig;
use crate::logging::advice::{Impasse, LEAVE_WRONG_CLUSTER};
use crate::logging::limited;
use crate::os::urls::Url;

/// How long a meeting is reported. Probes repeat it every 4 seconds.
const REPORTED_FOR: Duration = Duration::from_secs(15);
const PROBED_MEMBERS_MAX: usize = 16;

/// What follows from the meetings so far.
#[derive(Debug, Default)]
pub struct Meetings {
    state: watch::Sender<State>,
    holder_met: Notify,
    /// Set with `--statefulset`, whose pods share a Service.
    pub stateful_set: OnceLock<StatefulSetConfig>,
}

#[derive(Debug, Default)]
struct State {
    met_at: Option<Instant>,
    /// The last meeting with a member that had a leader, unless that member has lost it since.
    rival: Option<(NodeId, Instant)>,
    /// The peer URLs of the members of the cluster that was met last.
    others: Vec<Vec<Url>>,
    yielded_at: Option<Instant>,
    halt: Option<HaltReason>,
    /// The reports of the members that dispute this cluster, until they are taken.
    holders: BTreeMap<NodeId, Report>,
}

impl Meetings {
    pub(crate) fn record(&self, now: Instant, own: &Report, other: &Report) {
        let Some(meeting) = meet(own, other) else { return };
        let halt = match meeting {
            Meeting::TwoHistories | Meeting::Disputed(_) => None,
            Meeting::Displaced => Some(HaltReason::Displaced { by: other.from }),
            Meeting::Bootstrapped => Some(HaltReason::Bootstrapped { by: other.from }),
        };
        // The holder's side must name the same commands.
        let next_step = match (meeting, meet(other, own)) {
            (Meeting::Disputed(holder), _) | (_, Some(Meeting::Disputed(holder))) => Impasse::Disputed(holder).advice(),
            _ => LEAVE_WRONG_CLUSTER.into(),
        };
        limited!(
            30,
            error,
            "remote-peer-id" = %other.from,
            "remote-peer-urls" = other.member(other.from).map(|it| it.peer_urls.join(",")),
            "remote-peer-cluster-id" = %other.cluster,
            "next-step" = next_step,
            "met a member of another cluster"
        );
        let urls_of = |member: &Listed| Vec::from_iter(member.peer_urls.iter().flat_map(|it| Url::parse(it)));
        let urls = other.member(other.from).map(urls_of).unwrap_or_default();
        let shares_service = self.stateful_set.get().is_some_and(|set| set.ordinal_of(&urls).is_some());
        self.state.send_modify(|state| {
            state.met_at = Some(now);
            if other.leader.0 != 0 {
                state.rival = Some((other.from, now));
            } else {
                state.rival.take_if(|(peer, _)| *peer == other.from);
            }
            state.others = other.members.iter().take(PROBED_MEMBERS_MAX).map(urls_of).collect();
            state.halt = state.halt.take().or(halt);
            if shares_service && yields_service(own, other) {
                state.yielded_at = Some(now);
            }
            if let Meeting::Disputed(holder) = meeting {
                state.holders.insert(holder, other.clone());
                self.holder_met.notify_one();
            }
        });
    }

    /// Waits until [`Meetings::take_holders`] may have something new.
    pub(crate) async fn holder_met(&self) {
        self.holder_met.notified().await;
    }

    /// Returns the members that have disputed this cluster since the last call.
    pub(crate) fn take_holders(&self) -> BTreeMap<NodeId, Report> {
        let mut holders = BTreeMap::new();
        self.state.send_modify(|state| holders = std::mem::take(&mut state.holders));
        holders
    }

    /// Returns the peer URLs of each member of a cluster that was met recently.
    pub(crate) fn others(&self, now: Instant) -> Vec<Vec<Url>> {
        if self.is_recent(now) { self.state.borrow().others.clone() } else { Vec::new() }
    }

    pub fn is_recent(&self, now: Instant) -> bool {
        self.state.borrow().met_at.is_some_and(|at| now.since(at) < REPORTED_FOR)
    }

    /// Returns whether a cluster that was met recently has a leader.
    pub(crate) fn has_rival(&self, now: Instant) -> bool {
        self.state.borrow().rival.is_some_and(|(_, at)| now.since(at) < REPORTED_FOR)
    }

    /// Returns whether this pod must be unready, because other pods of its StatefulSet serve another cluster.
    pub fn yields_service(&self, now: Instant) -> bool {
        self.state.borrow().yielded_at.is_some_and(|at| now.since(at) < REPORTED_FOR)
    }

    /// Waits until this member must halt.
    pub async fn halt_reason(&self) -> HaltReason {
        let mut changes = self.state.subscribe();
        let found = changes.wait_for(|state| state.halt.is_some()).await;
        found.ok().and_then(|state| state.halt.clone()).expect("the sender is alive")
    }
}

#[cfg(test)]
mod tests {
    use detcd_core::types::ClusterId;

    use super::*;

    fn of_other_cluster(from: u64, leader: u64) -> Report {
        let cluster = ClusterId(2);
        Report { cluster, from: NodeId(from), leader: NodeId(leader), has_writes: true, ..Report::default() }
    }

    #[test]
    fn a_stale_member_stops_being_a_rival_when_it_loses_its_leader() {
        let own = Report { cluster: ClusterId(1), ..Report::default() };
        let now = Instant::from_nanos(0);
        let meetings = Meetings::default();
        meetings.record(now, &own, &of_other_cluster(7, 7));
        assert!(meetings.has_rival(now));
        meetings.record(now, &own, &of_other_cluster(8, 0));
        assert!(meetings.has_rival(now), "another member says nothing about that leader");
        meetings.record(now, &own, &of_other_cluster(7, 0));
        assert!(!meetings.has_rival(now));
        assert!(meetings.is_recent(now));
    }
}
