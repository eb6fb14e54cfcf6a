//! Judges a sequence by what the operator did and the writer saw.
//!
//! - `promised-data`: a disk never takes a write without the keys that it has shown before. An image and a backup
//!   carry their keys with them.
//! - `split-brain`: empty members found no cluster beside a running member with data that their flags list. Nor does a
//!   sole one, beside a cluster that lists it and takes writes, unless that may still be connected to its killed host.
//! - `procedures`: somebody serves in the end, if a quorum has kept its disks, or if all members were emptied and
//!   agree on a new cluster. A sole founder is no such quorum once the cluster that it belongs to has served beside it.
//!   Nor does an old copy of a removed member count, beside a member that may know of the removal.

use std::collections::BTreeSet;

use detcd_sim::check::{Finding, Source};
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

/// One start of a host's service.
type Start = (MachineId, u64);

#[derive(Default)]
struct Disk {
    /// The keys in its last response.
    keys: BTreeSet<u64>,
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
}

impl Ledger {
    pub fn new(count: usize) -> Ledger {
        let flags = HostFlags { listed: MachineId::first(count).collect(), token: 1, ..HostFlags::default() };
        let hosts = PerMachine::new(count, |_| Host { flags: flags.clone(), ..Host::default() });
        Ledger { hosts, seen: BTreeSet::new(), first_seen: Vec::new(), members_changed_at: 0 }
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
        let own = &mut self.hosts[host];
        own.has_lost_data |= own.disk.may_have_data;
        own.disk = keys.map(with).unwrap_or_default();
    }

    pub fn removed(&mut self, host: MachineId) {
        self.hosts[host].was_removed = true;
    }

    pub fn members_changed(&mut self, now: Nanos) {
        self.members_changed_at = now;
        for host in self.hosts.iter_mut() {
            host.disk.members.clear();
            host.disk.may_have_data = true;
        }
    }

    /// Notes the members that a host has listed after a write that was sent at `sent_at`.
    pub fn listed(&mut self, host: MachineId, start: u64, sent_at: Nanos, members: Vec<MachineId>) {
        if self.start_of(host) == Some(start) && sent_at > self.members_changed_at {
            self.hosts[host].disk.members = members;
        }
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
        let founder_guard = if is_first { self.guard_of_all_founders(has_exited) } else { None };
        // A member may have a write without having answered one. An emptied one is refused, and stays empty.
        for other in self.hosts.iter_mut() {
            other.has_lost_data &= !is_first;
            other.disk.may_have_data |= other.disk.guards.is_some() && !other.has_lost_data;
        }
        self.first_seen.extend(keys.difference(&self.seen).map(|key| (sent_at, *key)));
        self.seen.extend(&keys);
        for member in self.hosts[host].disk.members.clone() {
            let Host { disk, is_started, .. } = &mut self.hosts[member];
            disk.is_displaced |= *is_started && disk.members == [member] && disk.keys.is_disjoint(&keys);
        }
        let own = &mut self.hosts[host];
        own.disk.keys = keys;
        own.disk.may_have_data = true;
        own.served_at = Some(sent_at);
        if lost > 0 {
            let lacks = format!("it lacks {lost} keys that its disk has had");
            return Err(("promised-data", finding!("takes a write").but(Source::History, lacks).by(host)));
        }
        founder_guard.map_or(Ok(()), |guard| {
            let fact = format!("{guard} has been running with data since before its start");
            Err(("split-brain", finding!("takes a write in an empty cluster").although(Source::History, fact).by(host)))
        })
    }

    /// Returns a guard, if every disk that may have founded a cluster has one that still runs.
    fn guard_of_all_founders(&self, has_exited: impl Fn(MachineId) -> bool) -> Option<MachineId> {
        let founders = self.hosts.iter().filter(|it| it.disk.keys.is_empty()).filter_map(|it| it.disk.guards.as_ref());
        let runs = |(guard, start): &&Start| self.start_of(*guard) == Some(*start) && !has_exited(*guard);
        let guards: Option<Vec<&Start>> = founders.map(|guards| guards.iter().find(runs)).collect();
        Some(guards?.first()?.0)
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
mod tests {
    use super::*;

    const M1: MachineId = MachineId::at(0);
    const M2: MachineId = MachineId::at(1);

    fn write(ledger: &mut Ledger, host: MachineId, keys: &[u64]) -> Option<&'static str> {
        ledger.served(host, 5, keys.iter().copied().collect(), |_| false).err().map(|(checker, _)| checker)
    }

    fn running() -> Ledger {
        let mut ledger = Ledger::new(3);
        MachineId::first(3).for_each(|host| ledger.started(host, 0, false));
        for host in MachineId::first(3) {
            assert_eq!(write(&mut ledger, host, &[1]), None);
            ledger.listed(host, 1, 5, MachineId::first(3).collect());
        }
        ledger
    }

    fn reinstall(ledger: &mut Ledger, host: MachineId) {
        ledger.stopping(host);
        ledger.replace_disk(host, None);
        ledger.started(host, 6, false);
    }

    #[test]
    fn a_disk_keeps_its_keys_and_only_an_unguarded_founder_starts_empty() {
        assert_eq!(write(&mut running(), M1, &[2]), Some("promised-data"));
        for (has_quorum, expected) in [(true, Some("split-brain")), (false, None)] {
            let mut ledger = running();
            if !has_quorum {
                ledger.stopping(M2);
            }
            ledger.configure(M1, &[Setting::List(Vec::new())]);
            reinstall(&mut ledger, M1);
            assert_eq!(write(&mut ledger, M1, &[2]), expected);
        }
    }

    #[test]
    fn a_killed_sole_founder_is_guarded_once_its_peers_dial_again() {
        for (start, expected) in [(REDIAL_WITHIN - 1, None), (REDIAL_WITHIN, Some("split-brain"))] {
            let mut ledger = running();
            ledger.configure(M1, &[Setting::List(Vec::new())]);
            ledger.stopping(M1);
            ledger.stopped(M1, 0, false);
            ledger.replace_disk(M1, None);
            ledger.started(M1, start, false);
            assert_eq!(write(&mut ledger, M1, &[2]), expected);
        }
    }

    #[test]
    fn a_founder_that_has_answered_no_write_is_not_empty_but_one_that_was_wiped_is() {
        for (is_wiped, must_serve) in [(false, false), (true, true)] {
            let mut ledger = Ledger::new(2);
            MachineId::first(2).for_each(|host| ledger.started(host, 0, false));
            assert_eq!(write(&mut ledger, M2, &[1]), None);
            ledger.listed(M2, 1, 5, vec![M1, M2]);
            if is_wiped {
                reinstall(&mut ledger, M1);
            }
            assert_eq!(write(&mut ledger, M2, &[1, 2]), None);
            reinstall(&mut ledger, M2);
            assert_eq!(ledger.why_somebody_must_serve().is_some(), must_serve);
        }
    }

    #[test]
    fn a_late_founder_may_have_data_without_any_later_write() {
        let mut ledger = Ledger::new(2);
        ledger.started(M2, 0, false);
        assert_eq!(write(&mut ledger, M2, &[1]), None);
        ledger.listed(M2, 1, 5, vec![M1, M2]);
        ledger.started(M1, 6, false);
        reinstall(&mut ledger, M2);
        assert_eq!(ledger.why_somebody_must_serve(), None);
    }

    #[test]
    fn a_sole_founder_must_serve_until_its_former_cluster_does() {
        let mut ledger = running();
        ledger.stopping(MachineId::at(2));
        ledger.configure(M1, &[Setting::List(Vec::new())]);
        reinstall(&mut ledger, M1);
        assert_eq!(write(&mut ledger, M1, &[2]), None);
        ledger.listed(M1, 2, 7, vec![M1]);
        assert!(ledger.why_somebody_must_serve().is_some());
        assert_eq!(write(&mut ledger, M2, &[1, 3]), None);
        assert_eq!(ledger.why_somebody_must_serve(), None);
    }

    #[test]
    fn images_of_removed_members_must_serve_unless_a_later_member_runs() {
        let mut ledger = running();
        assert_eq!(write(&mut ledger, M1, &[1, 2]), None);
        for host in MachineId::first(3).skip(1) {
            ledger.removed(host);
            ledger.replace_disk(host, Some([1].into()));
            assert_eq!(write(&mut ledger, host, &[1, 3]), None);
            ledger.listed(host, 1, 5, MachineId::first(3).collect());
        }
        assert_eq!(ledger.why_somebody_must_serve(), None);
        ledger.stopping(M1);
        assert!(ledger.why_somebody_must_serve().is_some());
    }

    #[test]
    fn somebody_must_serve_with_a_quorum_or_when_all_are_empty() {
        let mut ledger = running();
        let must_serve = MachineId::first(3).map(|host| {
            reinstall(&mut ledger, host);
            ledger.why_somebody_must_serve().is_some()
        });
        assert_eq!(Vec::from_iter(must_serve), [true, false, true]);
    }
}
