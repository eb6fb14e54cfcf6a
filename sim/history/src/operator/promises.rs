//! The checkers of runs with an operator. Such runs reuse member IDs and revisions in several clusters, so these judge
//! only what clients saw, and what the operator did. A procedure knows to which cluster each member belongs. Steps do
//! not, so the [ledger](super::ledger) reports each disk as a cluster of its own, and says which of them are rivals.
//!
//! - `promised-data`: a member that is ready, or serves a linearizable read, has all keys that were promised. Only an
//!   undetected rollback excuses the loss of a write, and only until a quorum of the disks has that write, and not
//!   while a member runs that has applied it. Once the members have met again, they agree on what was lost. A forced
//!   or restored cluster has no lower term than clients have seen of its source. A member that has exited because its
//!   data must not vote is not heard again.
//! - `split-brain`: two clusters do not both take writes [`MEETING_TIME`] after they met, unless the operator forced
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

use detcd_sim::check::{Finding, ServerExcuse, Source, Violation};
use detcd_sim::finding;
use detcd_sim::history::{MS, Nanos};
use detcd_sim::machine::MachineId;

use super::identity::{Identity, Twins};
use super::seen::{ClusterNumber, MEETING_TIME, Origin, Seen};

const SECOND: Nanos = 1_000 * MS;
/// How many liveness probes in a row may fail, because a member may stop between two requests.
const FAILED_PROBES_MAX: u32 = 2;

/// The state of these checkers.
#[derive(Default)]
pub struct Promises {
    clusters: Vec<Cluster>,
    /// When a fault last stopped a member, or a stopped one returned. Clusters need time to meet after that.
    disturbed_at: Nanos,
    failed_probes: BTreeMap<MachineId, u32>,
    identity: Identity,
    /// The machines whose last process has exited because its data must not vote.
    barred: BTreeSet<MachineId>,
    /// The excuses that were used, once for each use.
    pub excuses: Vec<ServerExcuse>,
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
    /// The older clusters beside which it must not take writes, each with the earliest time at which they have met.
    rivals: BTreeMap<ClusterNumber, Nanos>,
    /// The cluster of which it has reused a host.
    beside: Option<ClusterNumber>,
    /// The promised keys, in the order of their acknowledgements.
    keys: Vec<Write>,
    /// The keys that a rollback has lost.
    lost: BTreeSet<u64>,
    /// The time that each undetected rollback has undone, until it is known which keys were lost.
    rollbacks: BTreeMap<MachineId, RangeInclusive<Nanos>>,
    /// The keys that a quorum of the disks has had since the last rollback or clone.
    on_quorum: BTreeSet<u64>,
    /// The keys that a member has applied which has run undisturbed since the last rollback.
    held: BTreeSet<u64>,
    /// From when on ready members must agree on those keys.
    reunited_at: Option<Nanos>,
    /// The highest term in a response of this cluster.
    term: u64,
    /// The same for its source, at the time of the recovery.
    source_term: u64,
    /// When the latest acknowledged write was sent, and to which member.
    last_write: Option<(Nanos, MachineId)>,
}

impl Promises {
    /// Notes that a fault has stopped or released a member.
    pub fn note_fault(&mut self, now: Nanos) {
        self.disturbed_at = now;
        self.clusters.iter_mut().for_each(|cluster| cluster.held.clear());
        if let Some(Twins { cluster, clone, taken_at, .. }) = self.identity.note_fault(now) {
            self.excuses.push(ServerExcuse::EitherTwin);
            self.clusters[cluster].rollbacks.insert(clone, taken_at..=Nanos::MAX);
            self.clusters[cluster].reunited_at = None;
        }
    }

    /// Returns when a fault has last stopped or released a member.
    pub(super) fn disturbed_at(&self) -> Nanos {
        self.disturbed_at
    }

    /// Judges that a peer has received a frame from the member on `machine`.
    pub fn note_frame(&self, now: Nanos, machine: MachineId) -> Result<(), Violation> {
        if !self.barred.contains(&machine) {
            return Ok(());
        }
        let finding = finding!("is heard by a peer").although(Source::History, "it has exited because of its data");
        Err(finding.by(machine).safety("promised-data", now))
    }

    /// Adds a cluster, and returns its number.
    pub(super) fn found(&mut self, origin: Origin) -> ClusterNumber {
        let mut cluster = Cluster { origin, ..Cluster::default() };
        match origin {
            Origin::Flags => {
                let older = self.clusters.iter().enumerate().filter(|(_, older)| older.origin == Origin::Flags);
                cluster.rivals = older.map(|(number, _)| (number, 0)).collect();
            }
            Origin::Unknown => {}
            Origin::Recovery { from, before } => {
                cluster.keys = self.clusters[from].promised(before).collect();
                cluster.source_term = self.clusters[from].term;
            }
        }
        self.failed_probes.clear();
        self.clusters.push(cluster);
        self.clusters.len() - 1
    }

    /// Returns the keys that a cluster has promised.
    pub(super) fn keys(&self, cluster: ClusterNumber) -> BTreeSet<u64> {
        self.clusters[cluster].keys.iter().map(|write| write.key).collect()
    }

    /// Notes that `cluster` was founded by a member of `rival`, and that they have met at the time `at` or earlier.
    pub(super) fn add_rival(&mut self, cluster: ClusterNumber, rival: ClusterNumber, at: Nanos) {
        self.clusters[cluster].rivals.entry(rival).or_insert(at);
    }

    /// Notes that the operator may have kept any two clusters from meeting.
    pub(super) fn forget_rivals(&mut self) {
        self.clusters.iter_mut().for_each(|cluster| cluster.rivals.clear());
    }

    /// Judges an observation.
    pub fn observe(&mut self, now: Nanos, seen: Seen) -> Result<(), Violation> {
        let violation = |checker| move |finding: Finding| finding.safety(checker, now);
        self.identity.observe(now, &seen).map_err(violation("identity"))?;
        match seen {
            Seen::Founded(origin) => {
                self.found(origin);
                Ok(())
            }
            Seen::Returned if self.are_two_serving(now) => Ok(()),
            Seen::Returned => {
                self.disturbed_at = now;
                Ok(())
            }
            Seen::Exited { .. } => Ok(()),
            Seen::Starting { machine, is_barred } => {
                self.barred.remove(&machine);
                self.barred.extend(is_barred.then_some(machine));
                Ok(())
            }
            Seen::Cloned { cluster, is_original_down, .. } => {
                self.excuses.extend(is_original_down.then_some(ServerExcuse::EitherTwin));
                self.clusters[cluster].on_quorum.clear();
                Ok(())
            }
            Seen::OnQuorum { cluster, keys } => {
                self.clusters[cluster].on_quorum.extend(keys);
                Ok(())
            }
            Seen::Held { cluster, keys } => {
                self.clusters[cluster].held = keys;
                Ok(())
            }
            Seen::HostReused { cluster, former } => {
                self.clusters[cluster].beside = Some(former);
                Ok(())
            }
            Seen::RolledBack { cluster, machine, to } => {
                self.clusters[cluster].rollbacks.insert(machine, to..=now);
                self.clusters[cluster].on_quorum.clear();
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
                self.check_writers(sent_at).map_err(violation("split-brain"))
            }
            Seen::Read { cluster, machine, keys, asked_at, claim } => {
                let cluster = &mut self.clusters[cluster];
                self.excuses.extend(cluster.promised(asked_at).find_map(|write| cluster.excuse_for(&write)));
                let lacks = cluster.check_keys(&keys, asked_at);
                lacks
                    .map_err(|what| Finding::from(claim).but(Source::History, what).by(machine))
                    .map_err(violation("promised-data"))
            }
            Seen::Probed { machine, health } => {
                let failed = self.failed_probes.entry(machine).or_default();
                *failed = if health.is_ok() { 0 } else { *failed + 1 };
                self.excuses.extend((1..=FAILED_PROBES_MAX).contains(failed).then_some(ServerExcuse::FailedProbe));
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

    /// Returns whether two clusters take writes side by side. They then need no further member to meet.
    fn are_two_serving(&self, now: Nanos) -> bool {
        let Some(first) = self.clusters.last().and_then(|newest| newest.keys.first()) else { return false };
        let since = self.disturbed_at.max(first.acknowledged_at).max(now.saturating_sub(SECOND));
        self.clusters.iter().filter(|it| it.last_write.is_some_and(|(sent_at, _)| sent_at > since)).count() > 1
    }

    fn check_writers(&mut self, sent_at: Nanos) -> Result<(), Finding> {
        for cluster in &self.clusters {
            let (Some(first), Some(younger)) = (cluster.keys.first(), cluster.last_write) else { continue };
            let serves_since = first.acknowledged_at;
            for (other, since) in &cluster.rivals {
                let Some(older) = self.clusters[*other].last_write else { continue };
                let met_at = self.disturbed_at.max(serves_since).max(*since);
                let both_wrote_at = older.0.min(younger.0);
                let split_ns = both_wrote_at.saturating_sub(met_at);
                let is_split = both_wrote_at > serves_since.max(sent_at.saturating_sub(SECOND));
                if Some(*other) == cluster.beside {
                    self.excuses.extend(is_split.then_some(ServerExcuse::ReusedHost));
                } else if split_ns <= MEETING_TIME {
                    self.excuses.extend(is_split.then_some(ServerExcuse::NotMetYet));
                } else {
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

    /// Returns why `write` may be lost, if it may.
    fn excuse_for(&self, write: &Write) -> Option<ServerExcuse> {
        let mut rollbacks = self.rollbacks.values();
        let undone =
            rollbacks.find(|undone| write.acknowledged_at >= *undone.start() && write.sent_at <= *undone.end())?;
        match *undone.end() {
            _ if self.on_quorum.contains(&write.key) => None,
            Nanos::MAX => Some(ServerExcuse::Clone),
            _ if self.held.contains(&write.key) => None,
            _ => Some(ServerExcuse::Rollback),
        }
    }

    fn check_keys(&mut self, keys: &BTreeSet<u64>, asked_at: Nanos) -> Result<(), String> {
        let absent = self.promised(asked_at).filter(|write| !keys.contains(&write.key));
        let (excused, missing): (Vec<Write>, Vec<Write>) = absent.partition(|write| self.excuse_for(write).is_some());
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
