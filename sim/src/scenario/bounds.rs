//! Validates what the types of a scenario cannot express: the range of each number, and which fields may be combined.
//! Every accepted value lets a run terminate, so a failing run is never the scenario's fault.

use super::clients::HELD_TTL_S;
use super::section::out_of_range;
use super::{
    ClockSpec, DiskSpec, FaultSpec, Field, Group, KnobSpec, LinkSpec, LockSpec, MemberSpec, NODES_MAX, NetworkSpec,
    OperatorSpec, OverloadSpec, ReleaseSpec, Scenario, Span, UserSpec, WorkloadSpec,
};

/// A validation error: the name of the offending field, and the message.
pub(super) type Broken = (&'static str, String);

/// A validation error, with the index of its fault if it is about one.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Problem {
    pub fault: Option<usize>,
    pub field: &'static str,
    pub what: String,
}

pub(super) const MINUTE_MS: u64 = 60_000;
pub(super) const HOUR_MS: u64 = 60 * MINUTE_MS;
pub(super) const DAY_MS: u64 = 24 * HOUR_MS;
pub(super) const MINUTE_US: u64 = 1_000 * MINUTE_MS;
pub(super) const GIB: u64 = 1 << 30;

/// The maximum number of operations in a run.
pub(super) const OPS_MAX: u64 = 10_000_000;

impl Scenario {
    pub(super) fn problems(&self) -> Vec<Problem> {
        let mut errors: Vec<Broken> = out_of_range(self.numeric_fields()).collect();
        let mut relations = self.check_top_level();
        relations.extend(self.knobs.as_ref().and_then(|knobs| knobs.check().err()));
        relations.extend(self.check_server().err());
        // A relation between fields says nothing new about a number that is out of range.
        relations.retain(|(_, what)| !errors.iter().any(|(field, _)| what.contains(&format!("`{field}`"))));
        errors.extend([relations, self.check_links(), self.check_settings()].concat());
        let mut problems = Vec::from_iter(errors.into_iter().map(|(field, what)| Problem { fault: None, field, what }));
        let mut names: Vec<&str> = self.racks.keys().map(String::as_str).collect();
        for (index, fault) in self.faults.iter().flatten().enumerate() {
            let (mut errors, end_ms) = (fault.problems(), self.phases.faults_ms.max);
            if fault.at_ms.iter().flatten().any(|at_ms| *at_ms >= end_ms) {
                errors.push(("at_ms", format!("`at_ms` must be before the end of the fault phase ({end_ms} ms)")));
            }
            errors.extend(self.check_level_of(fault).err());
            errors.extend(self.check_names(fault, &mut names));
            problems.extend(errors.into_iter().map(|(field, what)| Problem { fault: Some(index), field, what }));
        }
        problems
    }

    fn numeric_fields(&self) -> Vec<Field> {
        let mut fields = self.phases.fields();
        fields.extend(self.users.iter().flat_map(UserSpec::fields));
        fields.extend(self.archive.iter().flat_map(super::ArchiveSpec::fields));
        fields.extend(self.members.iter().flat_map(MemberSpec::fields));
        fields.extend(self.network.iter().flat_map(NetworkSpec::fields));
        fields.extend(self.links.iter().flat_map(LinkSpec::fields));
        fields.extend(self.disk.iter().flat_map(DiskSpec::fields));
        fields.extend(self.clock.iter().flat_map(ClockSpec::fields));
        fields.extend(self.knobs.iter().flat_map(KnobSpec::fields));
        fields.extend(self.releases.iter().flat_map(ReleaseSpec::fields));
        if let Some(workload) = &self.workload {
            fields.extend(workload.fields());
            fields.extend(workload.locks.iter().flat_map(LockSpec::fields));
        }
        if let Some(server) = &self.server {
            fields.extend(server.fields());
            fields.extend(server.operator.iter().flat_map(OperatorSpec::fields));
            fields.extend(server.overload.iter().flat_map(OverloadSpec::fields));
        }
        fields
    }

    fn check_top_level(&self) -> Vec<Broken> {
        let mut errors = Vec::new();
        let name_ok = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
        if self.name.is_empty() || !self.name.chars().all(name_ok) {
            errors.push(("name", "`name` must consist of letters, digits and hyphens".into()));
        }
        if self.nodes.min < 1 || self.nodes.max > NODES_MAX {
            errors.push(("nodes", format!("`nodes` must be between 1 and {NODES_MAX}")));
        }
        let until_max = HOUR_MS + DAY_MS;
        if self.only.as_ref().is_some_and(|only| only.until_ms <= only.from_ms || only.until_ms > until_max) {
            errors.push(("until_ms", format!("`until_ms` must be greater than `from_ms` and at most {until_max}")));
        }
        if self.drills && self.server.as_ref().is_some_and(|it| it.operator.is_some() || it.overload.is_some()) {
            errors.push(("drills", "`drills` cannot be combined with an operator or an overload".into()));
        }
        if self.drills && (self.swarm || self.faults.is_some()) {
            errors.push(("drills", "`drills` cannot be combined with `swarm` or `faults`".into()));
        }
        if !self.steps.is_empty() && self.server.as_ref().is_some_and(|it| it.overload.is_some()) {
            errors.push(("steps", "`steps` cannot be combined with an overload".into()));
        }
        if self.phases.ends_with_steps == Some(true) && (self.steps.is_empty() || self.draws_over_fault_phase()) {
            let what = "`ends_with_steps` needs `steps`, and no drawn faults, members, users, releases or locks";
            errors.push(("ends_with_steps", what.into()));
        }
        let time_ms = self.phases.warmup_ms.max.saturating_add(self.phases.faults_ms.max);
        let rate = self.workload.as_ref().map_or(0, |workload| workload.ops_per_second.max);
        let of_leases = self.workload.as_ref().map_or(0, WorkloadSpec::lease_ops_per_second_max);
        if time_ms <= until_max && rate.saturating_add(of_leases).saturating_mul(time_ms) / 1_000 > OPS_MAX {
            let field = if of_leases > rate { "held_leases" } else { "ops_per_second" };
            errors.push((field, format!("`{field}` is too high: a run has at most {OPS_MAX} operations")));
        }
        let expected = self.expect.fields();
        for bound in expected.iter().filter(|field| field.span.is_some()) {
            let minimum = expected.iter().find(|field| Some(field.name) == bound.name.strip_suffix("_max"));
            if let Some(minimum) = minimum.filter(|minimum| minimum.span > bound.span) {
                errors.push((bound.name, format!("`{}` must be at least `{}`", bound.name, minimum.name)));
            }
        }
        let machines = self.machines_max();
        for (name, rack) in &self.racks {
            if !is_name(name) || !rack.iter().all(|word| Group::parse(word).is_some_and(|it| self.has_machine(&it))) {
                let what = format!("rack `{name}` must have a valid, unreserved name and list only m1 to m{machines}");
                errors.push(("racks", what));
            }
        }
        errors
    }

    /// Returns the largest number of machines in a run: the initial members and those that may join.
    pub fn machines_max(&self) -> u64 {
        let drawn = self.nodes.max.saturating_add(self.members.as_ref().map_or(0, |members| members.joins.max));
        drawn.max(self.last_added_machine())
    }

    fn has_machine(&self, group: &Group) -> bool {
        matches!(group, Group::Machine(machine) if machine.number() <= self.machines_max())
    }

    /// Checks that `fault` uses only the `names` of racks and earlier faults, and adds its own, which must be new.
    fn check_names<'a>(&self, fault: &'a FaultSpec, names: &mut Vec<&'a str>) -> Vec<Broken> {
        let mut errors = Vec::new();
        if let Some(after) = fault.after.as_ref().filter(|it| !names[self.racks.len()..].contains(&&*it.fault)) {
            errors.push(("after", format!("no fault above this one is named `{}`", after.fault)));
        }
        match fault.name.as_deref() {
            Some(name) if !is_name(name) || names.contains(&name) => {
                errors.push(("name", format!("name `{name}` is taken, or is not made of letters, digits and hyphens")));
            }
            name => names.extend(name),
        }
        for (field, place) in [("place", Some(&fault.place)), ("to", fault.to.as_ref()), ("via", fault.via.as_ref())] {
            for group in place.iter().flat_map(|place| place.of.iter().chain(&place.but)) {
                let word = match group {
                    Group::Machine(machine) if !self.has_machine(group) => machine.to_string(),
                    Group::Named(name) if !names.contains(&name.as_str()) => name.clone(),
                    _ => continue,
                };
                let (known, last) =
                    ([&["any", "leader", "follower"], &names[..]].concat().join(", "), self.machines_max());
                errors.push((field, format!("there is no `{word}`; there are {known}, and m1 to m{last}")));
            }
        }
        errors
    }
}

pub(super) fn is_name(name: &str) -> bool {
    matches!(Group::parse(name), Some(Group::Named(_)))
}

impl WorkloadSpec {
    /// Returns the highest rate of the operations of `held_leases`: four for each lease and TTL.
    #[doc(hidden)]
    pub fn lease_ops_per_second_max(&self) -> u64 {
        self.held_leases.max.saturating_mul(4) / self.lease_ttl_s.unwrap_or(HELD_TTL_S).min.max(1)
    }
}

impl KnobSpec {
    pub(super) fn check(&self) -> Result<(), Broken> {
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
