//! Follows the hosts through an operator's steps, by what the operator did and the writer saw.
//!
//! It reports each disk to [`Promises`] as a cluster of its own. An image and a backup carry their keys with them. A
//! sole founder is a rival of its former cluster. Two rules need to know more about the hosts:
//!
//! - `split-brain`: empty members found no cluster beside a running member with data that their flags list, or that
//!   lists them. Nor does a sole one, beside a cluster that lists it and takes writes, unless that may still be
//!   connected to its killed host, or has another cluster ID and may have lost its leader since. A cluster takes no
//!   write once it has met an initial member that holds earlier writes under its cluster ID.
//! - `procedures`: somebody serves in the end, if a quorum has kept its disks, or if all members were emptied and
//!   agree on a new cluster. A sole founder is no such quorum once the cluster that it belongs to has served beside it.
//!   Nor does an old copy of a removed member count, beside a member that may know of the removal.

use std::collections::{BTreeMap, BTreeSet};

use detcd_sim::check::{ServerExcuse, Source, Violation};
use detcd_sim::finding;
use detcd_sim::history::{MS, Nanos};
use detcd_sim::machine::{MachineId, PerMachine};
use detcd_sim::steps::Setting;

use super::promises::Promises;
use super::seen::{ClusterNumber, MEETING_TIME, Origin, Seen};

/// The flags of a host that a step can change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HostFlags {
    /// `--initial-cluster`, in order.
    pub listed: Vec<MachineId>,
    /// Whether `--initial-cluster-state` is `existing`.
    pub joins: bool,
    /// The number of `--initial-cluster-token`.
    pub token: u64,
    /// `--auto-replace`.
    pub replaces_itself: bool,
    /// `--force-new-cluster`.
    pub forces: bool,
}

/// What the members serve after the steps.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// The hosts that take writes.
    pub serving: Vec<MachineId>,
    /// How many keys some disk has shown, and the best of these hosts lacks.
    pub missing: Option<usize>,
}

/// Peers dial a host again within this time after its connections have vanished.
const REDIAL_WITHIN: Nanos = 7_000 * MS;

/// One start of a host's service.
type Start = (MachineId, u64);

#[derive(Default)]
struct Disk {
    /// Its number among the clusters of [`Promises`].
    number: ClusterNumber,
    /// The keys in its last response.
    keys: BTreeSet<u64>,
    /// The cluster ID in that response. A copy begins with the ID of its original.
    cluster: u64,
    /// The members that it has listed on this host, if they cannot have changed since.
    members: Vec<MachineId>,
    /// Whether it came from an image or a backup, was forced, or may have joined a cluster.
    may_have_data: bool,
    /// The services that must keep it from founding a cluster while they run. `None` until its first start.
    guards: Option<Vec<Start>>,
    /// Whether it founded a cluster alone, and ran while another one that lists it took a write. It may then exit.
    is_displaced: bool,
    /// Whether it came from an image or a backup after a member of this host was removed. It may have that one's ID.
    may_be_removed: bool,
    /// Whether a backup was restored on another host since it last took a write. That cluster has not seen this member.
    predates_restore: bool,
    /// If the operator has wiped a member's disk on this host, the last key that it showed.
    last_key_before: Option<u64>,
}

#[derive(Default)]
struct Host {
    /// The flags of its next start, and those of the last one.
    flags: HostFlags,
    started_with: HostFlags,
    disk: Disk,
    starts: u64,
    is_started: bool,
    was_removed: bool,
    /// Whether it has lost a disk with data since the first write of the current cluster.
    has_lost_data: bool,
    started_at: Nanos,
    stopped_at: Nanos,
    /// Until when its peers may not have noticed that it was killed.
    unnoticed_until: Nanos,
    /// When the last acknowledged write since its start was sent.
    served_at: Option<Nanos>,
}

pub(super) struct Ledger {
    hosts: PerMachine<Host>,
    /// Each key that was seen, and when the first write was sent that showed it.
    seen: BTreeSet<u64>,
    first_seen: Vec<(Nanos, u64)>,
    members_changed_at: Nanos,
    /// The last cluster ID of each disk, past ones included.
    cluster_ids: BTreeMap<ClusterNumber, u64>,
    /// Whether any disk has come from an image or a backup.
    has_copies: bool,
    pub promises: Promises,
}

impl Ledger {
    pub fn new(count: usize) -> Ledger {
        let flags = HostFlags { listed: MachineId::first(count).collect(), token: 1, ..HostFlags::default() };
        let mut promises = Promises::default();
        let host = |_| {
            let disk = Disk { number: promises.found(Origin::Unknown), ..Disk::default() };
            Host { flags: flags.clone(), disk, ..Host::default() }
        };
        let hosts = MachineId::first(count).map(host).collect();
        Ledger {
            hosts,
            seen: BTreeSet::new(),
            first_seen: Vec::new(),
            members_changed_at: 0,
            cluster_ids: BTreeMap::new(),
            has_copies: false,
            promises,
        }
    }

    pub fn excuse(&mut self, excuse: ServerExcuse) {
        self.promises.excuses.push(excuse);
    }

    /// Returns the origin of a copy of a host's disk that is taken `now`.
    pub fn copy_of(&self, host: MachineId, now: Nanos) -> Origin {
        Origin::Recovery { from: self.hosts[host].disk.number, before: now + 1 }
    }

    pub fn flags(&self, host: MachineId) -> HostFlags {
        self.hosts[host].flags.clone()
    }

    pub fn keys(&self, host: MachineId) -> BTreeSet<u64> {
        self.hosts[host].disk.keys.clone()
    }

    /// Returns the number of a service's current start, unless it is stopped.
    pub fn start_of(&self, host: MachineId) -> Option<u64> {
        self.hosts[host].is_started.then_some(self.hosts[host].starts)
    }

    /// Returns whether a started host has taken a write that was sent at `since` or later.
    pub fn serves(&self, host: MachineId, since: Nanos) -> bool {
        self.hosts[host].served_at >= Some(since)
    }

    pub fn configure(&mut self, host: MachineId, settings: &[Setting]) {
        let all = self.hosts.machines();
        let flags = &mut self.hosts[host].flags;
        for setting in settings {
            match setting {
                Setting::Joins(joins) => flags.joins = *joins,
                Setting::List(hosts) => {
                    flags.listed = all.clone().filter(|it| *it == host || hosts.contains(it)).collect()
                }
                Setting::Token(token) => flags.token = *token,
                Setting::AutoReplace => flags.replaces_itself = true,
            }
        }
    }

    /// Returns whether the service was started.
    pub fn stopping(&mut self, host: MachineId) -> bool {
        self.hosts[host].served_at = None;
        self.promises.forget_rivals();
        std::mem::take(&mut self.hosts[host].is_started)
    }

    pub fn stopped(&mut self, host: MachineId, now: Nanos, is_graceful: bool) {
        self.hosts[host].stopped_at = now;
        self.hosts[host].unnoticed_until = if is_graceful { 0 } else { now + REDIAL_WITHIN };
    }

    pub fn started(&mut self, host: MachineId, now: Nanos, forces: bool) {
        if forces {
            self.members_changed(now);
        }
        let Host { flags, stopped_at, unnoticed_until, .. } = &self.hosts[host];
        let guards = |(name, other): &(MachineId, &Host)| match flags.listed[..] {
            [_] if now < *unnoticed_until => false,
            [_] => {
                let is_live = |it: &MachineId| *it == host || self.serves(*it, *stopped_at);
                other.disk.members.contains(&host) && other.disk.members.iter().all(is_live) && self.serves(*name, 0)
            }
            _ => {
                let is_shared = |it: &&MachineId| other.disk.members.contains(it);
                let is_same_cluster = 2 * flags.listed.iter().filter(is_shared).count() > flags.listed.len();
                let dials = now >= *unnoticed_until && other.disk.members.contains(&host) && is_same_cluster;
                (dials || flags.listed.contains(name)) && self.serves(*name, 0)
            }
        };
        let guards = Vec::from_iter(self.hosts.by_machine().filter(guards).map(|(name, other)| (name, other.starts)));
        // A cluster that has not been seen with this member may take it as one that is late or added.
        let is_awaited =
            self.hosts.iter().any(|it| it.is_started && it.disk.may_have_data && it.disk.members.is_empty());
        let is_late = !self.hosts[host].has_lost_data && self.hosts.iter().any(|it| it.served_at.is_some());
        let own = &mut self.hosts[host];
        own.disk.may_have_data |= forces || own.flags.replaces_itself || is_awaited || is_late;
        own.disk.is_displaced &= !forces;
        own.disk.guards.get_or_insert(guards.clone()).retain(|guard| !forces && guards.contains(guard));
        own.started_with = own.flags.clone();
        own.starts += 1;
        own.started_at = now;
        own.is_started = true;
    }

    /// Gives a host an empty disk, or a copy.
    pub fn replace_disk(&mut self, host: MachineId, origin: Origin) {
        let number = self.promises.found(origin);
        // Older or restored data may never have known the wiped disks.
        if origin != Origin::Unknown {
            self.has_copies = true;
            self.promises.forget_rivals();
            self.hosts.iter_mut().for_each(|it| it.disk.last_key_before = None);
        }
        let own = &mut self.hosts[host];
        let last_key = if own.disk.members.len() > 1 { own.disk.keys.last().copied() } else { None };
        own.has_lost_data |= own.disk.may_have_data && !own.disk.predates_restore;
        own.disk = match origin {
            Origin::Recovery { from, .. } => Disk {
                number,
                cluster: self.cluster_ids.get(&from).copied().unwrap_or_default(),
                keys: self.promises.keys(number),
                may_have_data: true,
                may_be_removed: own.was_removed,
                guards: Some(Vec::new()),
                ..Disk::default()
            },
            _ => Disk { number, last_key_before: last_key.or(own.disk.last_key_before), ..Disk::default() },
        };
        self.cluster_ids.insert(number, own.disk.cluster);
    }

    /// Notes that a host's disk has come from a backup. The restored cluster takes each empty member for a late one.
    pub fn restored(&mut self, host: MachineId) {
        for other in self.hosts.machines().filter(|other| *other != host) {
            self.hosts[other].disk.predates_restore = true;
            self.hosts[other].has_lost_data = false;
        }
    }

    pub fn removed(&mut self, host: MachineId) {
        self.hosts[host].was_removed = true;
    }

    pub fn members_changed(&mut self, now: Nanos) {
        self.members_changed_at = now;
        self.promises.forget_rivals();
        for host in self.hosts.iter_mut() {
            host.disk.members.clear();
            host.disk.last_key_before = None;
            host.disk.may_have_data = true;
        }
    }

    /// Notes the members that a host has listed after a write that was sent at `sent_at`.
    pub fn listed(&mut self, host: MachineId, start: u64, sent_at: Nanos, members: Vec<MachineId>) {
        if self.start_of(host) == Some(start) && sent_at > self.members_changed_at {
            self.hosts[host].disk.members = members;
        }
    }

    /// Notes the cluster ID with which a write was acknowledged.
    pub fn named_cluster(&mut self, host: MachineId, cluster: u64) {
        let disk = &mut self.hosts[host].disk;
        disk.cluster = cluster;
        self.cluster_ids.insert(disk.number, cluster);
    }

    /// Judges the keys with which a write was acknowledged. `sent_at` is when it was sent.
    pub fn served(
        &mut self,
        host: MachineId,
        sent_at: Nanos,
        now: Nanos,
        keys: BTreeSet<u64>,
        has_exited: impl Fn(MachineId) -> bool,
    ) -> Result<(), Violation> {
        let cluster = self.hosts[host].disk.number;
        let is_first = self.seen.is_disjoint(&keys);
        let founder_guard = if is_first { self.guard_of_all_founders(host, &has_exited) } else { None };
        if is_first && founder_guard.is_none() && self.hosts.iter().any(|it| it.disk.members.len() > 1) {
            self.excuse(ServerExcuse::UnguardedFounder);
        }
        // A member may have a write without having answered one. An emptied one is refused, and stays empty.
        for other in self.hosts.iter_mut() {
            other.has_lost_data &= !is_first;
            other.disk.may_have_data |= other.disk.guards.is_some() && !other.has_lost_data;
        }
        self.first_seen.extend(keys.difference(&self.seen).map(|key| (sent_at, *key)));
        self.seen.extend(&keys);
        for member in self.hosts[host].disk.members.clone() {
            let Host { disk, is_started, .. } = &mut self.hosts[member];
            if *is_started && disk.members == [member] && disk.keys.is_disjoint(&keys) {
                disk.is_displaced = true;
                if disk.last_key_before.is_some_and(|key| keys.contains(&key)) {
                    self.promises.add_rival(disk.number, cluster, sent_at);
                }
            }
        }
        let holder = self.holder_met_by(host, sent_at, &keys).filter(|holder| !has_exited(*holder));
        let own = &mut self.hosts[host];
        own.disk.keys.clone_from(&keys);
        own.disk.predates_restore = false;
        own.disk.may_have_data = true;
        own.served_at = Some(sent_at);
        let new_keys = &keys - &self.promises.keys(cluster);
        let read = Seen::Read { cluster, machine: host, keys, asked_at: sent_at, claim: "takes a write" };
        // On real servers, the run continues after a loss. The disk then promises only its remaining keys.
        self.promises.observe(now, read).inspect_err(|_| own.disk.number = self.promises.found(Origin::Unknown))?;
        // A restored etcd begins with a low term.
        let wrote = |key| Seen::Wrote { cluster, machine: host, key, sent_at, term: 0 };
        new_keys.into_iter().try_for_each(|key| self.promises.observe(now, wrote(key)))?;
        let fact = match (founder_guard, holder) {
            (Some(guard), _) => format!("{guard} has been running with data since before its start"),
            (_, Some(holder)) => format!("it has met its initial member {holder}, which holds earlier writes"),
            (None, None) => return Ok(()),
        };
        let finding = finding!("takes a write in an empty cluster").although(Source::History, fact);
        Err(finding.by(host).safety("split-brain", now))
    }

    /// Returns whether the cluster of `disk`, which has `keys`, was founded from flags although its initial member
    /// `holder` has earlier writes under the same cluster ID.
    fn is_disputed_by(&self, disk: &Disk, keys: &BTreeSet<u64>, holder: MachineId) -> bool {
        let held = &self.hosts[holder].disk;
        disk.members.contains(&holder)
            && held.cluster == disk.cluster
            && held.keys.is_disjoint(keys)
            && held.keys.first().is_some_and(|first| Some(first) < keys.first())
    }

    /// Returns such a holder, if it has had the time to meet `host` before a write that was sent at `sent_at`.
    fn holder_met_by(&self, host: MachineId, sent_at: Nanos, keys: &BTreeSet<u64>) -> Option<MachineId> {
        let own = &self.hosts[host];
        let (founded_at, _) = self.first_seen.iter().find(|(_, key)| keys.contains(key))?;
        let since = own.started_at.max(*founded_at).max(self.promises.disturbed_at());
        let has_met = |other: &Host| other.is_started && sent_at > since.max(other.started_at) + MEETING_TIME;
        let mut holders = self.hosts.by_machine().filter(|_| !self.has_copies && self.members_changed_at == 0);
        holders
            .find(|(name, other)| has_met(other) && self.is_disputed_by(&own.disk, keys, *name))
            .map(|(name, _)| name)
    }

    /// Returns a guard, if every disk that may have founded the cluster of `writer` has one that still runs.
    fn guard_of_all_founders(&self, writer: MachineId, has_exited: impl Fn(MachineId) -> bool) -> Option<MachineId> {
        let runs = |(guard, start): &Start| self.start_of(*guard) == Some(*start) && !has_exited(*guard);
        let guard_of = |founder: &Host, guards: &Vec<Start>| {
            let (guard, _) = *guards.iter().find(|guard| runs(guard))?;
            // A sole founder takes a leaderless peer with another cluster ID for what is left of a former installation.
            let may_be_leftover = founder.started_with.listed.len() == 1
                && !guards.iter().all(runs)
                && self.hosts[guard].disk.cluster != self.hosts[writer].disk.cluster;
            (!may_be_leftover).then_some(guard)
        };
        let empty = self.hosts.iter().filter(|host| host.disk.keys.is_empty());
        let guards = empty.filter_map(|host| host.disk.guards.as_ref().map(|guards| guard_of(host, guards)));
        guards.collect::<Option<Vec<MachineId>>>()?.first().copied()
    }

    /// Notes that a member has exited, and left a WAL. An emptied disk is then no longer empty.
    pub fn exited_with_wal(&mut self, host: MachineId) {
        if !std::mem::replace(&mut self.hosts[host].disk.may_have_data, true) {
            self.excuse(ServerExcuse::ExitedFounder);
        }
    }

    pub fn why_somebody_must_serve(&self) -> Option<&'static str> {
        let is_fresh = |it: &Host| {
            let flags = &it.started_with;
            let is_plain = !flags.joins && flags.listed.len() == self.hosts.count();
            it.is_started
                && !it.disk.may_have_data
                && is_plain
                && self.hosts.iter().all(|other| other.started_with == *flags)
        };
        let may_be_expelled = |disk: &Disk| {
            let has_diverged = |other: &Disk| !is_related(disk, other) && !disk.keys.is_disjoint(&other.keys);
            disk.is_displaced
                || self.hosts.machines().any(|holder| self.is_disputed_by(disk, &disk.keys, holder))
                || disk.may_be_removed && self.hosts.iter().any(|it| it.is_started && has_diverged(&it.disk))
        };
        let has_quorum = |Host { disk, .. }: &Host| {
            let is_intact = |it: &&Host| it.is_started && it.disk.members == disk.members && is_related(disk, &it.disk);
            let intact = disk.members.iter().map(|it| &self.hosts[*it]).filter(is_intact);
            2 * intact.filter(|it| !may_be_expelled(&it.disk)).count() > disk.members.len()
        };
        if self.hosts.iter().all(is_fresh) {
            Some("all were emptied, and have the same flags")
        } else {
            self.hosts.iter().any(has_quorum).then_some("a quorum has kept its disks")
        }
    }

    pub fn are_related(&self, one: MachineId, other: MachineId) -> bool {
        is_related(&self.hosts[one].disk, &self.hosts[other].disk)
    }

    /// Returns, for each history that has keys, a host whose disk has shown all of them.
    pub fn histories(&mut self) -> Vec<MachineId> {
        let mut fullest_first = Vec::from_iter(self.hosts.machines());
        fullest_first.sort_by_key(|host| std::cmp::Reverse(self.hosts[*host].disk.keys.len()));
        let mut histories: Vec<MachineId> = Vec::new();
        for host in fullest_first {
            if !self.hosts[host].disk.keys.is_empty() && !histories.iter().any(|it| self.are_related(*it, host)) {
                histories.push(host);
            }
        }
        if histories.len() > 1 {
            self.excuse(ServerExcuse::OtherHistory);
        }
        if !self.seen.iter().all(|key| self.hosts.iter().any(|host| host.disk.keys.contains(key))) {
            self.excuse(ServerExcuse::NoDiskLeft);
        }
        histories
    }

    /// Says who has taken a write that was sent at `since` or later, and with how few of the earlier keys.
    pub fn summary(&self, since: Nanos) -> Summary {
        let serving = Vec::from_iter(self.hosts.machines().filter(|host| self.serves(*host, since)));
        let is_kept = |key: &u64| self.hosts.iter().any(|host| host.disk.keys.contains(key));
        let kept = Vec::from_iter(self.first_seen.iter().filter(|(at, key)| *at < since && is_kept(key)));
        let missing =
            |host: &MachineId| kept.iter().filter(|(_, key)| !self.hosts[*host].disk.keys.contains(key)).count();
        Summary { missing: serving.iter().map(missing).min(), serving }
    }
}

/// Returns whether one disk has continued the history of the other.
fn is_related(one: &Disk, other: &Disk) -> bool {
    one.keys.is_subset(&other.keys) || other.keys.is_subset(&one.keys)
}

#[cfg(test)]
mod tests;
