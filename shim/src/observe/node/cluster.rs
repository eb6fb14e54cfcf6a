//! Logs elections, membership changes, alarms and corruption, with etcd's messages.

use std::collections::BTreeMap;

use detcd_core::digest::Digest;
use detcd_core::dispute::Dispute;
use detcd_core::proto::etcdserverpb::{AlarmMember, AlarmType, Member};
use detcd_core::standby::takeover::{Fence, MIGRATION_FENCE_ID};
use detcd_core::types::{NodeId, Term};
use detcd_core::voters::Binding;
use detcd_core::{Mark, Note, Readiness, Role};

use crate::logging::advice::{FREE_MEMORY, FREE_SPACE, Impasse, KEEP_FENCE, REPLACE_MEMBER};
use crate::logging::{limited, name_of};
use crate::metrics::NodeMetrics;
use crate::os::environment::Step;

/// The state of the cluster as it was last logged.
pub(super) struct ClusterObserver {
    metrics: NodeMetrics,
    quota_bytes: i64,
    is_restart: bool,
    has_loaded: bool,
    is_published: bool,
    role: Option<(Role, Term)>,
    leader: NodeId,
    has_seen_leader: bool,
    members: (Digest, Vec<Member>),
    bindings: BTreeMap<NodeId, Binding>,
    alarms: Vec<AlarmMember>,
}

impl ClusterObserver {
    pub(super) fn new(metrics: NodeMetrics, quota_bytes: i64, is_restart: bool) -> ClusterObserver {
        ClusterObserver {
            metrics,
            quota_bytes,
            is_restart,
            has_loaded: false,
            is_published: false,
            role: None,
            leader: NodeId(0),
            has_seen_leader: false,
            members: Default::default(),
            bindings: BTreeMap::new(),
            alarms: Vec::new(),
        }
    }

    pub(super) fn has_seen_leader(&self) -> bool {
        self.has_seen_leader
    }

    /// Logs what the step changed in the member list and the alarms.
    pub(super) fn observe(&mut self, step: &Step<'_>) {
        if !step.status.phase.takes_part() {
            return;
        }
        if !std::mem::replace(&mut self.has_loaded, true) {
            self.log_loaded(step);
        }
        if step.status.members != self.members.0 {
            self.compare_members(step);
            self.compare_bindings(step);
        }
        if step.outputs.activity.applied.iter().any(|entries| entries.op == "Alarm") {
            self.compare_alarms(step);
        }
        if !self.is_published && step.status.readiness == Readiness::Ready {
            self.is_published = true;
            let id = step.status.member;
            tracing::info!("local-member-id" = %id, "published local member to cluster through raft");
        }
    }

    pub(super) fn on_note(&mut self, note: &Note, step: &Step<'_>) {
        let (id, view) = (step.status.member, step.view);
        match note {
            Note::Role { role, term, leader } => self.on_role(*role, *term, *leader, step),
            Note::Voted { term, candidate } if *candidate != id => {
                let name = name_of(view, *candidate);
                tracing::info!("candidate-name" = name, "{id} cast MsgVote for {candidate} at term {term}");
            }
            Note::Configured { conf, .. } => {
                let ids = |ids: &[NodeId]| ids.iter().map(NodeId::to_string).collect::<Vec<_>>().join(" ");
                let learners = match ids(&conf.learners) {
                    none if none.is_empty() => none,
                    learners => format!(" learners=({learners})"),
                };
                tracing::info!("{id} switched to configuration voters=({}){learners}", ids(&conf.voters));
            }
            Note::Installed { .. } => self.compare_alarms(step),
            Note::MembersDiffer { revision, corrupt } => {
                for member in corrupt {
                    let next_step = match member {
                        NodeId(0) => "no quorum agrees; stop all members, and restore one directory or backup on all",
                        _ => REPLACE_MEMBER,
                    };
                    limited!(
                        5,
                        error,
                        revision,
                        "member-id" = %member,
                        "member-name" = name_of(view, *member),
                        "next-step" = next_step,
                        "found hash mismatch"
                    );
                }
            }
            Note::StateDiffers { member } => limited!(
                1,
                error,
                "member-id" = %member,
                "member-name" = name_of(view, *member),
                "next-step" = "stop that member, and compare it with a backup of the leader, with `detcd verify DIR \
                               --compare BACKUP`; replace the one that differs from the others",
                "a member's state differs from the leader's at the same index"
            ),
            Note::Mark(mark) if *mark == Mark::MembersAgree.text() => {
                limited!(1, info, "successfully checked hash on whole cluster");
            }
            Note::Mark(mark) if *mark == Mark::LeaderWithoutDisk.text() => limited!(
                1,
                warn,
                "next-step" = "check whether this member's disk is slow or full",
                "transferring leadership because the leader cannot write to its disk"
            ),
            Note::Mark(mark) if *mark == Mark::RemovedMemberStays.text() => tracing::warn!(
                "next-step" = "it exits once its peers know of the removal; if they still list it, restart it, or \
                               remove it and add it again",
                "this member was removed, and serves no clients"
            ),
            Note::Mark(mark) if *mark == Mark::LeaderBlockedByFullDisks.text() => limited!(
                1,
                error,
                "next-step" = "free disk space on the members whose /health reports DISK FULL",
                "leader stepped down because the disks of a quorum are full"
            ),
            _ => {}
        }
    }

    fn log_loaded(&mut self, step: &Step<'_>) {
        let (id, view) = (step.status.member, step.view);
        tracing::info!(
            name = name_of(view, id),
            "local-member-id" = %id,
            "cluster-id" = %view.cluster_id(),
            "commit-index" = step.status.commit.0,
            "last-index" = step.status.last.0,
            "{} local member",
            if self.is_restart { "restarting" } else { "starting" }
        );
        tracing::info!("current-rev" = view.revision(), "applied-index" = view.applied().0, "kvstore restored");
        for member in view.members() {
            tracing::info!(
                "recovered-remote-peer-id" = %NodeId(member.id),
                "recovered-remote-peer-name" = member.name,
                "recovered-remote-peer-urls" = member.peer_ur_ls.join(","),
                "recovered-remote-peer-is-learner" = member.is_learner,
                "recovered/added member from store"
            );
        }
        self.members = (step.status.members, view.members().cloned().collect());
        self.compare_bindings(step);
        self.compare_alarms(step);
    }

    fn on_role(&mut self, role: Role, term: Term, leader: NodeId, step: &Step<'_>) {
        let id = step.status.member;
        if self.role.replace((role, term)) != Some((role, term)) {
            if role == Role::PreCandidate {
                tracing::info!("{id} is starting a new election at term {term}");
                warn_of_unbound(step);
            }
            let role = match role {
                Role::Follower => "follower",
                Role::PreCandidate => "pre-candidate",
                Role::Candidate => "candidate",
                Role::Leader => "leader",
            };
            tracing::info!(name = name_of(step.view, id), "{id} became {role} at term {term}");
        }
        let former = std::mem::replace(&mut self.leader, leader);
        let (name, former_name) = (name_of(step.view, leader), name_of(step.view, former));
        self.has_seen_leader |= leader != NodeId(0);
        match (former, leader) {
            _ if former == leader => {}
            (NodeId(0), _) => {
                tracing::info!("leader-name" = name, "raft.node: {id} elected leader {leader} at term {term}");
            }
            (_, NodeId(0)) => {
                tracing::info!("old-leader-name" = former_name, "raft.node: {id} lost leader {former} at term {term}");
            }
            _ => tracing::info!(
                "leader-name" = name,
                "old-leader-name" = former_name,
                "raft.node: {id} changed leader from {former} to {leader} at term {term}"
            ),
        }
    }

    fn compare_members(&mut self, step: &Step<'_>) {
        let (_, before) =
            std::mem::replace(&mut self.members, (step.status.members, step.view.members().cloned().collect()));
        for member in &self.members.1 {
            let (id, urls) = (NodeId(member.id), member.peer_ur_ls.join(","));
            let name = name_of(step.view, id);
            let Some(former) = before.iter().find(|former| former.id == member.id) else {
                tracing::info!(
                    "added-peer-id" = %id,
                    "added-peer-name" = name,
                    "added-peer-peer-urls" = urls,
                    "added-peer-is-learner" = member.is_learner,
                    "added member"
                );
                continue;
            };
            if former.is_learner && !member.is_learner {
                self.metrics.learner_promote_successes.inc_by(u64::from(step.status.role == Role::Leader));
                tracing::info!("promoted-member-id" = %id, "promoted-member-name" = name, "promote member");
            }
            if former.peer_ur_ls != member.peer_ur_ls {
                tracing::info!(
                    "updated-remote-peer-id" = %id,
                    "updated-remote-peer-name" = name,
                    "updated-remote-peer-urls" = urls,
                    "updated member"
                );
            }
        }
        for former in before.iter().filter(|former| self.members.1.iter().all(|member| member.id != former.id)) {
            tracing::info!(
                "removed-remote-peer-id" = %NodeId(former.id),
                "removed-remote-peer-name" = former.name,
                "removed-remote-peer-urls" = former.peer_ur_ls.join(","),
                "removed member"
            );
        }
    }

    fn compare_bindings(&mut self, step: &Step<'_>) {
        let ids = step.view.members().map(|member| NodeId(member.id));
        let before = std::mem::replace(&mut self.bindings, ids.map(|id| (id, step.view.binding_of(id))).collect());
        for (id, binding) in &self.bindings {
            let (former, name) = (before.get(id).copied().unwrap_or(*binding), name_of(step.view, *id));
            if former == *binding {
                continue;
            }
            if let Binding::Bound(lost) = former {
                self.metrics.directories_replaced.inc();
                let lost = format!("{lost:x}");
                tracing::warn!("member-id" = %id, "member-name" = name, lost, "replacing a member's data directory");
            }
            if let Binding::Bound(directory) = binding {
                let directory = format!("{directory:x}");
                tracing::info!("member-id" = %id, "member-name" = name, directory, "bound a member's data directory");
            }
        }
    }

    fn compare_alarms(&mut self, step: &Step<'_>) {
        let before = std::mem::replace(&mut self.alarms, step.view.alarms());
        let raised = self.alarms.iter().filter(|alarm| !before.contains(alarm)).map(|alarm| (alarm, true));
        let disarmed = before.iter().filter(|alarm| !self.alarms.contains(alarm)).map(|alarm| (alarm, false));
        for (alarm, is_raised) in raised.chain(disarmed) {
            let (from, kind) = (NodeId(alarm.member_id), AlarmType::try_from(alarm.alarm).ok());
            let is_fence = Fence::of(alarm).is_some() || alarm.member_id == MIGRATION_FENCE_ID;
            let holder = Dispute::of(alarm).and_then(|dispute| dispute.holder(step.view));
            let choice = holder.map(|holder| Impasse::Disputed(holder).advice());
            let (alarm, name) = (kind.map_or("UNKNOWN", |kind| kind.as_str_name()), name_of(step.view, from));
            self.metrics.alarms.with_label_values(&[from.to_string().as_str(), alarm]).set(i64::from(is_raised));
            if !is_raised {
                limited!(10, warn, alarm, %from, "from-name" = name, "alarm disarmed");
                continue;
            }
            let next_step = match kind {
                _ if let Some(choice) = &choice => choice,
                Some(AlarmType::Nospace) => FREE_SPACE,
                Some(AlarmType::Nomemory) => FREE_MEMORY,
                Some(AlarmType::Corrupt) if is_fence => KEEP_FENCE,
                Some(AlarmType::Corrupt) => REPLACE_MEMBER,
                _ => "run `etcdctl alarm disarm`",
            };
            if kind == Some(AlarmType::Nospace) && from == step.status.member {
                limited!(
                    1,
                    warn,
                    "quota-size-bytes" = self.quota_bytes,
                    "current-db-size-bytes" = step.view.logical_bytes().0,
                    "message exceeded backend quota; raising alarm"
                );
            }
            limited!(10, warn, alarm, %from, "from-name" = name, "next-step" = next_step, "alarm raised");
        }
    }
}

/// Names the members that clients see as voters, but that cannot help to elect a leader.
fn warn_of_unbound(step: &Step<'_>) {
    let is_unbound = |member: &&Member| !member.is_learner && step.view.directory_of(NodeId(member.id)) == 0;
    let unbound: Vec<String> = step.view.members().filter(is_unbound).map(|it| NodeId(it.id).to_string()).collect();
    if step.view.binds() && !unbound.is_empty() {
        limited!(
            1,
            warn,
            "member-ids" = unbound.join(","),
            "next-step" = "start a majority of the other members",
            "some members cannot vote until a leader has bound their data directories"
        );
    }
}
