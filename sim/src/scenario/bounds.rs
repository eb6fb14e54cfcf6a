//! The rules of a scenario that its types do not express: what each number may be, and what goes together. A number
//! that is let through here lets a run come to its end, so that whatever goes wrong in it is not the scenario's
//! mistake.

use super::section::check;
use super::{ClockSpec, DiskSpec, KnobSpec, LockSpec, MemberSpec, NODES_MAX, NetworkSpec, Scenario, Span, UserSpec};

/// The field that breaks a rule, and what is allowed.
pub(super) type Broken = (&'static str, String);

pub(super) const MINUTE_MS: u64 = 60_000;
pub(super) const HOUR_MS: u64 = 60 * MINUTE_MS;
pub(super) const DAY_MS: u64 = 24 * HOUR_MS;
pub(super) const MINUTE_US: u64 = 1_000 * MINUTE_MS;
pub(super) const GIB: u64 = 1 << 30;

/// A run has room for so many operations.
const OPS_MAX: u64 = 10_000_000;

impl Scenario {
    pub(super) fn check(&self) -> Result<(), Broken> {
        let name_ok = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
        if self.name.is_empty() || !self.name.chars().all(name_ok) {
            return Err(("name", "`name` takes lower case letters, digits and hyphens".into()));
        }
        if self.nodes.min < 1 || self.nodes.max > NODES_MAX {
            return Err(("nodes", format!("`nodes` takes 1 to {NODES_MAX}")));
        }
        if self.only.as_ref().is_some_and(|only| only.until_ms <= only.from_ms || only.until_ms > HOUR_MS + DAY_MS) {
            return Err(("until_ms", format!("`until_ms` takes more than `from_ms`, up to {}", HOUR_MS + DAY_MS)));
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
            return Err(("ops_per_second", format!("`ops_per_second` takes at most {OPS_MAX} operations in all")));
        }
        for fault in self.faults.iter().flatten() {
            fault.check()?;
            let end_ms = self.phases.faults_ms.max;
            if fault.at_ms.iter().flatten().any(|at_ms| *at_ms >= end_ms) {
                return Err(("at_ms", format!("`at_ms` takes times before the end of faults, at {end_ms}")));
            }
        }
        Ok(())
    }
}

impl KnobSpec {
    fn check(&self) -> Result<(), Broken> {
        check(self.fields())?;
        // Left out, they are etcd's.
        let heartbeat = self.heartbeat_interval_ms.unwrap_or(Span::fixed(100));
        if self.election_timeout_ms.unwrap_or(Span::fixed(1_000)).min <= heartbeat.max {
            let (field, what) = match self.election_timeout_ms {
                Some(_) => ("election_timeout_ms", "more than the heartbeat interval"),
                None => ("heartbeat_interval_ms", "less than the election timeout"),
            };
            return Err((field, format!("`{field}` takes {what}")));
        }
        if self.auto_compaction_revisions.is_some() && self.auto_compaction_ms.is_none() {
            let what = "`auto_compaction_revisions` takes effect with `auto_compaction_ms`, which says how often";
            return Err(("auto_compaction_revisions", what.into()));
        }
        Ok(())
    }
}
