//! The `convergence` checker: after all faults have ended, the connected majority must converge, and every client
//! operation must complete.
//!
//! The cluster has converged when all of this holds for the connected members that do not refuse to start:
//! * All serve, follow one leader, and have applied its log.
//! * No fault has left a trace: a stale member list entry, a NOMEMORY alarm, files under an old key, a spare segment,
//!   a damaged value file.
//! * The cluster has the version that its members support and an incarnation ID, and each member a directory ID.
//! * A probe has succeeded at each voter, and no client waits for anything.
//! * The archive has caught up, if the run has one and the cluster has an incarnation ID.
//!
//! A run ends once that has held for a while. If it does not hold at the deadline, the run fails, unless corrupt disks
//! have cost the quorum.

// `convergence` requires: 1 Readiness; 1 Duration of a write or a linearizable read; 1.4 MemberList
// `convergence` requires: 1.4 One change at a time; 1.5 NOMEMORY; 1.5 Full disk; 1.5 Downgrade; 1.7 Lock; 1.7 Campaign
// `convergence` requires: 2 Unavailable; 7 Encryption at rest; 7 Corruption is never ignored
// `convergence` requires: 7 An archive restores every revision

use std::collections::VecDeque;

use detcd_core::encryption::EncryptionState;
use detcd_core::proto::etcdserverpb::{self as pb, AlarmType};
use detcd_core::state_machine::{parse_value_file_name, value_file_name};
use detcd_core::types::{LogIndex, NodeId, Term};
use detcd_core::wal::WAL_DIR;
use detcd_core::{NodeStatus, Phase, Role};

use super::{CheckConfig, Checker, Excuse, Excuses, Finding, Interest, Topic, Violation};
use crate::describe;
use crate::history::{MS, Nanos, OpId};
use crate::machine::MachineId;
use crate::observe::{HostState, KernelEvent, Observation, Observed, Pending, Survey};

const NAME: &str = "convergence";

/// The cluster must stay converged for this long, so that the messages in flight arrive.
const SETTLED_NS: u64 = 3_000 * MS;
/// An entry that a leader proposes by itself must be applied everywhere within this time.
const ARRIVES_WITHIN_NS: u64 = 2_000 * MS;

/// At this rate and with this many value files, the scrub must find damage before the deadline.
const FAST_SCRUB_BYTES_PER_S: u64 = 64 << 10;
const SCRUBBED_FILES_MAX: u64 = 100;

/// Why a run may end without a violation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// The cluster has converged.
    Converged,
    /// So many members are [lost](HostState::is_lost) that no correct system could converge.
    QuorumLost,
}

/// Checks the surveys of the cluster.
#[derive(Debug)]
pub(super) struct Convergence {
    config: CheckConfig,
    /// Since when the cluster has been converged.
    settled_since: Option<Nanos>,
    /// The times of the recent surveys, each with the term and the last index of the newest leader.
    heads: VecDeque<(Nanos, Term, LogIndex)>,
    ending: Option<Ending>,
    excuses: Excuses,
}

impl Convergence {
    pub fn new(config: &CheckConfig) -> Convergence {
        Convergence {
            config: config.clone(),
            settled_since: None,
            heads: VecDeque::new(),
            ending: None,
            excuses: Excuses::default(),
        }
    }

    fn surveyed(&mut self, now: Nanos, survey: &Survey<'_>) -> Result<(), Finding> {
        // The last step may have ended the faults earlier than planned.
        self.config.simulation.heal_at = self.config.simulation.heal_at.min(now);
        self.record_head(now, survey);
        let Err(why) = self.check_converged(now, survey) else {
            if now >= *self.settled_since.get_or_insert(now) + SETTLED_NS {
                let lacking = survey.listed.iter().filter(|machine| had_no_space_for_id(&survey.hosts[**machine]));
                self.excuses.add(Excuse::DirectoryIdOnFullDisk, lacking.count() as u64);
                self.excuses.count_if(archive_waits_for_id(survey), Excuse::ArchiveWithoutIncarnationId);
                let rot = survey.listed.iter().flat_map(|machine| rot_in_used_files(&survey.hosts[*machine]));
                self.excuses.add(Excuse::RepairedBeforeRestart, rot.filter(|rot| rot.is_excused).count() as u64);
                self.ending = Some(Ending::Converged);
            }
            return Ok(());
        };
        self.settled_since = None;
        let (heal_at, within) = (self.config.simulation.heal_at, self.config.simulation.converge_within);
        if now < heal_at + within {
            return Ok(());
        }
        if !survey.can_elect || self.has_lost_applied_quorums(survey) {
            let abstains = |late: MachineId| survey.hosts[late].status.version == 0;
            self.excuses.count_if(self.config.simulation.late_starter.is_some_and(abstains), Excuse::LateStarter);
            self.ending = Some(Ending::QuorumLost);
            return Ok(());
        }
        Err(finding!("{} ms after all faults: ", within / MS).then(why))
    }

    fn record_head(&mut self, now: Nanos, survey: &Survey<'_>) {
        if let Some(HostState { status, .. }) = newest_leader(survey.hosts.iter()) {
            self.heads.push_back((now, status.term, status.last));
        }
        while self.heads.pop_front_if(|(at, ..)| *at + 2 * ARRIVES_WITHIN_NS < now).is_some() {}
    }

    /// Returns the last index that this leader had [`ARRIVES_WITHIN_NS`] ago, or `None` if it did not lead then.
    fn had(&self, head: &NodeStatus, now: Nanos) -> Option<LogIndex> {
        let before = self.heads.iter().rfind(|(at, ..)| at + ARRIVES_WITHIN_NS <= now);
        before.filter(|(_, term, _)| *term == head.term).map(|(.., last)| *last)
    }

    /// Fails with the first condition of convergence that does not hold.
    fn check_converged(&self, now: Nanos, survey: &Survey<'_>) -> Result<(), Finding> {
        let listed = survey.listed.iter().map(|machine| &survey.hosts[*machine]);
        let mut hosts = listed.filter(|host| host.is_connected && !host.refuses());
        if let Some(host) = hosts.clone().find(|host| host.status.phase != Phase::Serving) {
            return Err(finding!("{} is {}", host.machine, describe::phase(host.status.phase)).about(host.machine));
        }
        let leader = newest_leader(hosts.clone()).ok_or_else(|| finding!("nobody leads").about(Topic::Leadership))?;
        let had = if checkpoints_leases(leader) { self.had(leader.status, now) } else { Some(leader.status.last) };
        hosts.try_for_each(|host| {
            let machine = host.machine;
            if !follows(host.status, leader.status, had) {
                let [its, theirs] = [host, leader].map(|host| describe::status(host.status, &self.config.members));
                let leader = leader.machine;
                return Err(finding!(
                    "{machine} differs from the leader {leader}: it is {its}, and {leader} is {theirs}"
                )
                .about(machine));
            }
            let flaw = lasting_damage(host).or_else(|| self.missing_identity(survey, host).map(String::from));
            flaw.map_or(Ok(()), |flaw| Err(Finding::from(flaw).by(machine)))
        })?;
        // `missing_identity` has checked that the cluster may lack the ID.
        if archive_waits_for_id(survey) {
            return Ok(());
        }
        survey.pending.map_or(Ok(()), |pending| Err(describe_pending(pending)))
    }

    /// Describes what is missing of the cluster version and the IDs on a member that has caught up, if anything.
    fn missing_identity(&self, survey: &Survey<'_>, host: &HostState<'_>) -> Option<&'static str> {
        let view = host.view.as_ref()?;
        let listed = || survey.listed.iter().map(|machine| &survey.hosts[*machine]);
        let is_present = |host: &HostState<'_>| host.is_connected && host.view.is_some();
        let is_complete = listed().all(is_present);
        // A new cluster does not wait for members that have never served.
        let waits_for =
            |member: &pb::Member| !member.client_ur_ls.is_empty() && !is_present(self.host_of(survey, member));
        let expected = match listed().map(|member| member.config.version).min() {
            _ if self.config.simulation.holds_version || view.members().any(waits_for) => 1,
            Some(lowest) if is_complete => lowest,
            _ => 2,
        };
        if view.version() < expected {
            return Some("has a lower cluster version than the members support");
        } else if view.version() == 1 {
            return None;
        } else if (is_complete || view.binds()) && view.founding() == 0 {
            return Some("has no cluster incarnation ID");
        }
        if had_no_space_for_id(host) {
            return None;
        }
        let file = format!("{WAL_DIR}/{:016x}.directory", view.directory_of(host.config.node_id));
        let is_only_file = host.drive.disk.files().filter(|name| name.ends_with(".directory")).eq([file.as_str()]);
        (!is_only_file).then_some("has not published the one ID of its data directory")
    }

    /// Returns whether each intact running member has applied a configuration whose quorum needs a member that refuses
    /// to start, is in repair or lacks its bound directory. That happens if only a lost disk knew that the last
    /// membership change was committed. A member that this change removed may have exited meanwhile.
    fn has_lost_applied_quorums(&self, survey: &Survey<'_>) -> bool {
        let is_damaged = |host: &HostState<'_>| host.has_started && host.is_lost();
        let views = survey.hosts.iter().filter(|host| !is_damaged(host)).flat_map(|host| &host.view);
        // A joiner without data has no configuration, and does not campaign.
        let mut views = views.filter(|view| view.applied() > LogIndex(0)).peekable();
        views.peek().is_some()
            && views.all(|view| {
                let voters = view.conf_state().voters;
                let is_lost = |voter: &&pb::Member| {
                    let host = self.host_of(survey, voter);
                    // A member that binds directories ignores a candidate from before the incarnation ID.
                    let has_id = host.view.as_ref().is_some_and(|it| it.binds() && it.founding() != 0);
                    let ignores = view.founding() == 0 && has_id;
                    is_damaged(host)
                        || ignores
                        || view.binds() && view.directory_of(NodeId(voter.id)) != host.drive.disk.directory_id()
                };
                let has_left = |voter: &&pb::Member| {
                    let host = self.host_of(survey, voter);
                    host.view.is_none() && !survey.listed.contains(&host.machine) && !is_lost(voter)
                };
                let members = || view.members().filter(|it| voters.contains(&NodeId(it.id)));
                let (lost, left) = (members().filter(is_lost).count(), members().filter(has_left).count());
                // Exits alone must never cost the quorum.
                2 * (lost + if 2 * left < voters.len() { left } else { 0 }) >= voters.len().max(1)
            })
    }

    fn host_of<'a>(&self, survey: &'a Survey<'a>, member: &pb::Member) -> &'a HostState<'a> {
        &survey.hosts[self.config.members.machine_of(NodeId(member.id)).expect("each member has a machine")]
    }
}

/// Returns whether a member does without an ID file, as it may if its own disk had no space for that.
fn had_no_space_for_id(host: &HostState<'_>) -> bool {
    host.drive.met.refusals > 0 && host.drive.disk.directory_id() == 0
}

/// Returns whether only the archive is pending, and no member has the cluster incarnation ID that names its directory.
fn archive_waits_for_id(survey: &Survey<'_>) -> bool {
    let mut views = survey.hosts.iter().flat_map(|host| &host.view);
    matches!(survey.pending, Some(Pending::Archive(_))) && views.all(|view| view.founding() == 0)
}

fn newest_leader<'a>(hosts: impl Iterator<Item = &'a HostState<'a>>) -> Option<&'a HostState<'a>> {
    hosts.filter(|host| host.status.role == Role::Leader).max_by_key(|host| host.status.term)
}

/// Returns whether a leader keeps writing without requests, because it checkpoints the remaining TTLs of leases
/// (contract, section 1.3).
fn checkpoints_leases(leader: &HostState<'_>) -> bool {
    leader.config.lease_checkpoint_interval.as_nanos() <= u128::from(SETTLED_NS)
        && leader.view.as_ref().is_some_and(|view| view.leases().next().is_some())
}

/// Returns whether a member follows the leader whose status is `head`, and has applied its log up to `had`. If that is
/// the leader's last index, the logs must be equal.
fn follows(status: &NodeStatus, head: &NodeStatus, had: Option<LogIndex>) -> bool {
    let Some(had) = had else { return false };
    let has_same_leader = (status.term, status.leader) == (head.term, head.leader);
    let has_applied = status.applied >= had && status.applied <= head.last;
    let is_equal = status.applied != head.applied || status.state == head.state;
    let is_complete = had < head.last || (status.applied, status.commit, status.last) == (had, had, had);
    has_same_leader && has_applied && is_equal && is_complete
}

/// A flipped bit in a value file.
struct Rot {
    file: u64,
    is_excused: bool,
}

/// Returns the flipped bits in the files that a member uses. Those in values that it has compacted do not matter.
fn rot_in_used_files(host: &HostState<'_>) -> Vec<Rot> {
    let Some(view) = &host.view else { return Vec::new() };
    let disk = &host.drive.disk;
    let mut found = Vec::new();
    for name in disk.rotten_value_files() {
        let Some(file) = parse_value_file_name(name) else { continue };
        if view.value_files().all(|(number, _)| number != file) {
            continue;
        }
        for value in disk.rotten_values_in(name) {
            if let Some(is_repaired) = value.is_repaired_in(view) {
                found.push(Rot { file, is_excused: is_repaired && value.was_repaired_at_stop });
            }
        }
    }
    found
}

/// Describes what a fault has left wrong with a member that has caught up, if anything.
fn lasting_damage(host: &HostState<'_>) -> Option<String> {
    let (view, config) = (host.view.as_ref()?, host.config);
    let listed = view.members().find(|member| member.id == config.node_id.0)?;
    let own = config.members.iter().find(|member| member.id == config.node_id)?;
    if listed.name != own.name || listed.client_ur_ls != config.client_urls {
        let [is, own] = [(&listed.name, &listed.client_ur_ls), (&own.name, &config.client_urls)]
            .map(|(name, urls)| format!("\"{name}\" at \"{}\"", urls.join(",")));
        return Some(format!("is in the member list as {is} instead of {own}"));
    }
    if view.alarms().iter().any(|alarm| alarm.alarm == i32::from(AlarmType::Nomemory)) {
        return Some("has a NOMEMORY alarm, although no member is low on memory".into());
    }
    let encryption = host.status.encryption;
    if encryption.state == EncryptionState::Rewriting
        || host.keys.is_some_and(|keys| keys.active_id() != encryption.key)
    {
        return Some("has not rewritten its files for its encryption key".into());
    }
    // A slow scrub may not have got there.
    if config.value_scrub_bytes_per_s >= FAST_SCRUB_BYTES_PER_S
        && let Some(Rot { file: number, .. }) = rot_in_used_files(host).into_iter().find(|rot| !rot.is_excused)
        && view.values_on_disk().files <= SCRUBBED_FILES_MAX
    {
        return Some(format!("still uses the damaged file {}", value_file_name(number)));
    }
    let is_preallocated = |file: &&str| file.starts_with(WAL_DIR) && file.ends_with(".tmp");
    let preallocated = host.drive.disk.files().filter(is_preallocated).count();
    (preallocated > 1).then(|| "keeps a WAL segment that it will never use".into())
}

fn describe_pending(pending: Pending) -> Finding {
    match pending {
        Pending::WriteProbe(machine) => finding!("nobody can write at {machine}").about(machine),
        Pending::ReadProbe(machine) => finding!("nobody can read at {machine}").about(machine),
        Pending::ClusterProbe(machine) => finding!("nobody can change the cluster at {machine}").about(machine),
        Pending::Operation(client, op) => {
            let op = op.unwrap_or(OpId(0));
            finding!("client {client} still waits for operation {}", op.0).about(op)
        }
        Pending::LockSession(worker) => finding!("lock worker {worker} has not ended its session"),
        Pending::LockCall(machine) => finding!("has not ended all conversations about locks").by(machine),
        Pending::Archive(machine) => finding!("the archive has not caught up, according to {machine}").about(machine),
        Pending::Watch(op) => finding!("nobody confirmed the watch of operation {op}").about(OpId(op)),
    }
}

impl Checker for Convergence {
    fn name(&self) -> &'static str {
        NAME
    }

    fn interest(&self) -> Interest {
        Interest::KERNEL
    }

    fn ending(&self) -> Option<Ending> {
        self.ending
    }

    fn excuses(&self) -> Option<&Excuses> {
        Some(&self.excuses)
    }

    fn observe(&mut self, seen: &Observed<'_>) -> Result<(), Violation> {
        let Observation::Kernel(KernelEvent::Surveyed(survey)) = seen.what else { return Ok(()) };
        self.surveyed(seen.at, survey).map_err(|finding| finding.liveness(NAME, seen.at))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::observations::Host;
    use crate::machine::{M1, PerMachine};
    use detcd_core::digest::Digest;

    fn status(applied: u64, last: u64, state: u128) -> NodeStatus {
        NodeStatus {
            term: Term(3),
            leader: NodeId(1),
            commit: LogIndex(applied),
            applied: LogIndex(applied),
            last: LogIndex(last),
            state: Digest(state),
            ..NodeStatus::of_phase(Phase::Serving)
        }
    }

    #[test]
    fn a_run_ends_after_it_has_converged_and_fails_at_the_deadline_unless_the_quorum_is_lost() {
        let result = |role, can_elect| {
            let (mut config, mut host) = (CheckConfig::new(1), Host::new(M1));
            config.simulation.converge_within = SETTLED_NS;
            host.status = NodeStatus { role, ..status(5, 5, 7) };
            let survey =
                Survey { hosts: PerMachine::new(1, |_| host.state()), listed: vec![M1], can_elect, pending: None };
            let mut checker = Convergence::new(&config);
            assert_eq!((checker.surveyed(0, &survey), checker.ending), (Ok(()), None));
            checker.surveyed(SETTLED_NS, &survey).map(|()| checker.ending)
        };
        assert_eq!(result(Role::Leader, true), Ok(Some(Ending::Converged)));
        assert_eq!(
            result(Role::Follower, true),
            Err(finding!("3000 ms after all faults: nobody leads").about(Topic::Leadership))
        );
        assert_eq!(result(Role::Follower, false), Ok(Some(Ending::QuorumLost)));
    }

    #[test]
    fn without_writes_a_member_must_have_the_leaders_whole_log() {
        let head = status(10, 10, 7);
        assert!(follows(&status(10, 10, 7), &head, Some(LogIndex(10))));
        assert!(!follows(&status(9, 10, 7), &head, Some(LogIndex(10))), "it lags");
        assert!(!follows(&status(10, 11, 7), &head, Some(LogIndex(10))), "it has something else");
        assert!(!follows(&status(10, 10, 8), &head, Some(LogIndex(10))), "it differs");
        assert!(!follows(&NodeStatus { term: Term(2), ..head }, &head, Some(LogIndex(10))), "of another term");
        let lags = status(9, 10, 7);
        assert!(!follows(&lags, &lags, Some(LogIndex(10))), "a leader has to have applied it, too");
    }

    /// A leader checkpoints the remaining TTLs for as long as leases exist.
    #[test]
    fn while_a_leader_keeps_writing_a_member_must_have_its_earlier_entries() {
        let head = status(11, 12, 7);
        for behind in [status(10, 10, 1), status(10, 12, 1), status(11, 12, 7), status(12, 12, 9)] {
            assert!(follows(&behind, &head, Some(LogIndex(10))), "{behind:?}");
        }
        assert!(!follows(&status(9, 12, 1), &head, Some(LogIndex(10))), "it had that before");
        assert!(!follows(&status(11, 12, 8), &head, Some(LogIndex(10))), "it differs");
        assert!(!follows(&status(13, 13, 8), &head, Some(LogIndex(10))), "nobody wrote that");
        assert!(!follows(&head, &head, None), "the leader is new");
    }

    #[test]
    fn what_a_leader_had_is_known_only_if_it_led() {
        let mut convergence = Convergence::new(&CheckConfig::new(1));
        convergence.heads.extend([(0, Term(2), LogIndex(5)), (100 * MS, Term(3), LogIndex(6))]);
        convergence.heads.push_back((3_000 * MS, Term(3), LogIndex(9)));
        let head = status(9, 9, 1);
        assert_eq!(convergence.had(&head, 1_000 * MS), None, "too early");
        assert_eq!(convergence.had(&head, 2_050 * MS), None, "another led");
        assert_eq!(convergence.had(&head, 3_000 * MS), Some(LogIndex(6)));
    }
}
