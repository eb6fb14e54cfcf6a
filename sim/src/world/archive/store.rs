//! An object store in memory, whose clock is right.

use std::collections::BTreeMap;
use std::ops::Bound::Excluded;

use bytes::Bytes;
use detcd_core::archive::{MISSING, Objects as _, Page, Reply, Request};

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
}

impl World<'_> {
    /// Executes a request to the store. Returns `None` if it is denied, or is one to the cluster.
    pub(super) fn execute_in_store(&mut self, request: Request) -> Option<Reply> {
        let plan = self.archive_plan();
        let Store { objects, damaged, modified_ms } = &mut self.archiving.store;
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
