//! A member's status, both for the driver and for the Status RPC.

use crate::clones::Presence;
use crate::consensus::SoftState;
use crate::contract::Status;
use crate::encryption::EncryptionState;
use crate::node::member::Member;
use crate::node_status::{NodeStatus, Phase, Standing};
use crate::proto::etcdserverpb as etcd;
use crate::seed;
use crate::types::NodeId;

/// Separates the draw of the process ID from the other draws of the seed.
const PROCESS_ID: u64 = u64::from_be_bytes(*b"process_");

impl Member {
    /// Returns the member's current phase, Raft state, log positions and health.
    pub(crate) fn status(&self) -> NodeStatus {
        let SoftState { role, term, leader } = self.log.consensus.soft_state();
        NodeStatus {
            phase: self.phase(),
            member: self.ctx.config.node_id,
            role,
            term,
            leader,
            commit: self.log.consensus.commit(),
            applied: self.store.state.as_view().applied(),
            last: self.log.consensus.last(),
            durable: self.log.consensus.durable().0,
            state: self.store.state.digest(),
            unheard: self.peers.rejected_peer(
                self.store.state.as_view(),
                self.ctx.now,
                self.ctx.config.election_timeout,
            ),
            version: self.maintenance.attributes.listed_in(),
            readiness: self.clients.deferred.readiness(),
            members: self.store.state.as_view().members_digest(),
            is_disk_full: self.log.is_disk_full(),
            encryption: self.rekeying.status(),
            standing: self.standing(),
            diverged_peer: self.diverged_peers.first(),
            is_stranded: self.stranding.is_stranded,
            erased: self.erasure.erased,
        }
    }

    /// See [`crate::Node::presence`].
    pub(crate) fn presence(&self) -> Option<Presence> {
        let consensus = &self.log.consensus;
        let SoftState { term, leader, .. } = consensus.soft_state();
        let last_index = consensus.durable().0;
        let process = seed::draw(self.ctx.config.seed, &[self.ctx.boot, PROCESS_ID]);
        (self.ctx.speaker.founding != 0).then(|| Presence {
            process,
            incarnation: self.ctx.speaker.founding,
            directory: self.ctx.speaker.directory,
            // The log in memory may begin later, if apply is ahead of the disk.
            last_term: consensus.term_of(last_index).unwrap_or(consensus.applied().term),
            last_index,
            leader_term: (leader != NodeId(0)).then_some(term),
            // Only the driver hears the processes of other members.
            leader_process: if leader == self.ctx.config.node_id { process } else { 0 },
        })
    }

    /// A full disk counts only while the others can accept writes without it: someone must be able to delete keys.
    fn standing(&self) -> Standing {
        if !self.log.consensus.counts(self.ctx.config.node_id) {
            Standing::Unbound
        } else if self.log.is_disk_full() && self.log.have_others_space(&self.ctx) {
            Standing::DiskFull
        } else {
            Standing::Counts
        }
    }

    /// Returns whether the member is serving, repairing its log or stopping.
    pub(super) fn phase(&self) -> Phase {
        match (&self.stopping, self.log.consensus.is_repairing()) {
            (Some(_), _) => Phase::Stopping,
            (None, true) => Phase::Repairing,
            (None, false) => Phase::Serving,
        }
    }

    /// Builds the response to the Status RPC.
    pub(super) fn status_response(&self) -> etcd::StatusResponse {
        let status = self.status();
        let mut errors = Vec::new();
        if status.leader == NodeId(0) {
            errors.push(Status::NoLeader.message().to_string());
        }
        if let Some((peer, why)) = status.unheard {
            errors.push(format!("rejecting messages from member {peer}: {why}"));
        }
        if status.is_disk_full {
            errors.push(Status::DiskFull.message().to_string());
        }
        if status.is_stranded {
            errors.push(Status::Stranded.message().to_string());
        }
        if self.is_short_of_memory {
            errors.push("the learner is short of memory, and has stopped replicating".to_string());
        }
        errors.extend(self.store.state.as_view().alarms().iter().map(alarm_text));
        let view = self.store.state.as_view();
        errors.extend(view.standby().map(|state| crate::standby::describe(state, view.revision())));
        // etcdctl divides by the size, so it must not be 0. The store has no free pages, so all of it is in use.
        let size = self.store.state.as_view().logical_bytes().0.max(1);
        let (version, is_held) = (self.store.state.as_view().version(), self.is_version_held());
        let encryption = Some(status.encryption).filter(|it| it.state != EncryptionState::Disabled);
        etcd::StatusResponse {
            header: Some(self.store.header(&self.ctx, &self.log)),
            version: crate::contract::VERSION.to_string(),
            db_size: size,
            leader: status.leader.0,
            raft_index: status.commit.0,
            raft_term: status.term.0,
            raft_applied_index: status.applied.0,
            errors,
            db_size_in_use: size,
            is_learner: self.is_learner(),
            storage_version: crate::contract::STORAGE_VERSION.to_string(),
            db_size_quota: self.ctx.config.quota_bytes,
            downgrade_info: Some(Box::new(etcd::DowngradeInfo {
                enabled: is_held,
                target_version: if is_held { format!("detcd cluster version {version}") } else { String::new() },
            })),
            detcd: Some(Box::new(etcd::DetcdStatus {
                version: crate::config::RELEASE.to_string(),
                cluster_version: version,
                supported_version: self.ctx.config.version,
                encryption_state: encryption.map(|it| it.state.name().to_string()).unwrap_or_default(),
                encryption_key: encryption.map(|it| it.key_name()).unwrap_or_default(),
            })),
        }
    }
}

/// Formats an alarm for the `errors` of a Status response, as Go prints etcd's message.
fn alarm_text(alarm: &etcd::AlarmMember) -> String {
    let name = etcd::AlarmType::try_from(alarm.alarm).map_or(alarm.alarm.to_string(), |kind| kind.as_str_name().into());
    format!("memberID:{} alarm:{name}", alarm.member_id)
}
