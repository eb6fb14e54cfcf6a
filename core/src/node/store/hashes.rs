//! MVCC hashes. They take too long for one step, so the driver computes them, one at a time.
//!
//! As in etcd, the hash of the store just before each of the last ten compactions is kept (contract, section 1.5
//! HashKV). A compaction's sweep visits only the records written since the previous compaction, but the hash covers all
//! of them. So it is computed from a view of the old store, which is immutable and does not block writers. Requests
//! wait until the hash is ready, so that fast and slow members give the same answer. After a restart or a snapshot, a
//! member answers from the records that remain. So it does for a compaction whose hash it has skipped for lack of
//! memory.

use std::collections::VecDeque;

use crate::effect::{Effect, Garbage, HashWork, Outputs};
use crate::input::MemoryUse;
use crate::pinned::is_negligible;
use crate::proto::detcdpeer::HashReply;
use crate::state_machine::StoreView;
use crate::types::{CallId, HashId, NodeId, Revision};

/// The number of compactions whose hash is kept, as in etcd.
const COMPACTIONS_MAX: usize = 10;

/// A hash is urgent once the writes since its start exceed one of this many parts of the store, and this size. The
/// memory that its view keeps from being freed grows with them.
const WRITTEN_PARTS: u64 = 16;
const WRITTEN_BYTES_MIN: u64 = 8 << 20;

/// The origin of a request for a hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HashRequester {
    /// A client that wants the hash of a recent compaction. Other HashKV calls are served as reads.
    Client(CallId),
    /// A member that runs a corruption check, which may be this one.
    Member(NodeId),
}

/// A recent compaction and its hash.
struct Compaction {
    revision: Revision,
    /// The revision of the previous compaction.
    compacted: Revision,
    hash: OfCompaction,
}

enum OfCompaction {
    /// The hash still has to be computed, from this view of the store before the compaction.
    Due(StoreView),
    /// The driver is computing the hash.
    Begun,
    Taken(u32),
}

/// The hashes that are computed, in progress or requested.
#[derive(Default)]
pub(crate) struct Hashes {
    /// The recent compactions, oldest first. Their hashes are computed in this order.
    compactions: VecDeque<Compaction>,
    requesters: Vec<(HashRequester, Revision)>,
    /// The computation that the driver is running, with its reply except for the hash.
    begun: Option<(HashId, HashReply)>,
    /// The last computed hash that is not a compaction's, until it has been sent.
    taken: Option<HashReply>,
    last_id: HashId,
    /// The [`written_bytes`] beyond which the running computation is urgent.
    written_bytes_max: u64,
}

impl Hashes {
    /// Records a compaction at `revision`, and keeps `before`, the view just before it, to compute its hash.
    pub(crate) fn compacted(&mut self, revision: Revision, before: StoreView, out: &mut Outputs) {
        let compacted = before.store.mvcc.compacted();
        self.compactions.push_back(Compaction { revision, compacted, hash: OfCompaction::Due(before) });
        if self.compactions.len() > COMPACTIONS_MAX {
            self.compactions.pop_front().into_iter().for_each(|oldest| discard(oldest, out));
        }
    }

    /// While memory is scarce, skips the hashes of earlier compactions that have not begun. Their views would keep all
    /// that has been swept since, if compactions come faster than their hashes.
    pub(crate) fn skip_overdue(&mut self, view: &StoreView, memory: MemoryUse, out: &mut Outputs) {
        let is_overdue = |compaction: &Compaction| match &compaction.hash {
            OfCompaction::Due(before) if compaction.revision < view.compacted() => {
                !is_negligible(view.swept_bytes().saturating_sub(before.swept_bytes()), memory)
            }
            _ => false,
        };
        while memory.reaches(MemoryUse::WARNING_PERCENT)
            && let Some(at) = self.compactions.iter().position(is_overdue)
        {
            discard(self.compactions.remove(at).expect("it was found"), out);
        }
    }

    /// Drops all hashes. Called when a snapshot replaces the store.
    pub(crate) fn forget(&mut self, out: &mut Outputs) {
        self.compactions.drain(..).for_each(|compaction| discard(compaction, out));
        (self.begun, self.taken) = (None, None);
    }

    /// Returns whether a recent compaction was at `revision`. Its hash may not be computed yet.
    pub(crate) fn has_compaction(&self, revision: Revision) -> bool {
        self.compactions.iter().any(|compaction| compaction.revision == revision)
    }

    /// Returns the revision of the latest compaction whose hash is kept.
    pub(crate) fn last_compaction(&self) -> Option<Revision> {
        self.compactions.back().map(|compaction| compaction.revision)
    }

    /// Requests the hash at `revision`, to be computed once that revision is applied. Replaces any earlier request from
    /// the same requester.
    pub(crate) fn request(&mut self, requester: HashRequester, revision: Revision) {
        self.requesters.retain(|(other, _)| *other != requester);
        self.requesters.push((requester, revision));
    }

    /// Stores a hash that the driver has computed. Ignores the result of an obsolete computation.
    pub(crate) fn hashed(&mut self, id: HashId, hash: u32) {
        let Some((_, begun)) = self.begun.take_if(|(begun, _)| *begun == id) else { return };
        let is_begun = |compaction: &&mut Compaction| matches!(compaction.hash, OfCompaction::Begun);
        match self.compactions.iter_mut().find(is_begun) {
            Some(compaction) => compaction.hash = OfCompaction::Taken(hash),
            None => self.taken = Some(HashReply { hash, ..begun }),
        }
    }

    fn is_compaction_due(&self) -> bool {
        self.compactions.back().is_some_and(|last| matches!(last.hash, OfCompaction::Due(_)))
    }

    /// See [`crate::Node::is_hash_urgent`].
    pub(crate) fn is_urgent(&self, view: &StoreView, is_memory_scarce: bool) -> bool {
        let is_awaited = !self.requesters.is_empty() || self.is_compaction_due();
        self.begun.is_some() && (is_awaited || is_memory_scarce || written_bytes(view) > self.written_bytes_max)
    }

    /// Returns whether a computation holds a view of the store, or will get one that is kept for it.
    pub(crate) fn holds_view(&self) -> bool {
        self.begun.is_some() || self.is_compaction_due()
    }

    /// Returns whether a request waits, or a computation can start.
    pub(crate) fn has_work(&self) -> bool {
        let waits = self.begun.is_none() && self.is_compaction_due();
        waits || !self.requesters.is_empty() || self.taken.is_some()
    }

    /// Returns the reply for `revision`, or `None` if its hash is not computed yet.
    fn known(&self, view: &StoreView, revision: Revision) -> Option<HashReply> {
        if let Some(compaction) = self.compactions.iter().find(|compaction| compaction.revision == revision) {
            return match compaction.hash {
                OfCompaction::Taken(hash) => Some(HashReply { revision, compacted: compaction.compacted, hash }),
                OfCompaction::Due(_) | OfCompaction::Begun => None,
            };
        }
        let is_gone = revision < view.compacted();
        let gone = is_gone.then(|| HashReply { revision, compacted: view.compacted(), hash: 0 });
        self.taken.filter(|taken| taken.revision == revision).or(gone)
    }

    /// Removes and returns the requests that can be answered now, each with its reply.
    pub(crate) fn take_answerable(&mut self, view: &StoreView) -> Vec<(HashRequester, HashReply)> {
        let mut answerable = Vec::new();
        for (requester, revision) in std::mem::take(&mut self.requesters) {
            match self.known(view, revision) {
                Some(known) => answerable.push((requester, known)),
                None => self.requesters.push((requester, revision)),
            }
        }
        self.taken = None;
        answerable
    }

    /// Asks the driver for the next hash. Compactions go first, because their views keep deleted records in memory.
    pub(crate) fn begin(&mut self, view: &StoreView, out: &mut Outputs) {
        if self.begun.is_some() {
            return;
        }
        let due = self.compactions.iter_mut().find(|compaction| matches!(compaction.hash, OfCompaction::Due(_)));
        let next = match due {
            Some(compaction) => match std::mem::replace(&mut compaction.hash, OfCompaction::Begun) {
                OfCompaction::Due(before) => Some((before, compaction.revision)),
                OfCompaction::Begun | OfCompaction::Taken(_) => unreachable!("it is due"),
            },
            None => {
                let asked = self.requesters.iter().find(|(_, revision)| *revision <= view.revision());
                asked.map(|(_, revision)| (view.clone(), *revision))
            }
        };
        let Some((view, revision)) = next else { return };
        let id = HashId(self.last_id.0 + 1);
        self.last_id = id;
        self.written_bytes_max = written_bytes(&view) + (view.resident_bytes() / WRITTEN_PARTS).max(WRITTEN_BYTES_MIN);
        self.begun = Some((id, HashReply { revision, compacted: view.store.mvcc.compacted(), hash: 0 }));
        out.effects.push(Effect::Hash(HashWork { id, view, revision }));
    }
}

/// Returns the stored size of all records that the store has had since it was loaded.
fn written_bytes(view: &StoreView) -> u64 {
    view.resident_bytes() + view.swept_bytes()
}

/// Passes a compaction's view to the driver to drop, since that may free many records.
fn discard(compaction: Compaction, out: &mut Outputs) {
    if let OfCompaction::Due(before) = compaction.hash {
        out.effects.push(Effect::Discard(Garbage(before)));
    }
}
