//! Finds the records that a read returns, in steps whose cost is known beforehand, and without reading their values.
//! The result encodes to the same bytes as the response of [`super::read::execute`].

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;

use super::encoder::Encoder;
use crate::contract::{ReadRequest, Status};
use crate::key_range::KeyRange;
use crate::proto::etcdserverpb as pb;
use crate::proto::etcdserverpb::compare::CompareTarget;
use crate::proto::etcdserverpb::request_op::Request as Op;
use crate::state_machine::mvcc::ReadAt;
use crate::state_machine::range::{self, Fields, Selection, value_cost};
use crate::state_machine::store::{Store, header};
use crate::state_machine::txn::decide;
use crate::state_machine::{Asker, Put, ReadError, Record, StoreView};
use crate::types::Revision;

/// A `Range`, `Txn` or `DeleteRange` whose response is being planned.
#[derive(Debug)]
pub struct Planner {
    request_bytes: usize,
    is_of_write: bool,
    /// The store to read. A transaction that writes is executed on a private copy.
    store: Arc<Store>,
    /// The logical size of the view. The private copy grows by the records that only it holds.
    shared_bytes: i64,
    header: pb::ResponseHeader,
    steps: VecDeque<Step>,
    /// The responses so far of each unfinished transaction, outermost first.
    open: Vec<Encoder>,
    totals: Totals,
}

#[derive(Debug)]
enum Step {
    /// An operation. For a transaction, this evaluates all compares, and yields the remaining steps.
    Op(Op),
    BeginTxn,
    EndTxn {
        succeeded: bool,
    },
}

/// How much one call of [`Planner::advance`] may do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effort {
    /// Visit at most this many keys, and no range at an older revision, whose cost also depends on the changes since.
    Latest(usize),
    /// Visit at most this many keys.
    Keys(usize),
    /// Take one step, whatever it costs: one operation, or the compares of a transaction.
    Step,
}

/// The result of [`Planner::advance`].
#[derive(Debug)]
pub enum Progress {
    /// The response is ready to be encoded.
    Done(Encoder, Totals),
    /// The effort is spent.
    Paused(Planner),
    /// The next step alone needs more effort.
    Blocked(Planner),
}

/// What a response contains.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// The number of range operations.
    pub ranges: u64,
    /// The number of keys that ranges and deletions return.
    pub keys: usize,
    /// The size of those keys and their values.
    pub bytes: usize,
    /// The number of deleted keys.
    pub deleted: u64,
    /// The lowest revision that a range names.
    pub oldest_revision: Option<Revision>,
    /// The number of keys that were visited. A sort, a filter or a compare visits more than it returns.
    pub scanned: u64,
}

impl Planner {
    /// Returns whether a request may return more than one value, and so is worth planning.
    pub fn takes(request: &ReadRequest) -> bool {
        match request {
            ReadRequest::Range(range) => !range.range_end.is_empty(),
            other => matches!(other, ReadRequest::Txn(_) | ReadRequest::DeleteRange(_)),
        }
    }

    /// Starts to plan, in O(1). The arguments are those of [`super::read::execute`].
    ///
    /// # Panics
    /// Panics unless the request is a `Range`, `Txn` or `DeleteRange`.
    pub fn new(view: StoreView, request: ReadRequest, header: pb::ResponseHeader) -> Planner {
        let is_of_write = super::read::is_of_write(&request);
        let op = match request {
            ReadRequest::Range(range) => Op::RequestRange(range),
            ReadRequest::Txn(txn) => Op::RequestTxn(txn),
            ReadRequest::DeleteRange(delete) => Op::RequestDeleteRange(delete),
            other => panic!("only reads of keys are planned, not {other:?}"),
        };
        Planner {
            request_bytes: op.encoded_len(),
            is_of_write,
            shared_bytes: view.logical_bytes().0,
            store: view.store,
            header,
            steps: [Step::Op(op)].into(),
            open: Vec::new(),
            totals: Totals::default(),
        }
    }

    /// Returns the size of the records that only the private copy of a writing transaction holds.
    pub fn written_bytes(&self) -> usize {
        usize::try_from(self.store.mvcc.logical_bytes().0 - self.shared_bytes).expect("a transaction sweeps no records")
    }

    /// Returns the memory that the request and its plan take so far, without what they share with the store.
    pub fn held_bytes(&self) -> usize {
        self.request_bytes
            + self.written_bytes()
            + self.steps.capacity() * size_of::<Step>()
            + self.open.iter().map(Encoder::held_bytes).sum::<usize>()
    }

    /// Takes as many steps as `effort` allows.
    ///
    /// # Errors
    /// Fails as [`super::read::execute`] does.
    pub fn advance(self, effort: Effort) -> Result<Progress, Status> {
        self.try_advance(effort).map_err(|error| error.status())
    }

    /// Like [`Planner::advance`], with an error that names the value that cannot be read.
    ///
    /// # Errors
    /// Fails as [`super::read::try_execute`] does.
    pub fn try_advance(self, effort: Effort) -> Result<Progress, ReadError> {
        let is_of_write = self.is_of_write;
        self.take_steps(effort).map_err(|error| if is_of_write { error.after_write() } else { error })
    }

    fn take_steps(mut self, mut effort: Effort) -> Result<Progress, ReadError> {
        let mut has_advanced = false;
        loop {
            if let Step::Op(op) = &self.steps[0] {
                match self.spend(effort, op)? {
                    Some(left) => (effort, has_advanced) = (left, true),
                    None if has_advanced => return Ok(Progress::Paused(self)),
                    None => return Ok(Progress::Blocked(self)),
                }
            }
            let Some((tag, response)) = self.step()? else { continue };
            let Some(earlier) = self.open.pop() else {
                return Ok(Progress::Done(response.of_write(self.is_of_write), self.totals));
            };
            self.open.push(earlier.then(response.nested(tag).nested(3)));
        }
    }

    /// Returns the effort that is left after `op`, or `None` if it is not enough.
    fn spend(&self, effort: Effort, op: &Op) -> Result<Option<Effort>, Status> {
        let mvcc = &self.store.mvcc;
        let cost = |keys_max| match op {
            Op::RequestRange(request) => range::cost(mvcc, request, keys_max),
            Op::RequestPut(put) => Ok(WRITE_COST + self.scan_cost(&put.key, &Bytes::new(), put.ignore_value, keys_max)),
            Op::RequestDeleteRange(delete) => Ok(WRITE_COST * range::cost(mvcc, &keys_of(delete), keys_max)?),
            Op::RequestTxn(txn) => Ok(self.compare_cost(txn, keys_max)),
        };
        let is_old = |revision| (1..mvcc.newest_revision()).contains(&revision);
        let is_past = matches!(op, Op::RequestRange(range) if is_old(range.revision) && !range.range_end.is_empty());
        Ok(match effort {
            Effort::Step => Some(Effort::Keys(0)),
            Effort::Latest(_) if is_past => None,
            Effort::Latest(keys) => keys.checked_sub(cost(keys)?).map(Effort::Latest),
            Effort::Keys(keys) => keys.checked_sub(cost(keys)?).map(Effort::Keys),
        })
    }

    /// Returns the cost of the compares in all branches, or some number above `keys_max`.
    fn compare_cost(&self, txn: &pb::TxnRequest, keys_max: usize) -> usize {
        let mut cost = 1 + txn.success.len() + txn.failure.len();
        for compare in &txn.compare {
            let Some(left) = keys_max.checked_sub(cost) else { return cost };
            cost += self.scan_cost(&compare.key, &compare.range_end, compare.target() == CompareTarget::Value, left);
        }
        for op in txn.success.iter().chain(&txn.failure) {
            if let (Some(Op::RequestTxn(nested)), Some(left)) = (&op.request, keys_max.checked_sub(cost)) {
                cost += self.compare_cost(nested, left);
            }
        }
        cost
    }

    fn scan_cost(&self, key: &Bytes, range_end: &Bytes, reads_values: bool, keys_max: usize) -> usize {
        let (mvcc, keys) = (&self.store.mvcc, KeyRange::new(key, range_end));
        1 + match keys {
            _ if reads_values => value_cost(mvcc, &keys, ReadAt::Latest, keys_max),
            KeyRange::One(_) => 0,
            _ => mvcc.count(&keys, ReadAt::Latest),
        }
    }

    /// Takes the next step. If that completes a response, returns it with its tag in a `ResponseOp`.
    fn step(&mut self) -> Result<Option<(u32, Encoder)>, ReadError> {
        Ok(match self.steps.pop_front().expect("the last step completes the response") {
            Step::Op(Op::RequestRange(request)) => {
                let selection = self.select(&request)?;
                self.totals.ranges += 1;
                if request.revision > 0 && self.totals.oldest_revision.is_none_or(|oldest| request.revision < oldest) {
                    self.totals.oldest_revision = Some(request.revision);
                }
                Some((1, Encoder::range(self.header(0), selection)))
            }
            Step::Op(Op::RequestPut(put)) => {
                let previous = Arc::make_mut(&mut self.store).try_put(&Put::from(&put), Asker::Waits)?;
                let head = Encoder::of(&pb::PutResponse { header: self.header(0), prev_kv: None });
                Some((2, head.then(Encoder::key_values(2, Vec::from_iter(previous), Fields::ALL))))
            }
            Step::Op(Op::RequestDeleteRange(delete)) => Some((3, self.delete(&delete)?)),
            Step::Op(Op::RequestTxn(txn)) => {
                let path = decide(&self.store, &txn, &mut self.totals.scanned)?;
                self.follow(txn, &mut path.into_iter());
                None
            }
            Step::BeginTxn => {
                self.open.push(Encoder::default());
                None
            }
            Step::EndTxn { succeeded } => {
                let responses = self.open.pop().expect("the transaction has begun");
                // Only the outermost transaction fills its header, as in etcd.
                let header = if self.open.is_empty() { self.header(0) } else { Some(Default::default()) };
                Some((4, Encoder::of(&pb::TxnResponse { header, succeeded, responses: Vec::new() }).then(responses)))
            }
        })
    }

    /// Queues the operations of the branches on `path`.
    fn follow(&mut self, txn: pb::TxnRequest, path: &mut impl Iterator<Item = bool>) {
        let succeeded = path.next().expect("the path has a turn for every transaction");
        self.steps.push_back(Step::BeginTxn);
        for op in if succeeded { txn.success } else { txn.failure } {
            match op.request.expect("validation rejects an empty operation") {
                Op::RequestTxn(nested) => self.follow(nested, path),
                op => self.steps.push_back(Step::Op(op)),
            }
        }
        self.steps.push_back(Step::EndTxn { succeeded });
    }

    fn delete(&mut self, delete: &pb::DeleteRangeRequest) -> Result<Encoder, ReadError> {
        let previous = pb::RangeRequest { count_only: !delete.prev_kv, ..keys_of(delete) };
        let Selection { records, count: deleted, .. } = self.select(&previous)?;
        self.totals.deleted += deleted.unsigned_abs();
        // Only later operations of a transaction need to see the deletion.
        let header = if self.open.is_empty() {
            self.header(i64::from(deleted > 0))
        } else {
            Arc::make_mut(&mut self.store).delete_range(delete).header
        };
        let head = Encoder::of(&pb::DeleteRangeResponse { header, deleted, prev_kvs: Vec::new() });
        Ok(head.then(Encoder::key_values(3, records, Fields::ALL)))
    }

    fn select(&mut self, request: &pb::RangeRequest) -> Result<Selection<Record>, ReadError> {
        let selection = range::select(&self.store.mvcc, request)?.detach();
        let bytes = |record: &Record| record.key().len() + if request.keys_only { 0 } else { record.value_len() };
        self.totals.keys += selection.records.len();
        self.totals.scanned += selection.scanned as u64;
        self.totals.bytes += selection.records.iter().map(bytes).sum::<usize>();
        Ok(selection)
    }

    /// Returns the header of a response, `ahead` revisions after the store's. Inside a transaction it has nothing else.
    fn header(&self, ahead: i64) -> Option<pb::ResponseHeader> {
        let revision = self.store.mvcc.newest_revision() + ahead;
        if self.open.is_empty() { Some(pb::ResponseHeader { revision, ..self.header }) } else { header(revision) }
    }
}

/// Writing a key takes about as long as visiting this many.
const WRITE_COST: usize = 16;

fn keys_of(delete: &pb::DeleteRangeRequest) -> pb::RangeRequest {
    pb::RangeRequest { key: delete.key.clone(), range_end: delete.range_end.clone(), ..Default::default() }
}
