//! The checkers of runs with an operator. Such runs reuse member IDs and revisions in several clusters, so these judge
//! only what clients saw, and what the operator did.
//!
//! - `promised-data`: a member that is ready, or serves a linearizable read, has all keys that were promised.
//! - `split-brain`: two clusters do not both take writes [`SPLIT_TIME_MAX`] after they met, unless the operator forced
//!   or restored one. No link is ever cut, so they have met once the younger one serves.
//! - `procedures`: a ready member of the cluster that was last forced or restored passes its liveness probe.

// `procedures` requires: 3 /livez; 4 Bootstrap; 4 --force-new-cluster; 7 The data directory is locked
// `procedures` forbids: 4 --force-new-cluster
// `promised-data` requires: 4 Bootstrap; 4 --force-new-cluster
// `split-brain` forbids: 4 Bootstrap

use std::collections::{BTreeMap, BTreeSet};

use detcd_sim::check::{Finding, Source, Violation};
use detcd_sim::finding;
use detcd_sim::history::Nanos;
use detcd_sim::machine::MachineId;

use crate::event::{ClusterNumber, Origin, Seen};
use crate::host::world::{MS, SECOND};

const SPLIT_TIME_MAX: Nanos = 10 * SECOND;
/// How many liveness probes in a row may fail, because a member may stop between two requests.
const FAILED_PROBES_MAX: u32 = 2;

#[derive(Default)]
pub(super) struct Promises {
    clusters: Vec<Cluster>,
    /// When a fault last stopped a member, or let it start again. Clusters need time to meet after that.
    pub disturbed_at: Nanos,
    failed_probes: BTreeMap<MachineId, u32>,
}

struct Cluster {
    origin: Origin,
    /// Each promised key, with the time of its acknowledgement.
    keys: Vec<(Nanos, u64)>,
    /// When the latest acknowledged write was sent, and to which member.
    last_write: Option<(Nanos, MachineId)>,
}

impl Promises {
    pub fn observe(&mut self, now: Nanos, seen: Seen) -> Result<(), Violation> {
        let violation = |checker| move |finding: Finding| finding.safety(checker, now);
        match seen {
            Seen::Founded(origin) => {
                let keys = match origin {
                    Origin::Flags => Vec::new(),
                    Origin::Recovery { from, before } => self.clusters[from].promised(before).collect(),
                };
                self.failed_probes.clear();
                self.clusters.push(Cluster { origin, keys, last_write: None });
                Ok(())
            }
            Seen::Wrote { cluster, machine, key, sent_at } => {
                let cluster = &mut self.clusters[cluster];
                cluster.keys.push((now, key));
                cluster.last_write = cluster.last_write.max(Some((sent_at, machine)));
                self.check_writers().map_err(violation("split-brain"))
            }
            Seen::Read { cluster, machine, keys, asked_at, claim } => {
                let lacks = self.clusters[cluster].check_keys(&keys, asked_at);
                lacks
                    .map_err(|what| Finding::from(claim).but(Source::History, what).by(machine))
                    .map_err(violation("promised-data"))
            }
            Seen::Probed { cluster, .. } if self.last_recovered() != Some(cluster) => Ok(()),
            Seen::Probed { machine, health, .. } => {
                let failed = self.failed_probes.entry(machine).or_default();
                *failed = if health.is_ok() { 0 } else { *failed + 1 };
                let health = if *failed > FAILED_PROBES_MAX { health } else { Ok(()) };
                let detail = |body| {
                    finding!("is ready")
                        .but(Source::History, format!("fails {failed} liveness probes in a row: {body}"))
                        .by(machine)
                };
                health.map_err(detail).map_err(violation("procedures"))
            }
        }
    }

    fn last_recovered(&self) -> Option<ClusterNumber> {
        self.clusters.iter().rposition(|cluster| cluster.origin != Origin::Flags)
    }

    fn check_writers(&self) -> Result<(), Finding> {
        let writers = self.clusters.iter().filter(|cluster| cluster.origin == Origin::Flags);
        let writers: Vec<_> = writers.filter_map(|it| Some((it.keys.first()?.0, it.last_write?))).collect();
        for (place, (serves_since, younger)) in writers.iter().enumerate() {
            let met_at = self.disturbed_at.max(*serves_since);
            for (_, older) in &writers[..place] {
                let split_ns = older.0.min(younger.0).saturating_sub(met_at);
                if split_ns > SPLIT_TIME_MAX {
                    let (one, other, ms) = (older.1, younger.1, split_ns / MS);
                    return Err(finding!("the clusters of {one} and {other} both take writes {ms} ms after they met")
                        .about(one)
                        .about(other));
                }
            }
        }
        Ok(())
    }
}

impl Cluster {
    fn promised(&self, before: Nanos) -> impl Iterator<Item = (Nanos, u64)> {
        self.keys.iter().copied().take_while(move |(at, _)| *at < before)
    }

    fn check_keys(&self, keys: &BTreeSet<u64>, asked_at: Nanos) -> Result<(), String> {
        let missing: Vec<_> = self.promised(asked_at).filter(|(_, key)| !keys.contains(key)).collect();
        let Some((at, key)) = missing.first() else { return Ok(()) };
        let (count, all, ms) = (missing.len(), self.promised(asked_at).count(), at / MS);
        Err(format!("lacks {count} of {all} promised keys, such as {key}, which was acknowledged at {ms} ms"))
    }
}
