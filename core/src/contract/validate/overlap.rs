//! Rejects transactions that write a key twice (contract, section 1.1; `scenarios/bugs/txn-overlap-unchecked`).

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::contract::Status;
use crate::key_range::KeyRange;
use crate::proto::etcdserverpb as pb;
use crate::proto::etcdserverpb::request_op::Request as Op;

/// What a list of operations may write, whatever branches its nested transactions take.
#[derive(Default)]
struct Writes<'a> {
    puts: BTreeSet<&'a Bytes>,
    deletes: Vec<KeyRange>,
}

/// Rejects a branch that puts a key twice, or both puts and deletes it, at any nesting depth. Deletions may overlap,
/// and so may the two branches of a nested transaction, since only one of them runs.
pub(super) fn check(operations: &[pb::RequestOp]) -> Result<(), Status> {
    if may_collide(operations) { writes(operations).map(|_| ()) } else { Ok(()) }
}

/// Returns whether a branch has several writes or a nested transaction. Most have neither, and need no allocation.
fn may_collide(operations: &[pb::RequestOp]) -> bool {
    let mut others = operations.iter().flat_map(|op| &op.request).filter(|op| !matches!(op, Op::RequestRange(_)));
    matches!(others.next(), Some(Op::RequestTxn(_))) || others.next().is_some()
}

fn writes(operations: &[pb::RequestOp]) -> Result<Writes<'_>, Status> {
    let mut all = Branch::default();
    for operation in operations {
        match &operation.request {
            Some(Op::RequestPut(put)) => {
                all.add(Writes { puts: BTreeSet::from([&put.key]), deletes: Vec::new() })?;
            }
            Some(Op::RequestDeleteRange(delete)) => {
                let range = KeyRange::new(&delete.key, &delete.range_end);
                all.add(Writes { puts: BTreeSet::new(), deletes: vec![range] })?;
            }
            Some(Op::RequestTxn(nested)) => {
                let mut either = writes(&nested.success)?;
                let failure = writes(&nested.failure)?;
                either.puts.extend(failure.puts);
                either.deletes.extend(failure.deletes);
                all.add(either)?;
            }
            Some(Op::RequestRange(_)) | None => {}
        }
    }
    all.finish()
}

/// The operations of one branch. Each deletion is looked up once among the puts before it, and once among those after
/// it, so that the work is not quadratic.
#[derive(Default)]
struct Branch<'a> {
    puts: BTreeSet<&'a Bytes>,
    operations: Vec<Writes<'a>>,
}

impl<'a> Branch<'a> {
    /// Adds what the next operation may write, unless it collides with an earlier put.
    fn add(&mut self, next: Writes<'a>) -> Result<(), Status> {
        if next.deletes_any(&self.puts) || !next.puts.iter().all(|key| self.puts.insert(*key)) {
            return Err(Status::DuplicateKey);
        }
        self.operations.push(next);
        Ok(())
    }

    /// Returns what the whole branch may write, unless a deletion collides with a later put.
    fn finish(mut self) -> Result<Writes<'a>, Status> {
        if self.operations.iter().all(|operation| operation.deletes.is_empty()) {
            return Ok(Writes { puts: self.puts, deletes: Vec::new() });
        }
        let mut later = self.operations.pop().unwrap_or_default();
        for operation in self.operations.into_iter().rev() {
            if operation.deletes_any(&later.puts) {
                return Err(Status::DuplicateKey);
            }
            later.puts.extend(operation.puts);
            later.deletes.extend(operation.deletes);
        }
        Ok(later)
    }
}

impl Writes<'_> {
    fn deletes_any(&self, keys: &BTreeSet<&Bytes>) -> bool {
        self.deletes
            .iter()
            .any(|range| keys.range::<Bytes, _>(range.start()..).next().is_some_and(|key| range.contains(key)))
    }
}
