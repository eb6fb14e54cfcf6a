//! The rule for a full store: it must not keep a member from deleting what has expired.

use detcd_core::archive::Point;
use detcd_core::time::nanos;
use detcd_core::types::LogIndex;

use super::names::{Object, history_of};
use super::{Archived, Store};
use crate::check::{Excuse, Finding, Source};
use crate::history::{MS, Nanos};
use crate::machine::MachineId;
use crate::observe::ArchiveChange;
use crate::plan::ArchivePlan;

/// After this many refusals, a member has paused for about three times its lag.
const REFUSALS_MIN: u64 = 8;
/// A sole member has only its own clock, which may be slow, to tell how long the store has been full.
const SOLE_RETENTIONS: u64 = 5;

/// The uploads of a member that the store has refused while it had expired objects, since it last changed, failed,
/// or served that member an object.
#[derive(Clone, Copy, Debug)]
pub(super) struct Refusals {
    since: Nanos,
    count: u64,
}

fn bases(objects: &Store) -> impl Iterator<Item = (&String, Point)> {
    objects.keys().filter_map(|name| match Object::parse(name)? {
        Object::Base(at) => Some((name, at)),
        _ => None,
    })
}

impl Archived {
    pub(super) fn check_expiry(&mut self, now: Nanos, objects: &Store, change: ArchiveChange) -> Result<(), Finding> {
        match change {
            ArchiveChange::Full(machine) => return self.refused(now, objects, machine),
            ArchiveChange::Stored(_) | ArchiveChange::Deleted(_) => {
                self.processes.values_mut().for_each(|process| process.refusals = None);
            }
            ArchiveChange::Failed(machine) => self.processes.entry(machine).or_default().refusals = None,
            ArchiveChange::Served(machine, name) => {
                let process = self.processes.entry(machine).or_default();
                process.refusals = None;
                if let Some(Object::Base(Point { index, .. }) | Object::Part(index)) = Object::parse(name)
                    && bases(objects).any(|(_, later)| later.index > index)
                {
                    process.tried_base = process.tried_base.max(index);
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn refused(&mut self, now: Nanos, objects: &Store, machine: MachineId) -> Result<(), Finding> {
        if self.expired_before(now, objects).is_none() {
            return Ok(());
        }
        let process = self.processes.entry(machine).or_default();
        let refusals = process.refusals.get_or_insert(Refusals { since: now, count: 0 });
        refusals.count += 1;
        let Refusals { since, count } = *refusals;
        let tried_base = process.tried_base;
        let wait_ns = if process.is_sole { SOLE_RETENTIONS * nanos(self.plan.config.retention) } else { 0 };
        // One listing may be under way, and another follows. A pause lasts half the lag, or a third by a fast clock.
        let pages = 2 * (objects.len() / self.plan.page_names + 3) as u64;
        let pauses = 3 * pages * (self.plan.latency_ns + MS) / nanos(self.plan.config.lag_max);
        if count <= REFUSALS_MIN + pauses.min(pages) || now - since < wait_ns {
            return Ok(());
        }
        let Some((name, index)) = self.expired_before(since, objects) else { return Ok(()) };
        let may_be_unusable = self.has_had_keys || !self.damaged.is_empty() || self.lossless.len() > objects.len();
        if history_of(name).is_some_and(|history| self.is_cloned(history.trunk())) {
            self.excuses.count(Excuse::ArchiveOfClone);
        } else if self.plan.has_slow_clock(since, now) || tried_base >= index && may_be_unusable {
            self.excuses.count(Excuse::ArchiveCannotExpire);
        } else {
            return Err(finding!("the store has refused {count} uploads of {machine}, which has deleted nothing")
                .although(Source::Archive, format!("all before {name} has expired"))
                .about(machine));
        }
        Ok(())
    }

    /// Returns a base that was older than the retention at `then`, by its stamp and the store's clock, and that is
    /// neither the oldest nor the newest.
    fn expired_before<'a>(&self, then: Nanos, objects: &'a Store) -> Option<(&'a String, LogIndex)> {
        let old_ns = then.checked_sub(nanos(self.plan.config.retention) + MS)?;
        let is_old = |name: &String, at: Point| {
            self.stored_at[name] <= old_ns && at.unix_ms <= ArchivePlan::true_unix_ms(old_ns)
        };
        let (_, oldest) = bases(objects).next()?;
        let (_, newest) = bases(objects).last()?;
        let mut old = bases(objects).take_while(|(name, at)| is_old(name, *at));
        old.find(|(_, at)| oldest.index < at.index && at.index < newest.index).map(|(name, at)| (name, at.index))
    }
}
