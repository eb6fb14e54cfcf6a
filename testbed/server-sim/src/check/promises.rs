//! The checkers of runs with an operator. Such runs reuse member IDs and revisions in several clusters, so these judge
//! only what clients saw, and what the operator did.
//!
//! - `promised-data`: a member that is ready, or serves a linearizable read, has all keys that were promised. Only an
//!   undetected rollback excuses a loss, and once the members have met again, they agree on what was lost. A forced or
//!   restored cluster has no lower term than clients have seen of its source.
//! - `split-brain`: two clusters do not both take writes [`SPLIT_TIME_MAX`] after they met, unless the operator forced
//!   or restored one, or founded one beside the other on purpose. No link is ever cut, so they have met once the
//!   younger one serves and the operator has started the members of the older one.
//! - `identity`: see [`super::identity`].
//! - `procedures`: a ready member passes its liveness probe.

// `procedures` requires: 3 /livez; 4 Bootstrap; 4 --force-new-cluster; 7 The data directory is locked
// `procedures` forbids: 4 --force-new-cluster
// `promised-data` requires: 4 Bootstrap; 4 --force-new-cluster
// `split-brain` forbids: 4 Bootstrap

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use detcd_sim::check::{Finding, Source, Violation};
use detcd_sim::finding;
use detcd_sim::history::Nanos;
use detcd_sim::machine::MachineId;

use super::identity::{Identity, Twins};
use crate::event::{ClusterNumber, Origin, Seen};
use crate::host::world::{MS, SECOND};

const SPLIT_TIME_MAX: Nanos = 10 * SECOND;
/// How many liveness probes in a row may fail, because a member may stop between two requests.
const FAILED_PROBES_MAX: u32 = 2;

#[derive(Default)]
#[doc(hidden)]
pub struct Promises {
    clusters: Vec<Cluster>,
    /// When a fault last stopped a member, or a stopped one returned. Clusters need time to meet after that.
    pub disturbed_at: Nanos,
    failed_probes: BTreeMap<MachineId, u32>,
    identity: Identity,
}

#[derive(Clone, Copy)]
struct Write {
    key: u64,
    sent_at: Nanos,
    acknowledged_at: Nanos,
}

#[derive(Default)]
struct Cluster {
    origin: Origin,
    /// The cluster of which it has reused a host.
    beside: Option<ClusterNumber>,
    /// The promised keys, in the order of their acknowledgements.
    keys: Vec<Write>,
    /// The keys that a rollback has lost.
    lost: BTreeSet<u64>,
    /// The time that each undetected rollback has undone, until it is known which keys were lost.
    rollbacks: BTreeMap<MachineId, RangeInclusive<Nanos>>,
    /// From when on ready members must agree on those keys.
    reunited_at: Option<Nanos>,
    /// The highest term in a response of this cluster.
    term: u64,
    /// The same for its source, at the time of the recovery.
    source_term: u64,
    /// When the latest acknowledged write was sent, and to which member.
    last_write: Option<(Nanos, MachineId)>,
}

#[doc(hidden)]
impl Promises {
    /// Notes that a fault has stopped or released a member.
    pub fn note_fault(&mut self, now: Nanos) {
        self.disturbed_at = now;
        if let Some(Twins { cluster, clone, taken_at, .. }) = self.identity.note_fault(now) {
            self.clusters[cluster].rollbacks.insert(clone, taken_at..=Nanos::MAX);
            self.clusters[cluster].reunited_at = None;
        }
    }

    pub fn observe(&mut self, now: Nanos, seen: Seen) -> Result<(), Violation> {
        let violation = |checker| move |finding: Finding| finding.safety(checker, now);
        self.identity.observe(now, &seen).map_err(violation("identity"))?;
        match seen {
            Seen::Founded(origin) => {
                let mut cluster = Cluster { origin, ..Cluster::default() };
                if let Origin::Recovery { from, before } = origin {
                    cluster.keys = self.clusters[from].promised(before).collect();
                    cluster.source_term = self.clusters[from].term;
                }
                self.failed_probes.clear();
                self.clusters.push(cluster);
                Ok(())
            }
            Seen::Returned => {
                self.disturbed_at = now;
                Ok(())
            }
            Seen::Cloned { .. } | Seen::Exited { .. } => Ok(()),
            Seen::HostReused { cluster, former } => {
                self.clusters[cluster].beside = Some(former);
                Ok(())
            }
            Seen::RolledBack { cluster, machine, to } => {
                self.clusters[cluster].rollbacks.insert(machine, to..=now);
                self.clusters[cluster].reunited_at = None;
                Ok(())
            }
            Seen::RollbackDetected { cluster, machine } => {
                self.clusters[cluster].rollbacks.remove(&machine);
                Ok(())
            }
            Seen::Reunited { cluster } => {
                self.clusters[cluster].reunited_at = Some(now);
                Ok(())
            }
            Seen::Wrote { cluster, machine, term, .. } if term < self.clusters[cluster].source_term => {
                let seen = format!("clients have seen term {} before the recovery", self.clusters[cluster].source_term);
                Err(violation("promised-data")(
                    finding!("answers in term {term}").but(Source::History, seen).by(machine),
                ))
            }
            Seen::Wrote { cluster, machine, key, sent_at, term } => {
                let cluster = &mut self.clusters[cluster];
                cluster.keys.push(Write { key, sent_at, acknowledged_at: now });
                cluster.term = cluster.term.max(term);
                cluster.last_write = cluster.last_write.max(Some((sent_at, machine)));
                self.check_writers().map_err(violation("split-brain"))
            }
            Seen::Read { cluster, machine, keys, asked_at, claim } => {
                let lacks = self.clusters[cluster].check_keys(&keys, asked_at);
                lacks
                    .map_err(|what| Finding::from(claim).but(Source::History, what).by(machine))
                    .map_err(violation("promised-data"))
            }
            Seen::Probed { machine, health } => {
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

    fn check_writers(&self) -> Result<(), Finding> {
        let writers = self.clusters.iter().enumerate().filter(|(_, cluster)| cluster.origin == Origin::Flags);
        let writers: Vec<_> = writers
            .filter_map(|(number, it)| Some((number, it.keys.first()?.acknowledged_at, it.last_write?)))
            .collect();
        for (place, (number, serves_since, younger)) in writers.iter().enumerate() {
            let met_at = self.disturbed_at.max(*serves_since);
            let beside = self.clusters[*number].beside;
            for (_, _, older) in writers[..place].iter().filter(|(other, ..)| Some(*other) != beside) {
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
    fn promised(&self, before: Nanos) -> impl Iterator<Item = Write> {
        self.keys.iter().copied().take_while(move |write| write.acknowledged_at < before)
    }

    fn may_be_lost(&self, write: &Write) -> bool {
        self.rollbacks.values().any(|undone| write.acknowledged_at >= *undone.start() && write.sent_at <= *undone.end())
    }

    fn check_keys(&mut self, keys: &BTreeSet<u64>, asked_at: Nanos) -> Result<(), String> {
        let absent = self.promised(asked_at).filter(|write| !keys.contains(&write.key));
        let (excused, missing): (Vec<Write>, Vec<Write>) = absent.partition(|write| self.may_be_lost(write));
        if let Some(Write { key, acknowledged_at, .. }) = missing.first() {
            let count = missing.len();
            let all = self.promised(asked_at).count();
            let ms = asked_at.saturating_sub(*acknowledged_at) / MS;
            return Err(format!(
                "lacks {count} of {all} promised keys, such as {key}, which was acknowledged {ms} ms earlier"
            ));
        }
        if self.reunited_at.is_none_or(|at| asked_at < at) {
            return Ok(());
        }
        // The first such read settles what was lost.
        self.rollbacks.clear();
        self.lost.extend(excused.iter().map(|write| write.key));
        self.keys.retain(|write| !self.lost.contains(&write.key));
        match self.lost.intersection(keys).next() {
            Some(key) => Err(format!("has the key {key}, which another ready member has lost in a rollback")),
            None => Ok(()),
        }
    }
}
