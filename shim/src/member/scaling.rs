//! `--statefulset`: gathers the evidence for [`detcd_core::scaling`], and carries out its decisions.

use std::sync::Arc;
use std::time::Duration;

use detcd_core::api::{Caller, Request};
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::scaling::{Advice, Pod, Probe, Size, Step, advise, awaits_removal, next_step};
use detcd_core::start::Answer;
use detcd_core::types::NodeId;
use detcd_core::{NodeStatus, Role, StoreView};
use futures_util::future::join_all;

use crate::driver::BEFORE_START;
use crate::driver::calls::Calls;
use crate::logging::Repeated;
use crate::net::kubernetes::StatefulSet;
use crate::peers::{Dialer, ask_for_members, peer_urls};

const POLL_INTERVAL: Duration = Duration::from_secs(2);
const RECORD_INTERVAL: Duration = Duration::from_secs(60);
/// How long a member lacks a leader before it looks for the cause.
const LEADERLESS_TIME_MIN: Duration = Duration::from_secs(5);

/// A member that follows its StatefulSet.
pub(crate) struct Scaling {
    pub set: Arc<StatefulSet>,
    pub calls: Arc<Calls>,
    pub dialer: Dialer,
}

impl Scaling {
    /// Removes surplus members while this one leads, and advises the operator while nobody does. A follower reads the
    /// StatefulSet only until it has seen that it can.
    pub async fn run(self: Arc<Self>) {
        let host = self.calls.host();
        let published = self.calls.published();
        published.meetings.stateful_set.get_or_init(|| self.set.config.clone());
        let mut led_at = host.now();
        let mut warning = Repeated::default();
        while self.calls.status().phase.takes_part() {
            let status = self.calls.status();
            if status.leader != NodeId(0) {
                led_at = host.now();
            }
            let mut problem = None;
            if status.role == Role::Leader {
                problem = self.shrink().await.err().map(|why| format!("cannot remove the surplus members yet: {why}"));
            } else if host.now().since(led_at) >= LEADERLESS_TIME_MIN {
                problem = self.advice().await.filter(|_| self.calls.status().leader == NodeId(0));
            } else if !matches!(self.set.last_answer(), Some(Size::Wants(_))) {
                self.set.size().await;
            }
            if let Some(problem) = warning.due(problem, host.now()) {
                tracing::warn!("{problem}");
            }
            // A new leader acts at once. Only without one is it cheap to follow every change of the status.
            if status.leader == NodeId(0) {
                drop(host.within(POLL_INTERVAL, published.status().wait_for(|it| it.leader != NodeId(0))).await);
            } else {
                host.sleep(POLL_INTERVAL).await;
            }
        }
    }

    /// Keeps the record that the cluster exists, while this member leads. A deployer may have replaced the ConfigMap.
    pub async fn keep_record(self: Arc<Self>) {
        let host = self.calls.host();
        let mut status = self.calls.published().status();
        let mut warning = Repeated::default();
        let may_record = |status: &NodeStatus| status.role == Role::Leader && status.version > 1;
        while self.set.config.record_path.is_some() && status.wait_for(may_record).await.is_ok() {
            let recorded = self.set.record_incarnation(self.calls.view().founding()).await;
            let pause = if recorded.is_ok() { RECORD_INTERVAL } else { POLL_INTERVAL };
            if let Some(error) = warning.due(recorded.err(), host.now()) {
                let next_step = "let this pod's service account get and patch the ConfigMap";
                tracing::warn!(error, "next-step" = next_step, "cannot record that the cluster exists");
            }
            host.sleep(pause).await;
        }
    }

    /// Removes surplus members until none is left.
    async fn shrink(&self) -> Result<(), String> {
        while self.calls.status().role == Role::Leader {
            let size = self.set.size().await;
            let view = self.calls.view();
            if !view.members().any(|member| size.is_surplus(self.set.config.ordinal_of(&peer_urls(member)))) {
                break;
            }
            let pods = self.probe_all(&view).await;
            // The probes may have taken seconds.
            let id = match next_step(&self.set.size().await, &pods) {
                Step::Nothing => break,
                Step::Remove(id) => id,
                Step::AwaitVoter(ordinal) => return Err(format!("pod {ordinal} is not a bound voter")),
                Step::AwaitQuorum => return Err("too few of the members that stay are running".into()),
            };
            let ordinal = pods.iter().find(|pod| pod.id == id).and_then(|pod| pod.ordinal);
            let removal = self.calls.call(Caller::Member, Request::MemberRemove(pb::MemberRemoveRequest { id: id.0 }));
            removal.await.map_err(|status| status.message())?;
            tracing::warn!("member-id" = %id, ordinal, "removed a member that the StatefulSet no longer wants");
        }
        Ok(())
    }

    async fn advice(&self) -> Option<String> {
        let pods = self.probe_all(&self.calls.view()).await;
        Some(match advise(&self.set.size().await, &pods)? {
            Advice::ScaleBack(replicas) => {
                format!("no quorum: pods have stopped before their members were removed; scale back to {replicas}")
            }
            Advice::CheckSize(replicas) => {
                format!("no quorum: if the StatefulSet has shrunk while it could not be read, scale back to {replicas}")
            }
            Advice::Recover(empty) => format!(
                "no quorum: {empty} of the voters have lost their data; bring their volumes back, or restore a backup"
            ),
        })
    }

    async fn probe_all(&self, view: &StoreView) -> Vec<Pod> {
        let probes: Vec<_> = view.members().map(|member| self.probe(view, member)).collect();
        join_all(probes).await
    }

    async fn probe(&self, view: &StoreView, member: &pb::Member) -> Pod {
        let id = NodeId(member.id);
        let urls = peer_urls(member);
        let mut probe = if id == self.calls.status().member { Probe::Local } else { Probe::Unreachable };
        for url in &urls {
            if probe != Probe::Unreachable {
                break;
            }
            probe = match ask_for_members(&self.dialer, url).await {
                Ok((Answer::Report(it), _)) if it.from == id && it.incarnation == view.founding() => Probe::Running,
                Ok((Answer::Empty { .. } | Answer::Lost | Answer::Emptied, _)) => Probe::Empty,
                _ => Probe::Unreachable,
            };
        }
        let is_voter = view.binding_of(id).is_voter(member.is_learner);
        Pod { id, ordinal: self.set.config.ordinal_of(&urls), is_voter, probe }
    }

    /// Waits after SIGTERM for as long as the cluster may need this member's vote to remove it.
    pub async fn hold_while_surplus(&self) {
        let host = self.calls.host();
        let began = host.now();
        let mut notice = Repeated::default();
        // A member that still waits to start has no vote.
        while self.calls.status().phase != BEFORE_START {
            let last = self.set.last_answer();
            let size = self.set.size().await;
            if !awaits_removal(self.set.config.ordinal, &size, last.as_ref(), host.now().since(began)) {
                return;
            }
            let reason = match size {
                Size::Unknown => "the API does not answer",
                Size::Refused => "the API refuses the request",
                _ => "the StatefulSet has shrunk",
            };
            if let Some(reason) = notice.due(Some(reason.into()), host.now()) {
                tracing::info!(reason, "delaying the shutdown until this member is removed");
            }
            host.sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until the StatefulSet wants this pod.
    pub async fn wanted(&self) {
        while !self.set.size().await.ordinals().contains(&self.set.config.ordinal) {
            self.calls.host().sleep(POLL_INTERVAL).await;
        }
    }
}
