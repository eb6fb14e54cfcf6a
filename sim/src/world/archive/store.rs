//! An object store in memory, whose clock is right.

use std::collections::BTreeMap;
use std::ops::Bound::Excluded;

use bytes::Bytes;
use detcd_core::archive::{MISSING, Objects as _, Page, Reply, Request};

use crate::history::Nanos;
use crate::mark::Mark;
use crate::observe::{ArchiveChange, KernelEvent};
use crate::plan::ArchivePlan;
use crate::world::World;

/// The objects, and their modification times.
#[derive(Default)]
pub(super) struct Store {
    pub objects: BTreeMap<String, Bytes>,
    /// What is served in place of some of them.
    pub damaged: BTreeMap<String, Bytes>,
    modified_ms: BTreeMap<String, u64>,
    /// While it has a limit: its size, and when the operator enlarges it.
    pub limit: Option<(usize, Nanos)>,
}

impl Store {
    pub fn bytes(&self) -> usize {
        self.objects.values().map(Bytes::len).sum()
    }

    pub fn lacks_space_for(&self, request: &Request) -> bool {
        let Request::Put { body, .. } = request else { return false };
        self.limit.is_some_and(|(bytes_max, _)| self.bytes() + body.len() > bytes_max)
    }
}

impl World<'_> {
    /// Executes a request to the store. Returns `None` if it is denied, or is one to the cluster.
    pub(super) fn execute_in_store(&mut self, request: Request) -> Option<Reply> {
        let plan = self.archive_plan();
        if self.archiving.store.lacks_space_for(&request) {
            self.run.record.say(|| "the archive is full".into());
            self.run.mark(Mark::ArchiveFull);
            return None;
        }
        let Store { objects, damaged, modified_ms, limit } = &mut self.archiving.store;
        Some(match request {
            Request::ListHistories => Reply::Histories(objects.histories()),
            Request::List { dir, after } => {
                self.run.record.say(|| format!("lists the archive after {after}"));
                let listed = objects.range((Excluded(after), Excluded(format!("{dir}0"))));
                let mut listed = listed.map(|(name, _)| (name.clone(), modified_ms[name]));
                let objects = listed.by_ref().take(plan.page_names).collect();
                Reply::Page(Page { objects, has_more: listed.next().is_some() })
            }
            Request::Get { name } if !plan.denies_gets => {
                Reply::Object(damaged.get(&name).or(objects.get(&name)).cloned().ok_or(MISSING))
            }
            Request::Put { name, body } => {
                self.run.record.say(|| format!("stores {name} in the archive"));
                self.run.record.bytes(name.as_bytes());
                objects.insert(name.clone(), body);
                damaged.remove(&name);
                modified_ms.insert(name.clone(), ArchivePlan::true_unix_ms(self.run.now()));
                self.show_archive(ArchiveChange::Stored(&name));
                Reply::Done
            }
            Request::Delete { name } => {
                self.run.record.say(|| format!("deletes {name} from the archive"));
                self.run.record.bytes(name.as_bytes());
                self.run.mark(Mark::ArchiveObjectExpired);
                if limit.is_some() {
                    self.run.mark(Mark::ArchiveSpaceFreed);
                }
                objects.remove(&name);
                damaged.remove(&name);
                modified_ms.remove(&name);
                self.show_archive(ArchiveChange::Deleted(&name));
                Reply::Done
            }
            Request::Get { .. } | Request::CatchUp | Request::ReadPeerClock => return None,
        })
    }

    /// Shows the checkers the store.
    pub(super) fn show_archive(&mut self, change: ArchiveChange<'_>) {
        self.run.report(KernelEvent::Archive(&self.archiving.store.objects, change));
    }
}
