//! The rules of `responses` for `Status` and `MoveLeader` (contract, sections 0 and 1.5).

use detcd_core::api::Status;
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::types::NodeId;
use detcd_core::{NodeConfig, Role, StoreView};

use crate::check::cluster_model::MemberModel;
use crate::check::{Finding, Source};

/// A pending `MoveLeader` call.
#[derive(Debug)]
pub(super) struct Transfer {
    target: NodeId,
    /// Whether the member has been the leader since the call arrived, with the target as a voter.
    was_valid: bool,
}

impl Transfer {
    pub fn to(target: NodeId) -> Transfer {
        Transfer { target, was_valid: false }
    }

    pub fn record_step(&mut self, member: &MemberModel) {
        let has_voter = member.confs_of_step().iter().any(|conf| conf.voters.contains(&self.target));
        self.was_valid |= has_voter && roles(member).contains(&Role::Leader);
    }

    /// Checks the response, which the member's last step has sent.
    pub fn check(&self, member: &MemberModel, error: Option<Status>) -> Result<(), Finding> {
        let (target, leader) = (self.target.0, member.status.leader.0);
        match error {
            None if !self.was_valid => Err(finding!("acknowledges a leadership transfer to m{target}")
                .but(Source::State, "was no leader with that voter")),
            None if ![leader, member.status_before.leader.0].contains(&target) => {
                let leader = if leader == 0 { "unknown".into() } else { format!("m{leader}") };
                Err(finding!("acknowledges a leadership transfer to m{target}")
                    .but(Source::State, format!("the leader is {leader}")))
            }
            Some(Status::NotLeader) if roles(member) == [Role::Leader; 2] => {
                Err(finding!("is the leader").but(Source::State, "refuses a leadership transfer with \"not leader\""))
            }
            Some(Status::BadLeaderTransferee)
                if member.confs_of_step().iter().all(|conf| conf.voters.contains(&self.target)) =>
            {
                Err(finding!("refuses a leadership transfer to m{target}, which is a voter"))
            }
            _ => Ok(()),
        }
    }
}

fn roles(member: &MemberModel) -> [Role; 2] {
    [member.status_before.role, member.status.role]
}

/// Checks a response of the member's last step. `view` is the store after that step.
pub(super) fn check_status(
    member: &MemberModel,
    config: &NodeConfig,
    view: &StoreView,
    response: &pb::StatusResponse,
) -> Result<(), Finding> {
    let (before, after) = (&member.status_before, &member.status);
    let reports = |status: Status| response.errors.iter().any(|error| error == status.message());
    let alarms = response.errors.iter().filter(|error| error.starts_with("memberID:")).cloned();
    let alarm_text = |it: pb::AlarmMember| format!("memberID:{} alarm:{}", it.member_id, it.alarm().as_str_name());
    // The step may have applied entries after it answered.
    let is_older = response.raft_applied_index != view.applied().0;
    let fields = [
        ("version", (&*response.version, &*response.storage_version) == ("3.7.4", "3.7.0")),
        ("leader", [before.leader.0, after.leader.0].contains(&response.leader)),
        ("term", (before.term.0..=after.term.0).contains(&response.raft_term)),
        ("commit index", (before.commit.0..=after.commit.0).contains(&response.raft_index)),
        ("applied index", (before.applied.0..=after.applied.0).contains(&response.raft_applied_index)),
        ("quota", response.db_size_quota == config.quota_bytes),
        ("size", is_older || [response.db_size, response.db_size_in_use] == [view.logical_bytes().0.max(1); 2]),
        ("learner flag", is_older || member.is_learner().is_none_or(|it| it == response.is_learner)),
        ("report of alarms", is_older || alarms.eq(view.alarms().into_iter().map(alarm_text))),
        ("report of a missing leader", reports(Status::NoLeader) == (response.leader == 0)),
        ("report of a full disk", [before.is_disk_full, after.is_disk_full].contains(&reports(Status::DiskFull))),
        ("report of being stranded", [before.is_stranded, after.is_stranded].contains(&reports(Status::Stranded))),
    ];
    match fields.iter().find(|(_, is_right)| !is_right) {
        Some((field, _)) => Err(finding!("answers Status with a wrong {field}: {}", crate::terse::terse(response))),
        None => Ok(()),
    }
}
