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
        /// An intended difference from etcd. Each has an entry in `docs/reference/differences.md`.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Known {
            $($(#[$doc])* $name,)*
        }

        impl Known {
            /// All known differences.
            pub const ALL: &'static [Known] = &[$(Known::$name,)*];

            /// Returns the title of its entry in `docs/reference/differences.md`.
            pub fn entry(self) -> &'static str {
                match self {
                    $(Known::$name => $entry,)*
                }
            }
        }
    };
}

known! {
    /// Only with more than twelve keys, because Go sorts up to twelve stably.
    OrderOfTies => "Ties in a sort";
    /// Only with several members: a leader lists leases by expiry time, which a follower does not know.
    OrderOfLeases => "Order of leases, of their keys, and of alarms";
    /// The order of the keys that are attached to a lease.
    OrderOfLeaseKeys => "Order of leases, of their keys, and of alarms";
    /// The order in which the active alarms are listed.
    OrderOfAlarms => "Order of leases, of their keys, and of alarms";
    /// Only with several members, and after an election in either cluster.
    LeaseOfFormerLeader => "Lease TTL after a leader change";
    /// The remaining TTLs may differ by one second.
    SecondBoundary => "Remaining lease TTL";
    /// Only the ID that the server chooses may differ.
    DrawnLease => "IDs of new leases";
    /// detcd must reject the transaction. etcd gets it wrapped in a branch that is not executed.
    Overlap => "Duplicate keys in a transaction";
    /// Only the text may differ. The code and the two sizes in it must be equal.
    WordsOfGrpc => "gRPC error wording";
    /// Only for events from before the watcher was created or while it caught up. The headers of synced watchers are
    /// equal.
    HeaderOfHistory => "Header revision during catch-up";
    /// Only the hash may differ, and only after a compaction.
    HashOfEmpty => "Hash of an empty history";
    /// Which of the two applicable errors is returned.
    AlarmBeforeTtl => "Invalid TTL during an alarm";
}

/// How often each known difference was met.
pub type Counts = BTreeMap<Known, u64>;

/// Returns whether no key exists at `revision`, according to `history`. See [`Known::HashOfEmpty`].
pub(super) fn is_empty_at(history: &[Event], revision: i64) -> bool {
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

/// If detcd rejects this transaction for a duplicate key and etcd accepts it, returns a variant that etcd validates in
/// the same way but that writes nothing. See [`Known::Overlap`].
pub(super) fn taken_by_etcd(request: &Request) -> Option<Request> {
    let Request::Txn(txn) = request else { return None };
    overlaps::only_we_refuse(txn).then(|| Request::Txn(overlaps::unexecuted(txn)))
}

/// Returns whether the response rejects a transaction for writing a key twice.
pub(super) fn is_overlap(answer: &Answer) -> bool {
    let text = "etcdserver: duplicate key given in txn request";
    answer.as_ref().is_err_and(|refusal| refusal.code == tonic::Code::InvalidArgument && refusal.text == text)
}

/// Returns whether etcd rejects a wrapped transaction for an unrelated reason: the wrapper has taken it over the limit
/// on operations, or an alarm is active.
pub(super) fn has_another_reason(refusal: &Refusal) -> bool {
    refusal.text == "etcdserver: too many operations in txn request" || refuses_for_an_alarm(refusal)
}

/// Removes the known differences from both responses, and counts them.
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
            // An unknown lease has a TTL of −1, which must match exactly.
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

/// Removes the differences that arise with several members, where the serving member may lead in only one cluster.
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

/// Removes the differences that an election causes: it resets a lease to its full or its checkpointed TTL.
pub(super) fn reconcile_elected(etcd: &Answer, detcd: &mut Answer) -> Counts {
    let mut counts = Counts::new();
    if let (Ok(Response::LeaseTimeToLive(etcd)), Ok(Response::LeaseTimeToLive(detcd))) = (etcd, detcd) {
        let is_in_range = |lease: &pb::LeaseTimeToLiveResponse| (0..=lease.granted_ttl).contains(&lease.ttl);
        let apart = etcd.ttl != detcd.ttl && is_in_range(etcd) && is_in_range(detcd);
        if apart {
            detcd.ttl = etcd.ttl;
        }
        count(&mut counts, Known::LeaseOfFormerLeader, apart);
    }
    counts
}

/// Removes the known differences between etcd's error and detcd's response.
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

/// Go's sort is stable for up to this many elements.
const STABLE_MAX: usize = 12;

/// Returns whether etcd's order of ties is unspecified: the sort target allows ties, and there are too many keys for a
/// stable sort. A sort by value with `keys_only` is excluded, because its ties cannot be recognized.
fn has_long_ties(request: &pb::RangeRequest, etcd: &pb::RangeResponse) -> bool {
    let is_long = usize::try_from(etcd.count).is_ok_and(|count| count > STABLE_MAX);
    match request.sort_target() {
        SortTarget::Key => false,
        SortTarget::Value => is_long && !request.keys_only,
        SortTarget::Version | SortTarget::Create | SortTarget::Mod => is_long,
    }
}

/// Orders the ties in both responses by key, and returns whether the responses are then equal. If the limit cuts
/// through a tie, either server may return any of its keys, so that tie is removed from both.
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
