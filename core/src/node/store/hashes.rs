//! Hashes of the history, which take too long for a step: the driver takes them, one at a time.
//!
//! Each of the last ten compactions leaves the hash of what was there just before it, as in etcd (contract, section 1.5
//! HashKV). The slices of a compaction look only at what was written since the one before, and the hash covers
//! everything; so it is taken of the store as it was, whose view is kept until then. Writers do not notice: they leave
//! every view alone. Who asks meanwhile waits, so that all members answer alike, however fast they are. A member that
//! was restarted, or took a snapshot, answers from what is left.

use std::collections::VecDeque;

use crate::contract::{Response, Status};
use crate::effect::{Effect, Garbage, HashWork, Outputs};
use crate::mark::Mark;
use crate::node::clients::Clients;
use crate::node::context::NodeContext;
use crate::node::log::Log;
use crate::node::store::Store;
use crate::peer::Body;
use crate::proto::detcdpeer::HashReply;
use crate::proto::etcdserverpb as etcd;
use crate::state_machine::StoreView;
use crate::types::{CallId, HashId, NodeId, Revision};

/// How many compactions leave a hash, as in etcd.
const COMPACTIONS_MAX: usize = 10;

/// Who wants to know a hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HashRequester {
    /// A client, of what a compaction left behind. Others are told by a read.
    Client(CallId),
    /// A member that compares the others with itself; this one, too.
    Member(NodeId),
}

/// What a compaction leaves behind.
struct Compaction {
    revision: Revision,
    /// The compaction before it.
    compacted: Revision,
    hash: OfCompaction,
}

enum OfCompaction {
    /// It is still to be taken, of the store before the compaction.
    Due(StoreView),
    /// The driver takes it.
    Begun,
    Taken(u32),
}

/// The hashes that are known, are taken, or are wanted.
#[derive(Default)]
pub(crate) struct Hashes {
    /// Oldest first, which is also the order in which their hashes are taken.
    compactions: VecDeque<Compaction>,
    requesters: Vec<(HashRequester, Revision)>,
    /// The one that the driver takes, still without the hash.
    begun: Option<(HashId, HashReply)>,
    /// The last one that it took, if that is no compaction's, until it is told.
    taken: Option<HashReply>,
    last_id: HashId,
}

impl Hashes {
    /// The store was compacted at `revision`; `before` is what it was until then.
    pub(crate) fn compacted(&mut self, revision: Revision, before: StoreView, out: &mut Outputs) {
        let compacted = before.store.mvcc.compacted();
        self.compactions.push_back(Compaction { revision, compacted, hash: OfCompaction::Due(before) });
        if self.compactions.len() > COMPACTIONS_MAX {
            self.compactions.pop_front().into_iter().for_each(|oldest| discard(oldest, out));
        }
    }

    /// Another store takes the place of the one that all this is of.
    pub(crate) fn forget(&mut self, out: &mut Outputs) {
        self.compactions.drain(..).for_each(|compaction| discard(compaction, out));
        (self.begun, self.taken) = (None, None);
    }

    /// Whether a compaction at `revision` has left a hash, which may have to be taken yet.
    pub(crate) fn has_compaction(&self, revision: Revision) -> bool {
        self.compactions.iter().any(|compaction| compaction.revision == revision)
    }

    /// The revision of the last compaction that has left a hash.
    pub(crate) fn last_compaction(&self) -> Option<Revision> {
        self.compactions.back().map(|compaction| compaction.revision)
    }

    /// Somebody wants to know the hash up to a revision, as soon as that is applied. A member has one wish at a time.
    pub(crate) fn request(&mut self, requester: HashRequester, revision: Revision) {
        self.requesters.retain(|(other, _)| *other != requester);
        self.requesters.push((requester, revision));
    }

    /// The driver took a hash.
    pub(crate) fn hashed(&mut self, id: HashId, hash: u32) {
        let Some((_, begun)) = self.begun.take_if(|(begun, _)| *begun == id) else { return };
        let is_begun = |compaction: &&mut Compaction| matches!(compaction.hash, OfCompaction::Begun);
        match self.compactions.iter_mut().find(is_begun) {
            Some(compaction) => compaction.hash = OfCompaction::Taken(hash),
            None => self.taken = Some(HashReply { hash, ..begun }),
        }
    }

    fn has_work(&self) -> bool {
        let is_due = |last: &Compaction| matches!(last.hash, OfCompaction::Due(_));
        let waits = self.begun.is_none() && self.compactions.back().is_some_and(is_due);
        waits || !self.requesters.is_empty() || self.taken.is_some()
    }

    /// What can be told of the history up to `revision`; `None` if it is to be waited for.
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

    /// Takes out who can be told.
    fn take_answerable(&mut self, view: &StoreView) -> Vec<(HashRequester, HashReply)> {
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

    /// Has the next hash taken: those of compactions first, as they keep what was swept.
    fn begin(&mut self, view: &StoreView, out: &mut Outputs) {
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
        self.begun = Some((id, HashReply { revision, compacted: view.store.mvcc.compacted(), hash: 0 }));
        out.effects.push(Effect::Hash(HashWork { id, view, revision }));
    }
}

/// What was swept since may go with the view.
fn discard(compaction: Compaction, out: &mut Outputs) {
    if let OfCompaction::Due(before) = compaction.hash {
        out.effects.push(Effect::Discard(Garbage(before)));
    }
}

impl Store {
    /// Tells the hashes that are known, and has the next one taken.
    pub(crate) fn advance_hashes(&mut self, ctx: &NodeContext, clients: &mut Clients, log: &Log, out: &mut Outputs) {
        if !self.hashes.has_work() {
            return;
        }
        for (requester, known) in self.hashes.take_answerable(self.state.as_view()) {
            match requester {
                HashRequester::Client(call) => {
                    let HashReply { revision: hash_revision, compacted: compact_revision, hash } = known;
                    if compact_revision > hash_revision {
                        clients.reply(call, Err(Status::Compacted), out);
                        continue;
                    }
                    let header = Some(self.header(ctx, log));
                    let response = etcd::HashKvResponse { header, hash, compact_revision, hash_revision };
                    out.mark(Mark::HashOfCompaction);
                    clients.reply(call, Ok(Response::HashKv(response)), out);
                }
                HashRequester::Member(member) if member == ctx.config.node_id => {
                    self.comparison.on_reply(member, known)
                }
                HashRequester::Member(member) => ctx.send_peer(member, Body::HashReply(known), out),
            }
        }
        self.hashes.begin(self.state.as_view(), out);
    }
}
