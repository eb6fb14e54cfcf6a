//! Ranges, writes, transactions and compactions (contract, sections 1.1 and 6).

use bytes::Bytes;
use detcd_core::api::{Request, Response, Status, validate};
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::{Note, Role};
use detcd_sim::check::{has_effect, is_linearizable};
use detcd_sim::observe::{KernelEvent, Observation, StepInput};
use pb::compare::TargetUnion;
use pb::range_request::{SortOrder, SortTarget};
use pb::request_op::Request as Op;
use pb::response_op::Response as OpResponse;

use super::claim::{Applied, Claim, Part, Table, only, set};
use super::facts::{Facts, Operation, execute};

pub const PARTS: &[Part] = &[range_options, revisions, writes, transactions, compares, compactions];

const KEYS: &str = "
nodes = 1
phases = { faults_ms = 8000 }
workload = { ops_per_second = 150, mix = { get = 5, range = 25, history = 20, read_txn = 8, compact = 4, watch = 0 } }
";

const AUTO_COMPACTION: &str = "
nodes = 1
phases = { faults_ms = 3000 }
knobs = { auto_compaction_ms = 1000, auto_compaction_revisions = 5 }
workload = { mix = { put = 1, others = 0 } }
";

impl Claim<'_> {
    /// Answers a range with the true result of a slightly different one.
    fn misread(self, edit: fn(&mut pb::RangeRequest) -> Applied) {
        self.response(move |facts, op, response| {
            let mut range = variant!(Request::Range, &op.request).clone();
            edit(&mut range)?;
            let header = *response.header()?;
            *response = execute(facts.views.get(&header.revision)?, &Request::Range(range))?;
            set(response.header_mut(), Some(header))
        });
    }
}

/// Answers a linearizable read from the store before the last write that its own client has seen.
fn read_stale(facts: &Facts, op: &Operation, response: &mut Response) -> Applied {
    only(is_linearizable(&op.request))?;
    let revision = facts.headers.get(&op.client)?.revision - 1;
    only(revision + 1 == op.view.revision())?;
    set(response, execute(facts.views.get(&revision)?, &op.request)?)
}

fn first_put(txn: &pb::TxnRequest) -> Option<&pb::PutRequest> {
    Some(variant!(Op::RequestPut, txn.success.first()?.request.as_ref()?))
}

fn range_options(table: &mut Table) {
    table.select("serializability", KEYS);
    table.requires("1.1 range_end", "A range includes the key at its end.").misread(|range| {
        only(range.range_end.len() > 1)?;
        let end = [&range.range_end[..], b"\0"].concat();
        set(&mut range.range_end, end.into())
    });
    table.requires("1.1 count", "The count of a range stops at its limit.").response(|_, _, response| {
        let range = variant!(Response::Range, response);
        range.count = range.kvs.len() as i64;
        only(range.more)
    });
    table.requires("1.1 limit", "A range returns one key more than its limit.").misread(|range| {
        range.limit += 1;
        only(range.limit > 1)
    });
    table
        .requires("1.1 keys_only", "A range of keys only has values.")
        .misread(|range| set(&mut range.keys_only, false));
    table.requires("1.1 min_ and max_ revisions", "A filter omits the key at its minimum.").misread(|range| {
        range.min_mod_revision += range.min_mod_revision.signum();
        range.min_create_revision += range.min_create_revision.signum();
        Some(())
    });
    table.requires("1.1 Sort", "A sort target without a sort order is ignored.").misread(|range| {
        only(range.sort_order() == SortOrder::None)?;
        set(&mut range.sort_target, SortTarget::Key.into())
    });
    table.forbids("1.1 Sort", "A range with an unknown sort order succeeds.").request(|_, request| {
        let range = variant!(Request::Range, request);
        range.sort_order = 3;
        only(range.range_end.is_empty() && range.revision == 0)
    });
    table.requires("1 Encoding", "A response with many keys lacks the last one.").response(|_, _, response| {
        let range = variant!(Response::Range, response);
        range.kvs.pop();
        only(range.kvs.len() > 8)
    });
    table
        .requires("1.1 Empty key; 2 InvalidArgument", "A range from the zero byte fails as if it had no key.")
        .fail(Status::EmptyKey, |_, op| only(variant!(Request::Range, &op.request).key == "\0"));
}

fn revisions(table: &mut Table) {
    table.select("serializability", KEYS);
    table.requires("1.1 Revision; 2 OutOfRange", "A read at the compacted revision itself fails.").fail(
        Status::Compacted,
        |facts, op| {
            let revision = variant!(Request::Range, &op.request).revision;
            only(revision > 0 && revision == facts.view.compacted())
        },
    );
    let rules = "1.1 Revision; 2 OutOfRange; 6 Leases and compactions";
    table.forbids(rules, "A read just below the compacted revision succeeds.").succeed(
        Status::Compacted,
        |facts, op| {
            let range = variant!(Request::Range, &op.request);
            only(!range.serializable && range.revision == op.view.compacted() - 1)?;
            execute(facts.views.get(&range.revision)?, &op.request)
        },
    );
    table.requires("1.1 Header", "The header has the older revision that was read.").response(|_, op, response| {
        let range = variant!(Request::Range, &op.request);
        only(!range.serializable && (1..op.view.revision()).contains(&range.revision))?;
        set(&mut response.header_mut().as_mut()?.revision, range.revision)
    });
    table.requires("6 Prefix ranges and transactions", "A page of a list ignores its revision.").misread(|range| {
        range.revision = 0;
        only(range.limit > 0 && !range.range_end.is_empty())
    });
    let rule = "1.1 serializable, and linearizable by default";
    table.forbids(rule, "A linearizable range is one revision behind.").response(|facts, op, response| {
        only(variant!(Request::Range, &op.request).revision == 0)?;
        read_stale(facts, op, response)
    });
    let rule = "1.1 Read-only transactions";
    table.forbids(rule, "A linearizable transaction is one revision behind.").response(|facts, op, response| {
        only(validate::is_read_only(variant!(Request::Txn, &op.request)))?;
        read_stale(facts, op, response)
    });

    table.select("revisions", KEYS);
    let rule = "6 Header revisions never decrease";
    table.forbids(rule, "A serializable range is one revision behind the last response.").response(
        |facts, op, response| {
            only(variant!(Request::Range, &op.request).serializable)?;
            let last = facts.headers.get(&op.client).filter(|last| last.revision > 1)?;
            set(&mut response.header_mut().as_mut()?.revision, last.revision - 1)
        },
    );

    table.select("contents", KEYS);
    table.requires("1.5 Hash, HashKV", "One bit of the result of HashKV differs.").response(|_, _, response| {
        variant!(Response::HashKv, response).hash ^= 1;
        Some(())
    });
}

fn writes(table: &mut Table) {
    table.select("serializability", KEYS);
    table.requires("1.1 Put", "A put does not increase the version of its key.").revision(|_, events| {
        let kv = events.first_mut()?.kv.as_mut()?;
        kv.version -= 1;
        only(kv.version > 0)
    });
    table.forbids("1.1 Put", "A put with an unknown lease succeeds.").request(|_, request| {
        let put = variant!(Request::Put, request);
        put.lease = 404;
        only(!put.ignore_lease && !put.ignore_value)
    });
    let rule = "1.1 ignore_value, ignore_lease";
    table
        .requires(rule, "A put that keeps the value of an existing key does not find it.")
        .fail(Status::KeyNotFound, |_, op| only(variant!(Request::Put, &op.request).ignore_value));
    table.forbids(rule, "A put that keeps the lease of a missing key creates it.").request(|facts, request| {
        let put = variant!(Request::Put, request);
        put.ignore_lease = true;
        only(put.lease == 0 && !put.ignore_value && facts.view.get(&put.key).is_none())
    });
    table.requires("1.1 DeleteRange", "A deletion of several keys counts one too few.").response(|_, _, response| {
        let deletion = variant!(Response::DeleteRange, response);
        deletion.deleted -= 1;
        only(deletion.deleted > 0)
    });
    table
        .forbids("2 Other errors mean no effect", "A put that was applied fails with \"too many requests\".")
        .fail(Status::TooManyRequests, |_, op| only(matches!(op.request, Request::Put(_))));
}

fn transactions(table: &mut Table) {
    table.select("serializability", KEYS);
    table.requires("1.1 Transactions", "The response to the last range is missing.").response(|_, _, response| {
        let last = variant!(Response::Txn, response).responses.pop()?;
        only(matches!(last.response, Some(OpResponse::ResponseRange(_))))
    });
    let rule = "1.1 One write per key";
    table.requires(rule, "A put and a read of one key are refused as duplicates.").fail(
        Status::DuplicateKey,
        |_, op| {
            let txn = variant!(Request::Txn, &op.request);
            only(first_put(txn)?.key == variant!(Op::RequestRange, txn.failure.first()?.request.as_ref()?).key)
        },
    );
    table.forbids(rule, "A transaction succeeds whose other branch puts a key twice.").request(|_, request| {
        let txn = variant!(Request::Txn, request);
        only(txn.compare.is_empty() && first_put(txn)?.lease == 0)?;
        set(&mut txn.failure, vec![txn.success[0].clone(); 2])
    });
    table.requires("1.1 Atomicity", "The last put of a transaction is not applied.").revision(|_, events| {
        let last = events.pop()?.kv?;
        only(last.version > 0 && !events.is_empty())
    });
    table
        .forbids("1.1 Atomicity", "A transaction fails for its lease, but its write is applied.")
        .fail(Status::LeaseNotFound, |_, op| only(first_put(variant!(Request::Txn, &op.request))?.lease != 0));
    table.requires("1.1 One revision", "A range misses a put of its own transaction.").response(|_, op, response| {
        only(has_effect(response))?;
        let txn = variant!(Response::Txn, response);
        let revision = txn.header?.revision;
        let range = variant!(OpResponse::ResponseRange, txn.responses.last_mut()?.response.as_mut()?);
        let kv = range.kvs.iter_mut().find(|kv| kv.mod_revision == revision && !kv.value.is_empty())?;
        set(kv, op.view.get(&kv.key)?)
    });
}

fn compares(table: &mut Table) {
    table.select("serializability", KEYS);
    table.requires("1.1 Compares", "Compares that hold select the failure branch.").response(|_, op, response| {
        let txn = variant!(Request::Txn, &op.request);
        only(!txn.compare.is_empty() && txn.success.is_empty() && txn.failure.is_empty())?;
        set(&mut variant!(Response::Txn, response).succeeded, false)
    });
    table.forbids("1.1 Empty key; 2 InvalidArgument", "A compare without a key is accepted.").request(|_, request| {
        let txn = variant!(Request::Txn, request);
        let target_union = Some(TargetUnion::Version(0));
        txn.compare.push(pb::Compare { key: Bytes::new(), target_union, ..Default::default() });
        only(txn.success.len() == 1 && first_put(txn)?.lease == 0)
    });
    let rule = "6 Prefix ranges and transactions";
    table.forbids(rule, "A key is swapped although its mod revision differs by one.").request(|facts, request| {
        let txn = variant!(Request::Txn, request);
        let kv = facts.view.get(&first_put(txn)?.key)?;
        let [compare] = &mut txn.compare[..] else { return None };
        only(compare.key == kv.key && compare.target_union == Some(TargetUnion::ModRevision(kv.mod_revision)))?;
        set(&mut compare.target_union, Some(TargetUnion::ModRevision(kv.mod_revision - 1)))
    });
}

fn compactions(table: &mut Table) {
    table.select("serializability", KEYS);
    table
        .requires(
            "1.1 Compact; 6 Leases and compactions",
            "A compaction of the current revision fails as a future one.",
        )
        .fail(Status::FutureRevision, |_, op| {
            only(variant!(Request::Compact, &op.request).revision == op.view.revision())
        });
    table.forbids("1.1 Compact", "The compacted revision is compacted again.").succeed(Status::Compacted, |_, op| {
        only(variant!(Request::Compact, &op.request).revision == op.view.compacted())?;
        Some(Response::Compact(Default::default()))
    });

    table.select("compactions", AUTO_COMPACTION);
    let rule = "4 Auto-compaction";
    table.requires(rule, "The interval passes, and the leader proposes no compaction.").observation(
        |facts, what, show| {
            let Observation::Kernel(KernelEvent::Input(input)) = *what else { return None };
            only(
                facts.status(input.machine).role == Role::Leader && input.view.revision() > input.view.compacted() + 10,
            )?;
            let now = input.now + std::time::Duration::from_secs(1);
            show(Observation::Kernel(KernelEvent::Input(&StepInput { now, ..*input })))
        },
    );
    table.forbids(rule, "An auto-compaction retains one revision too few.").step(|_, step| {
        step.notes.iter_mut().find_map(|note| {
            let Note::CompactionProposed { revision, .. } = note else { return None };
            set(revision, *revision + 1)
        })
    });
}
