//! The allowlist of known differences between detcd and etcd. Any other difference fails the test.
//!
//! Each entry specifies in code exactly which part of two responses may differ, removes only that part, and counts the
//! occurrence. The rest of the responses must still be equal. `docs/reference/differences.md` gives the reasons.

mod overlaps;

use std::collections::{BTreeMap, BTreeSet};

use detcd_core::api::{Request, Response};
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use detcd_core::proto::etcdserverpb::request_op::Request as Op;
use detcd_core::proto::etcdserverpb::response_op::Response as OpResponse;
use detcd_core::proto::mvccpb::{Event, KeyValue, event::EventType};

use super::step::{Answer, Refusal};

macro_rules! known {
    ($($(#[$doc:meta])* $name:ident => $entry:literal;)*) => {
        /// A difference that has its reason, which an entry of `docs/reference/differences.md` gives.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Known {
            $($(#[$doc])* $name,)*
        }

        impl Known {
            /// All of them.
            pub const ALL: &'static [Known] = &[$(Known::$name,)*];

            /// The name of its entry.
            pub fn entry(self) -> &'static str {
                match self {
                    $(Known::$name => $entry,)*
                }
            }
        }
    };
}

known! {
    /// Only among more than twelve elements: Go sorts fewer stably.
    OrderOfTies => "Ties in a sort";
    /// Only with several members: one that does not lead knows no lease's end. A leader lists them by it, and so does
    /// the only member.
    OrderOfLeases => "Order of leases, of their keys, and of alarms";
    /// Of the keys of one lease.
    OrderOfLeaseKeys => "Order of leases, of their keys, and of alarms";
    /// Of all alarms that are on.
    OrderOfAlarms => "Order of leases, of their keys, and of alarms";
    /// Only with several members, and after an election that one of the servers had.
    LeaseOfFormerLeader => "Lease TTL after a leader change";
    /// One second more or less.
    SecondBoundary => "Remaining lease TTL";
    /// The id alone.
    DrawnLease => "IDs of new leases";
    /// Such a transaction is asked of us, and etcd is shown it where it is not executed.
    Overlap => "Duplicate keys in a transaction";
    /// The code and the two numbers are the same.
    WordsOfGrpc => "gRPC error wording";
    /// Of events that were history when their watcher was created, or happened while it caught up. The headers of
    /// synced watchers are equal.
    HeaderOfHistory => "Header revision during catch-up";
    /// Only with several members: the header names the last revision that is told together.
    HeaderOfBatch => "Event batching";
    /// The hash alone, and only after a compaction.
    HashOfEmpty => "Hash of an empty history";
    /// Which of two reasons is given.
    AlarmBeforeTtl => "Invalid TTL during an alarm";
}

/// How often each known difference was met.
pub type Counts = BTreeMap<Known, u64>;

/// Whether no key lives at a revision, by all events up to it. See [`Known::HashOfEmpty`].
pub(super) fn nothing_lives(history: &[Event], revision: i64) -> bool {
    let mut alive = BTreeSet::new();
    for event in history {
        let Some(pair) = event.kv.as_ref().filter(|pair| pair.mod_revision <= revision) else { continue };
        match event.r#type() {
            EventType::Put => alive.insert(&pair.key),
            EventType::Delete => alive.remove(&pair.key),
        };
    }
    alive.is_empty()
}

/// For a transaction that we may have to refuse although etcd takes it, one that etcd takes for the same reason, but
/// that writes nothing; see [`Known::Overlap`].
pub(super) fn taken_by_etcd(request: &Request) -> Option<Request> {
    let Request::Txn(txn) = request else { return None };
    overlaps::only_we_refuse(txn).then(|| Request::Txn(overlaps::unexecuted(txn)))
}

/// Whether an answer of ours refuses a transaction for writing a key twice.
pub(super) fn is_overlap(answer: &Answer) -> bool {
    let text = "etcdserver: duplicate key given in txn request";
    answer.as_ref().is_err_and(|refusal| refusal.code == tonic::Code::InvalidArgument && refusal.text == text)
}

/// Whether etcd refuses for another reason a transaction that was put around another one: since it is too long by now,
/// or for an alarm.
pub(super) fn has_another_reason(refusal: &Refusal) -> bool {
    refusal.text == "etcdserver: too many operations in txn request" || refuses_for_an_alarm(refusal)
}

/// Takes out of both answers what may differ in them.
pub(super) fn reconcile(request: &Request, etcd: &mut Answer, detcd: &mut Answer) -> Counts {
    let mut counts = Counts::new();
    reconcile_refusals(request, etcd, detcd, &mut counts);
    let (Ok(etcd), Ok(detcd)) = (etcd, detcd) else { return counts };
    match (request, etcd, detcd) {
        (Request::Range(request), Response::Range(etcd), Response::Range(detcd)) => {
            reconcile_ranges(request, etcd, detcd, &mut counts);
        }
        (Request::Txn(request), Response::Txn(etcd), Response::Txn(detcd)) => {
            reconcile_txns(request, etcd, detcd, &mut counts);
        }
        (Request::LeaseGrant(request), Response::LeaseGrant(etcd), Response::LeaseGrant(detcd))
            if request.id == 0 && etcd.id > 0 && detcd.id > 0 =>
        {
            (etcd.id, detcd.id) = (0, 0);
            count(&mut counts, Known::DrawnLease, true);
        }
        (_, Response::LeaseTimeToLive(etcd), Response::LeaseTimeToLive(detcd)) => {
            let mixed = etcd.keys != detcd.keys;
            etcd.keys.sort();
            detcd.keys.sort();
            count(&mut counts, Known::OrderOfLeaseKeys, mixed);
            // An unknown lease has −1 left, which is no second away from anything.
            let apart = etcd.ttl >= 0 && detcd.ttl >= 0 && (etcd.ttl - detcd.ttl).abs() == 1;
            if apart {
                detcd.ttl = etcd.ttl;
            }
            count(&mut counts, Known::SecondBoundary, apart);
        }
        (_, Response::Alarm(etcd), Response::Alarm(detcd)) => {
            let mixed = etcd.alarms != detcd.alarms;
            for alarms in [&mut etcd.alarms, &mut detcd.alarms] {
                alarms.sort_by_key(|alarm| (alarm.alarm, alarm.member_id));
            }
            count(&mut counts, Known::OrderOfAlarms, mixed);
        }
        _ => {}
    }
    counts
}

/// Takes out of both answers what may differ in them if there are several members, who need not be led by the same.
pub(super) fn reconcile_members(etcd: &mut Answer, detcd: &mut Answer) -> Counts {
    let mut counts = Counts::new();
    if let (Ok(Response::LeaseLeases(etcd)), Ok(Response::LeaseLeases(detcd))) = (etcd, detcd) {
        let mixed = etcd.leases != detcd.leases;
        etcd.leases.sort_by_key(|lease| lease.id);
        detcd.leases.sort_by_key(|lease| lease.id);
        count(&mut counts, Known::OrderOfLeases, mixed);
    }
    counts
}

/// Takes out what an election changes: a lease has its full time again, or what was written down of it.
pub(super) fn reconcile_elected(etcd: &Answer, detcd: &mut Answer) -> Counts {
    let mut counts = Counts::new();
    if let (Ok(Response::LeaseTimeToLive(etcd)), Ok(Response::LeaseTimeToLive(detcd))) = (etcd, detcd) {
        let lives = |lease: &pb::LeaseTimeToLiveResponse| (0..=lease.granted_ttl).contains(&lease.ttl);
        let apart = etcd.ttl != detcd.ttl && lives(etcd) && lives(detcd);
        if apart {
            detcd.ttl = etcd.ttl;
        }
        count(&mut counts, Known::LeaseOfFormerLeader, apart);
    }
    counts
}

/// Where etcd refuses: for another reason than we, in other words, or what we do not.
fn reconcile_refusals(request: &Request, etcd: &mut Answer, detcd: &Answer, counts: &mut Counts) {
    if let (Request::LeaseGrant(_), Err(one), Err(other)) = (request, &*etcd, detcd)
        && refuses_for_an_alarm(one)
        && other.text == "etcdserver: too large lease TTL"
    {
        *etcd = detcd.clone();
        count(counts, Known::AlarmBeforeTtl, true);
    }
    if let (Err(one), Err(other)) = (&*etcd, detcd)
        && say_the_same_of_length(one, other)
    {
        *etcd = detcd.clone();
        count(counts, Known::WordsOfGrpc, true);
    }
}

fn say_the_same_of_length(etcd: &Refusal, detcd: &Refusal) -> bool {
    let numbers = |refusal: &Refusal| {
        let words = refusal.text.split(|letter: char| !letter.is_ascii_digit());
        words.filter(|word| !word.is_empty()).map(str::to_owned).collect::<Vec<String>>()
    };
    etcd.code == tonic::Code::ResourceExhausted
        && detcd.code == etcd.code
        && etcd.text.starts_with("grpc: received message larger than max")
        && detcd.text.starts_with("Error, decoded message length too large")
        && numbers(etcd) == numbers(detcd)
}

fn refuses_for_an_alarm(refusal: &Refusal) -> bool {
    ["etcdserver: mvcc: database space exceeded", "etcdserver: corrupt cluster"].contains(&refusal.text.as_str())
}

fn count(counts: &mut Counts, known: Known, met: bool) {
    if met {
        *counts.entry(known).or_default() += 1;
    }
}

fn reconcile_txns(
    request: &pb::TxnRequest,
    etcd: &mut pb::TxnResponse,
    detcd: &mut pb::TxnResponse,
    counts: &mut Counts,
) {
    if etcd.succeeded != detcd.succeeded {
        return;
    }
    let branch = if etcd.succeeded { &request.success } else { &request.failure };
    for ((operation, etcd), detcd) in branch.iter().zip(&mut etcd.responses).zip(&mut detcd.responses) {
        match (&operation.request, &mut etcd.response, &mut detcd.response) {
            (
                Some(Op::RequestRange(request)),
                Some(OpResponse::ResponseRange(etcd)),
                Some(OpResponse::ResponseRange(detcd)),
            ) => reconcile_ranges(request, etcd, detcd, counts),
            (
                Some(Op::RequestTxn(request)),
                Some(OpResponse::ResponseTxn(etcd)),
                Some(OpResponse::ResponseTxn(detcd)),
            ) => reconcile_txns(request, etcd, detcd, counts),
            _ => {}
        }
    }
}

fn reconcile_ranges(
    request: &pb::RangeRequest,
    etcd: &mut pb::RangeResponse,
    detcd: &mut pb::RangeResponse,
    counts: &mut Counts,
) {
    if etcd.kvs != detcd.kvs && has_long_ties(request, etcd) {
        count(counts, Known::OrderOfTies, settle_ties(request, etcd, detcd));
    }
}

/// Go sorts as many elements as this stably.
const STABLE_MAX: usize = 12;

/// Whether so many pairs were sorted by something that they may share that Go's sort is not stable. By values that are
/// not told nobody can see who shares them.
fn has_long_ties(request: &pb::RangeRequest, etcd: &pb::RangeResponse) -> bool {
    let is_long = usize::try_from(etcd.count).is_ok_and(|count| count > STABLE_MAX);
    match request.sort_target() {
        SortTarget::Key => false,
        SortTarget::Value => is_long && !request.keys_only,
        SortTarget::Version | SortTarget::Create | SortTarget::Mod => is_long,
    }
}

/// Puts the members of each tie in the order of their keys; whether the answers are equal then. Which members of the
/// last tie come below the limit is open too: these are left out of both, if they tie.
fn settle_ties(request: &pb::RangeRequest, etcd: &mut pb::RangeResponse, detcd: &mut pb::RangeResponse) -> bool {
    let target = request.sort_target();
    let rank = |pair: &KeyValue| match target {
        SortTarget::Key => Rank::Bytes(pair.key.clone()),
        SortTarget::Version => Rank::Number(pair.version),
        SortTarget::Create => Rank::Number(pair.create_revision),
        SortTarget::Mod => Rank::Number(pair.mod_revision),
        SortTarget::Value => Rank::Bytes(pair.value.clone()),
    };
    let ranks = |response: &pb::RangeResponse| response.kvs.iter().map(rank).collect::<Vec<Rank>>();
    if ranks(etcd) != ranks(detcd) {
        return false;
    }
    let cut = etcd.more && detcd.more;
    let last = etcd.kvs.last().map(rank);
    for response in [etcd, detcd] {
        let order = |pair: &KeyValue| (rank(pair), pair.key.clone());
        let descends = request.sort_order() == SortOrder::Descend;
        response.kvs.sort_by(|one, other| {
            let (one, other) = (order(one), order(other));
            if descends { other.0.cmp(&one.0).then(one.1.cmp(&other.1)) } else { one.cmp(&other) }
        });
        if cut {
            response.kvs.retain(|pair| Some(rank(pair)) != last);
        }
    }
    true
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    Number(i64),
    Bytes(bytes::Bytes),
}

#[cfg(test)]
mod tests;
