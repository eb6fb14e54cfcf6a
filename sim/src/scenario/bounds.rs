//! Validates what the types of a scenario cannot express: the range of each number, and which fields may be combined.
//! Every accepted value lets a run terminate, so a failing run is never the scenario's fault.

use super::section::check;
use super::{
    ClockSpec, DiskSpec, Group, KnobSpec, LockSpec, MemberSpec, NODES_MAX, NetworkSpec, ReleaseSpec, Scenario, Span,
    UserSpec,
};

/// A validation error: the name of the offending field, and the message.
pub(super) type Broken = (&'static str, String);

pub(super) const MINUTE_MS: u64 = 60_000;
pub(super) const HOUR_MS: u64 = 60 * MINUTE_MS;
pub(super) const DAY_MS: u64 = 24 * HOUR_MS;
pub(super) const MINUTE_US: u64 = 1_000 * MINUTE_MS;
pub(super) const GIB: u64 = 1 << 30;

/// The maximum number of operations in a run.
const OPS_MAX: u64 = 10_000_000;

impl Scenario {
    pub(super) fn check(&self) -> Result<(), Broken> {
        let name_ok = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
        if self.name.is_empty() || !self.name.chars().all(name_ok) {
            return Err(("name", "`name` must consist of lowercase letters, digits and hyphens".into()));
        }
        if self.nodes.min < 1 || self.nodes.max > NODES_MAX {
            return Err(("nodes", format!("`nodes` must be between 1 and {NODES_MAX}")));
        }
        if self.only.as_ref().is_some_and(|only| only.until_ms <= only.from_ms || only.until_ms > HOUR_MS + DAY_MS) {
            return Err((
                "until_ms",
                format!("`until_ms` must be greater than `from_ms` and at most {}", HOUR_MS + DAY_MS),
            ));
        }
        if self.drills && (self.swarm || self.faults.is_some()) {
            return Err(("drills", "`drills` cannot be combined with `swarm` or `faults`".into()));
        }
        check(self.phases.fields())?;
        check(self.users.iter().flat_map(UserSpec::fields))?;
        check(self.members.iter().flat_map(MemberSpec::fields))?;
        check(self.network.iter().flat_map(NetworkSpec::fields))?;
        check(self.disk.iter().flat_map(DiskSpec::fields))?;
        check(self.clock.iter().flat_map(ClockSpec::fields))?;
        self.knobs.as_ref().map_or(Ok(()), KnobSpec::check)?;
        if let Some(workload) = &self.workload {
            check(workload.fields())?;
            check(workload.locks.iter().flat_map(LockSpec::fields))?;
        }
        let (begins, ends) = (self.phases.warmup_ms.max, self.phases.faults_ms.max);
        let rate = self.workload.as_ref().map_or(0, |workload| workload.ops_per_second.max);
        if rate.saturating_mul(begins + ends) / 1_000 > OPS_MAX {
            return Err((
                "ops_per_second",
                format!("`ops_per_second` is too high: a run has at most {OPS_MAX} operations"),
            ));
        }
        for fault in self.faults.iter().flatten() {
            fault.check()?;
            let end_ms = self.phases.faults_ms.max;
            if fault.at_ms.iter().flatten().any(|at_ms| *at_ms >= end_ms) {
                return Err(("at_ms", format!("`at_ms` must be before the end of the fault phase ({end_ms} ms)")));
            }
        }
        self.check_links()?;
        self.check_level()?;
        self.check_server()?;
        check(self.releases.iter().flat_map(ReleaseSpec::fields))?;
        self.check_names()
    }

    /// Returns the largest number of machines in a run: the initial members and those that may join.
    pub fn machines_max(&self) -> u64 {
        self.nodes.max + self.members.as_ref().map_or(0, |members| members.joins.max)
    }

    /// Checks that the names of racks and faults are unique, and defined before they are used.
    fn check_names(&self) -> Result<(), Broken> {
        let machines = self.machines_max();
        let is_name = |name: &str| matches!(Group::parse(name), Some(Group::Named(_)));
        let exists = |group: &Group| matches!(group, Group::Machine(machine) if machine.number() <= machines);
        for (name, rack) in &self.racks {
            if !is_name(name) || !rack.iter().all(|word| Group::parse(word).as_ref().is_some_and(exists)) {
                return Err((
                    "racks",
                    format!("rack `{name}` must have a valid, unreserved name and list only m1 to m{machines}"),
                ));
            }
        }
        let mut names: Vec<&str> = self.racks.keys().map(String::as_str).collect();
        for fault in self.faults.iter().flatten() {
            if let Some(after) = fault.after.as_ref().filter(|it| !names[self.racks.len()..].contains(&&*it.fault)) {
                return Err(("after", format!("no fault above this one is named `{}`", after.fault)));
            }
            match fault.name.as_deref() {
                Some(name) if !is_name(name) || names.contains(&name) => {
                    return Err((
                        "name",
                        format!("name `{name}` is taken, or is not made of lowercase letters, digits and hyphens"),
                    ));
                }
                name => names.extend(name),
            }
            for (field, place) in
                [("place", Some(&fault.place)), ("to", fault.to.as_ref()), ("via", fault.via.as_ref())]
            {
                for group in place.iter().flat_map(|place| place.of.iter().chain(&place.but)) {
                    let word = match group {
                        Group::Machine(machine) if !exists(group) => machine.to_string(),
                        Group::Named(name) if !names.contains(&name.as_str()) => name.clone(),
                        _ => continue,
                    };
                    let known = [&["any", "leader", "follower"], &names[..]].concat().join(", ");
                    return Err((field, format!("there is no `{word}`; there are {known}, and m1 to m{machines}")));
                }
            }
        }
        Ok(())
    }
}

impl KnobSpec {
    fn check(&self) -> Result<(), Broken> {
        check(self.fields())?;
        // Omitted knobs have etcd's defaults.
        let heartbeat = self.heartbeat_interval_ms.unwrap_or(Span::fixed(100));
        if self.election_timeout_ms.unwrap_or(Span::fixed(1_000)).min <= heartbeat.max {
            let (field, what) = match self.election_timeout_ms {
                Some(_) => ("election_timeout_ms", "greater than the heartbeat interval"),
                None => ("heartbeat_interval_ms", "less than the election timeout"),
            };
            return Err((field, format!("`{field}` must be {what}")));
        }
        if self.auto_compaction_revisions.is_some() && self.auto_compaction_ms.is_none() {
            let what = "`auto_compaction_revisions` requires `auto_compaction_ms`, which sets the interval";
            return Err(("auto_compaction_revisions", what.into()));
        }
        Ok(())
    }
}
