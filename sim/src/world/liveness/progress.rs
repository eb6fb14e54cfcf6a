//! While a core of the cluster holds, something is committed: liveness before all faults have ended.
//!
//! What Raft with pre-vote and check-quorum promises of a network that is cut, but stays as it is (Raft thesis,
//! sections 6.2 and 9.6; Howard and Abraham, "Raft does not guarantee liveness in the face of network faults", 2020):
//! * A quorum of members each of which reaches each other elects a leader, or follows one outside it. Whoever cannot
//!   hear that leader cannot disturb it: members that hear it ignore pre-votes, and nobody raises a term without a
//!   quorum of them. A leader that reaches no quorum steps down.
//! * Without such a quorum nothing is promised in general: the one member that reaches a quorum may lack entries that
//!   others have, and then nobody can be elected ("constrained election" in Ng and others, "Omni-Paxos", EuroSys 2023).
//!   But if every member reaches a quorum, the one with the newest log does, and can be elected: a ring of five.
//!
//! So progress is judged while the members that are up form one of these two, no other fault is at work, and clients
//! reach all of them. Links with one direction count as cut.

use detcd_core::types::LogIndex;

use crate::check::ViolationKind;
use crate::machine::MachineId;
use crate::mark::Mark;
use crate::plan::Plan;
use crate::world::cluster::Cluster;
use crate::world::cluster::host::Host;
use crate::world::faults::nemesis::{Nemesis, Struck};
use crate::world::run::Run;

const MS: u64 = 1_000_000;
/// Below this many operations a second, among them puts, there may be nothing to commit.
const OPS_PER_SECOND_MIN: u64 = 20;

/// What has been committed, and since when something has to be.
#[derive(Debug, Default)]
pub(in crate::world) struct Progress {
    pub newest: LogIndex,
    at: u64,
    /// Since when a core holds, as it is now.
    since: Option<u64>,
    /// Whether links have been cut since then.
    is_partitioned: bool,
}

impl Progress {
    /// Something more was committed.
    pub fn progressed(&mut self, run: &mut Run<'_>, cluster: &Cluster, commit: LogIndex) {
        self.judge(run, cluster);
        self.newest = commit;
        self.at = run.now();
    }

    /// Members, links or faults are not as they were.
    pub fn core_changes(&mut self, run: &mut Run<'_>, cluster: &Cluster, nemesis: &Nemesis) {
        self.judge(run, cluster);
        if let Some(since) = self.since
            && self.is_partitioned
            && run.now() > since + patience_ns(&run.plan)
        {
            run.mark(Mark::WentOnThroughPartition);
        }
        self.since = has_core(run, cluster, nemesis).then_some(run.now());
        self.is_partitioned = nemesis.present().any(|struck| matches!(struck, Struck::Links(_)));
    }

    fn judge(&self, run: &mut Run<'_>, cluster: &Cluster) {
        let Some(since) = self.since else { return };
        let waited_ns = run.now() - since.max(self.at);
        if waited_ns > patience_ns(&run.plan) {
            let core: Vec<String> = cluster.reaching_quorum().iter().map(ToString::to_string).collect();
            let (core, waited_ms) = (core.join(", "), waited_ns / MS);
            let detail = format!("{core} reach enough of each other, and nothing was committed for {waited_ms} ms");
            run.fail(ViolationKind::Liveness, "progress", detail);
        }
    }
}

/// A leader steps down and another one is elected, in several attempts; and clients go elsewhere.
fn patience_ns(plan: &Plan) -> u64 {
    let election_ns = detcd_core::time::nanos(plan.nodes[MachineId::at(0)].election_timeout);
    5_000 * MS + 10 * election_ns + 2 * plan.workload.timeout_ns
}

fn has_core(run: &Run<'_>, cluster: &Cluster, nemesis: &Nemesis) -> bool {
    let workload = &run.plan.workload;
    let has_load = workload.ops_per_second >= OPS_PER_SECOND_MIN && workload.mix.put >= 8;
    has_load
        && run.now() < run.plan.heal_at
        && is_calm(run.now(), cluster, nemesis)
        && (cluster.has_clique() || cluster.is_ring_like())
}

/// Whether nothing is at work but partitions, and members that are down.
fn is_calm(now: u64, cluster: &Cluster, nemesis: &Nemesis) -> bool {
    let harmless = |struck: &Struck| matches!(struck, Struck::Links(_) | Struck::Down(_));
    let is_calm =
        |host: &Host| !host.trouble.is_paused() && !host.process.is_stopping && host.drive.stalls(now).is_none();
    nemesis.present().all(harmless) && cluster.hosts.iter().all(is_calm)
}
