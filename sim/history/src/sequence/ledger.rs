//! Judges a sequence by what the operator did and the writer saw.
//!
//! - `promised-data`: a disk never takes a write without the keys that it has shown before. An image and a backup
//!   carry their keys with them.
//! - `split-brain`: empty members found no cluster beside a running member with data that their flags list. Nor does a
//!   sole one, beside a cluster that lists it and takes writes, unless that may still be connected to its killed host,
//!   or has another cluster ID and may have lost its leader since.
//!   A sole founder that was not held back takes no write once it has run beside its former cluster for a while.
//! - `procedures`: somebody serves in the end, if a quorum has kept its disks, or if all members were emptied and
//!   agree on a new cluster. A sole founder is no such quorum once the cluster that it belongs to has served beside it.
//!   Nor does an old copy of a removed member count, beside a member that may know of the removal.

use std::collections::BTreeSet;

use detcd_sim::check::{Finding, ServerExcuse, Source};
use detcd_sim::finding;
use detcd_sim::history::{MS, Nanos};
use detcd_sim::machine::{MachineId, PerMachine};
use detcd_sim::scenario::sequence::Setting;

/// The flags of a host that a sequence can change.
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

/// What the members serve after a sequence.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// The hosts that take writes.
    pub serving: Vec<MachineId>,
    /// How many keys some disk has shown, and the best of these hosts lacks.
    pub missing: Option<usize>,
}

/// Peers dial a host again within this time after its connections have vanished.
const REDIAL_WITHIN: Nanos = 7_000 * MS;

/// Two clusters that can meet have done so after this time.
pub(super) const MEETING_TIME: Nanos = 10_000 * MS;

/// One start of a host's service.
type Start = (MachineId, u64);

#[derive(Default)]
struct Disk {
    /// The keys in its last response.
    keys: BTreeSet<u64>,
    /// The cluster ID in that response.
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
    /// When the first and the last write were sent that the cluster with that key took beside this sole founder, since
    /// the last start or stop of any service.
    rival_writes: Option<(Nanos, Nanos)>,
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
    pub excuses: Vec<ServerExcuse>,
}

impl Ledger {
    pub fn new(count: usize) -> Ledger {
        let flags = HostFlags { listed: MachineId::first(count).collect(), token: 1, ..HostFlags::default() };
        let hosts = PerMachine::new(count, |_| Host { flags: flags.clone(), ..Host::default() });
        Ledger { hosts, seen: BTreeSet::new(), first_seen: Vec::new(), members_changed_at: 0, excuses: Vec::new() }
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
        self.hosts.iter_mut().for_each(|it| it.disk.rival_writes = None);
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
            _ => flags.listed.contains(name) && self.serves(*name, 0),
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
        own.is_started = true;
    }

    /// Gives a host an empty disk, or one with these keys.
    pub fn replace_disk(&mut self, host: MachineId, keys: Option<BTreeSet<u64>>) {
        let may_be_removed = self.hosts[host].was_removed;
        let with =
            |keys| Disk { keys, may_have_data: true, may_be_removed, guards: Some(Vec::new()), ..Disk::default() };
        // Older or restored data may never have known the wiped disks.
        if keys.is_some() {
            self.hosts.iter_mut().for_each(|it| it.disk.last_key_before = None);
        }
        let own = &mut self.hosts[host];
        let last_key = if own.disk.members.len() > 1 { own.disk.keys.last().copied() } else { None };
        let last_key_before = last_key.or(own.disk.last_key_before);
        own.has_lost_data |= own.disk.may_have_data && !own.disk.predates_restore;
        own.disk = keys.map_or(Disk { last_key_before, ..Disk::default() }, with);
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
        self.hosts[host].disk.cluster = cluster;
    }

    /// Judges the keys with which a write was acknowledged. An error has the checker.
    pub fn served(
        &mut self,
        host: MachineId,
        sent_at: Nanos,
        keys: BTreeSet<u64>,
        has_exited: impl Fn(MachineId) -> bool,
    ) -> Result<(), (&'static str, Finding)> {
        let lost = self.hosts[host].disk.keys.difference(&keys).count();
        let is_first = self.seen.is_disjoint(&keys);
        let founder_guard = if is_first { self.guard_of_all_founders(host, has_exited) } else { None };
        if is_first && founder_guard.is_none() && self.hosts.iter().any(|it| it.disk.members.len() > 1) {
            self.excuses.push(ServerExcuse::UnguardedFounder);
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
                    disk.rival_writes.get_or_insert((sent_at, sent_at)).1 = sent_at;
                }
            }
        }
        let own = &mut self.hosts[host];
        own.disk.keys = keys;
        own.disk.predates_restore = false;
        own.disk.may_have_data = true;
        own.served_at = Some(sent_at);
        if lost > 0 {
            let lacks = format!("it lacks {lost} keys that its disk has had");
            return Err(("promised-data", finding!("takes a write").but(Source::History, lacks).by(host)));
        }
        if let Some((first, last)) = own.disk.rival_writes {
            let beside = last.min(sent_at).saturating_sub(first);
            if beside > MEETING_TIME {
                let fact = format!("the cluster that it belongs to has taken writes beside it for {} ms", beside / MS);
                return Err(("split-brain", finding!("takes a write alone").although(Source::History, fact).by(host)));
            }
            self.excuses.push(ServerExcuse::SecondFounder);
        }
        founder_guard.map_or(Ok(()), |guard| {
            let fact = format!("{guard} has been running with data since before its start");
            Err(("split-brain", finding!("takes a write in an empty cluster").although(Source::History, fact).by(host)))
        })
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
            self.excuses.push(ServerExcuse::OtherHistory);
        }
        if !self.seen.iter().all(|key| self.hosts.iter().any(|host| host.disk.keys.contains(key))) {
            self.excuses.push(ServerExcuse::NoDiskLeft);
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
