//! The client-side lock recipe of etcd's `concurrency` package (session and mutex): the requests, and how to interpret
//! their responses. Workers that use the Lock service have the same sessions and keys.
//!
//! A session is a lease that is kept alive. A contender creates its own key under the lock's prefix, attached to that
//! lease. The key with the lowest create revision owns the lock, and the other contenders wait until all older keys are
//! deleted. After waiting, a contender checks that its own key still exists, because its lease may have expired in the
//! meantime (etcd 11456). The owner fences its writes with a comparison of its key's create revision, so they fail once
//! it has lost the lock.

use bytes::Bytes;
use detcd_core::api::{Request, Response};
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use detcd_core::proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use detcd_core::proto::etcdserverpb::request_op::Request as Op;
use detcd_core::proto::etcdserverpb::response_op::Response as OpResponse;
use detcd_core::proto::mvccpb::KeyValue;
use detcd_core::types::Revision;

use super::request::op_of;
use super::{OpKind, PlannedOp, below_i64, lease_id};
use crate::history::MS;
use crate::prng::{Choice, Domain, Prng, below, nth, permille};
use crate::scenario::{LockSpec, Span};

/// The operation ID of the first lock session. Each session reserves [`STEPS_MAX`] IDs for its operations.
pub const FIRST_SESSION: u64 = 1 << 41;
/// The maximum number of operations in a session.
pub const STEPS_MAX: u64 = 1 << 12;
const SESSIONS_MAX: u64 = 1 << 10;

/// The parameters of the lock workers in a run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Locks {
    /// The number of workers. Each has one session at a time.
    pub workers: u32,
    /// The number of locks.
    pub locks: u64,
    /// The probability, out of 1,000, that a worker's process pauses while it waits for a lock or just after it has
    /// acquired one.
    pub pause_permille: u64,
    /// Out of 1,000 locks, how many are requested through the Lock or Election service.
    pub service_permille: u64,
    /// The maximum time for which a worker holds a lock.
    pub hold_ns: u64,
    /// The maximum drift of a worker's clock, in parts per million.
    pub skew_ppm: u64,
}

impl Locks {
    /// Draws the parameters of the lock workers. `skew_ppm` is the largest drift of any member's clock.
    pub fn draw(prng: Prng, spec: &LockSpec, skew_ppm: u64) -> Locks {
        let pick = |number: u64, span: Span| span.pick(prng.choose(Choice::LockWorkers, [number]));
        Locks {
            workers: u32::try_from(pick(0, spec.workers)).expect("checked: at most 100"),
            locks: pick(1, spec.locks),
            pause_permille: spec.pause_permille.into(),
            service_permille: spec.service_permille.into(),
            hold_ns: pick(2, spec.hold_ms).max(1) * MS,
            skew_ppm,
        }
    }
}

/// Draws the sessions that start between `from` and `until`, grouped by worker.
pub fn draw_sessions(prng: Prng, spec: &LockSpec, locks: &Locks, from: u64, until: u64) -> Vec<PlannedOp> {
    let mut sessions = Vec::new();
    for worker in 0..u64::from(locks.workers) {
        let mut at = from;
        for n in 0..SESSIONS_MAX {
            let draw = prng.draw(Domain::Operation, &[u64::MAX, worker, n]);
            at += below(nth(draw, 0), 500 * MS);
            let end = at + spec.session_ms.pick(nth(draw, 1)) * MS;
            if at >= until {
                break;
            }
            sessions.push(PlannedOp {
                id: FIRST_SESSION + (worker * SESSIONS_MAX + n) * STEPS_MAX,
                client: u32::try_from(worker).expect("few workers"),
                at,
                draw: nth(draw, 2),
                kind: OpKind::LockSession { until: end.min(until) },
            });
            at = end;
        }
    }
    sessions
}

/// The keys and the lease with which one session contends for one lock.
#[derive(Clone, Debug)]
pub struct Mutex {
    /// The prefix under which all contenders create their keys.
    pub prefix: Bytes,
    /// The session's own key.
    pub key: Bytes,
    /// The session's lease.
    pub lease: i64,
    /// The key that the lock protects.
    pub guarded: Bytes,
}

/// The result of an attempt to acquire a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tried {
    /// The session's key, which has this create revision, is the oldest, so the session owns the lock.
    Owns(Revision),
    /// The session's key has this create revision, and older keys exist.
    Waits(Revision),
    /// The response lacks the expected keys, so the attempt must be repeated.
    Again,
}

impl Mutex {
    /// Returns the mutex for lock `number` and the session with `lease`.
    ///
    /// Its keys sort before all other keys of the workload, so no range deletion removes them. The lease is formatted
    /// as Go formats a signed hexadecimal number.
    pub fn new(number: u64, lease: i64) -> Mutex {
        let prefix = format!("held/{number:02}/");
        let sign = if lease < 0 { "-" } else { "" };
        let key = Bytes::from(format!("{prefix}{sign}{:x}", lease.unsigned_abs()));
        Mutex { prefix: Bytes::from(prefix), key, lease, guarded: Bytes::from(format!("guarded/{number:02}")) }
    }

    /// Returns this mutex with the owner key that a Lock or Election service returned. The lease is parsed from the end
    /// of the key, because the member may have granted a new one.
    pub fn with_key(self, key: Bytes) -> Mutex {
        let digits = key.strip_prefix(&self.prefix[..]).and_then(|digits| std::str::from_utf8(digits).ok());
        let lease = digits.and_then(|digits| i64::from_str_radix(digits, 16).ok());
        Mutex { lease: lease.unwrap_or(self.lease), key, ..self }
    }

    /// Returns the name of the lock for the Lock and Election services: the prefix without its final slash.
    pub fn name(&self) -> Bytes {
        self.prefix.slice(..self.prefix.len() - 1)
    }

    /// Returns the transaction that creates the session's key if it is missing, and reads the oldest key of the lock.
    pub fn acquire(&self, value: Bytes) -> Request {
        let put = pb::PutRequest { key: self.key.clone(), value, lease: self.lease, ..Default::default() };
        let first = op_of(Op::RequestRange(self.first()));
        Request::Txn(pb::TxnRequest {
            compare: vec![self.created_at(0)],
            success: vec![op_of(Op::RequestPut(put)), first.clone()],
            failure: vec![op_of(Op::RequestRange(self.own_range())), first],
        })
    }

    /// Interprets the response to [`Mutex::acquire`].
    pub fn acquired(response: &Response) -> Tried {
        let Response::Txn(done) = response else { return Tried::Again };
        let found = |place: usize| match done.responses.get(place).map(|response| &response.response) {
            Some(Some(OpResponse::ResponseRange(found))) => found.kvs.first(),
            _ => None,
        };
        let own = if done.succeeded {
            done.header.as_ref().map(|header| header.revision)
        } else {
            found(0).map(|kv| kv.create_revision)
        };
        match (own, found(1)) {
            (Some(own), Some(first)) if first.create_revision == own => Tried::Owns(own),
            (Some(own), Some(_)) => Tried::Waits(own),
            _ => Tried::Again,
        }
    }

    /// Returns the request that reads the newest contender key created before revision `own`.
    pub fn before(&self, own: Revision) -> Request {
        let ask = pb::RangeRequest { max_create_revision: own - 1, ..self.first() };
        Request::Range(pb::RangeRequest { sort_order: SortOrder::Descend as i32, ..ask })
    }

    /// Returns the request that reads the session's own key.
    pub fn own(&self) -> Request {
        Request::Range(self.own_range())
    }

    /// Returns whether the response to [`Mutex::own`] shows that the key still exists with create revision `own`.
    pub fn is_alive(response: &Response, own: Revision) -> bool {
        found(response).is_some_and(|kv| kv.create_revision == own)
    }

    /// Returns whether the response to [`Mutex::before`] shows that no older contender is left.
    pub fn is_first(response: &Response) -> bool {
        matches!(response, Response::Range(_)) && found(response).is_none()
    }

    /// Returns the fenced write: a transaction that puts `value` into the protected key only if the session's key still
    /// has create revision `own`.
    pub fn write(&self, own: Revision, value: Bytes) -> Request {
        let put = pb::PutRequest { key: self.guarded.clone(), value, ..Default::default() };
        Request::Txn(pb::TxnRequest {
            compare: vec![self.created_at(own)],
            success: vec![op_of(Op::RequestPut(put))],
            failure: vec![op_of(Op::RequestRange(self.own_range()))],
        })
    }

    /// Returns the request that deletes the session's key, which releases the lock or leaves the queue.
    pub fn unlock(&self) -> Request {
        Request::DeleteRange(pb::DeleteRangeRequest { key: self.key.clone(), ..Default::default() })
    }

    fn created_at(&self, revision: Revision) -> pb::Compare {
        pb::Compare {
            result: CompareResult::Equal as i32,
            target: CompareTarget::Create as i32,
            key: self.key.clone(),
            range_end: Bytes::new(),
            target_union: Some(TargetUnion::CreateRevision(revision)),
        }
    }

    fn own_range(&self) -> pb::RangeRequest {
        pb::RangeRequest { key: self.key.clone(), ..Default::default() }
    }

    /// Returns the request for the oldest key under the lock's prefix, which is the owner's.
    fn first(&self) -> pb::RangeRequest {
        let mut end = self.prefix.to_vec();
        *end.last_mut().expect("a prefix") += 1;
        pb::RangeRequest {
            key: self.prefix.clone(),
            range_end: Bytes::from(end),
            limit: 1,
            sort_order: SortOrder::Ascend as i32,
            sort_target: SortTarget::Create as i32,
            ..Default::default()
        }
    }
}

fn found(response: &Response) -> Option<&KeyValue> {
    let Response::Range(found) = response else { return None };
    found.kvs.first()
}

/// Returns a random lease ID and the `LeaseGrant` request that starts a session. It asks for a TTL of one to three
/// seconds, which the server may raise to its minimum.
pub fn grant(draw: u64) -> (i64, Request) {
    let lease = lease_id(nth(draw, 1));
    let ttl = 1 + below_i64(nth(draw, 2), 3);
    (lease, Request::LeaseGrant(pb::LeaseGrantRequest { id: lease, ttl }))
}

/// How a worker finds out who leads an election, without campaigning itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LooksOn {
    /// It calls `Leader` once.
    Asks,
    /// It calls `Observe`, which streams each leader and the values that it proclaims.
    Observes,
}

/// The random decisions of a worker for one lock acquisition within a session.
#[derive(Clone, Copy, Debug)]
pub struct Round {
    draw: u64,
}

impl Round {
    /// Returns the decisions for acquisition number `round` of the session whose random number is `draw`.
    pub fn new(draw: u64, round: u64) -> Round {
        Round { draw: nth(draw, 1_000 + round) }
    }

    /// Returns the number of the lock to contend for.
    pub fn lock(self, locks: &Locks) -> u64 {
        below(nth(self.draw, 0), locks.locks)
    }

    /// Returns how long the worker holds the lock.
    pub fn hold_ns(self, locks: &Locks) -> u64 {
        below(nth(self.draw, 1), locks.hold_ns)
    }

    /// Returns whether the worker uses the Lock or Election service instead of the client-side recipe.
    pub fn by_service(self, locks: &Locks) -> bool {
        permille(nth(self.draw, 5), locks.service_permille)
    }

    /// Returns whether the worker calls `Campaign` instead of `Lock`. The leader of an election is the owner of the
    /// lock with the same name.
    pub fn by_election(self) -> bool {
        permille(nth(self.draw, 7), 500)
    }

    /// Returns whether the worker passes no lease, so that the member grants one for the lock.
    pub fn by_own_lease(self) -> bool {
        permille(nth(self.draw, 11), 80)
    }

    /// Returns how the worker queries the leader if it does so instead of contending for the lock, and otherwise
    /// `None`.
    pub fn looks_on(self, locks: &Locks) -> Option<LooksOn> {
        let looks = self.by_service(locks) && permille(nth(self.draw, 12), 450);
        looks.then(|| if permille(nth(self.draw, 13), 700) { LooksOn::Observes } else { LooksOn::Asks })
    }

    /// Returns whether an elected worker that has `writes` writes left makes the next one with `Proclaim`.
    pub fn proclaims(self, writes: u64) -> bool {
        self.by_election() && permille(nth(nth(self.draw, 14), writes), 750)
    }

    /// Returns the timeout of a Lock or Election call that starts at `now`.
    pub fn timeout_ns(self, now: u64) -> u64 {
        let draw = nth(nth(self.draw, 6), now);
        200 * MS + below(draw, if permille(nth(draw, 0), 500) { 500 * MS } else { 5_000 * MS })
    }

    /// Returns how long the worker keeps an `Observe` stream open.
    pub fn observes_ns(self) -> u64 {
        200 * MS + below(nth(self.draw, 15), 12_000 * MS)
    }

    /// Returns how many times the owner writes to the protected key.
    pub fn writes(self) -> u64 {
        below(nth(self.draw, 2), 4)
    }

    /// Returns how long the worker's process pauses while it waits, or after it has acquired the lock if `owns` is
    /// true. This is usually 0.
    pub fn pause_ns(self, locks: &Locks, owns: bool, ttl_ns: u64) -> u64 {
        let draw = nth(self.draw, if owns { 3 } else { 4 });
        if permille(draw, locks.pause_permille) { ttl_ns / 4 + below(nth(draw, 0), ttl_ns * 5 / 2) } else { 0 }
    }

    /// Returns how long the worker waits from `now` before it polls again.
    pub fn wait_ns(self, now: u64) -> u64 {
        20 * MS + below(nth(nth(self.draw, 10), now), 200 * MS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn txn(succeeded: bool, own: Option<Revision>, first: Option<Revision>) -> Response {
        let range = |created: Option<Revision>| {
            let kvs = created.map(|create_revision| KeyValue { create_revision, ..Default::default() });
            let found = pb::RangeResponse { kvs: kvs.into_iter().collect(), ..Default::default() };
            pb::ResponseOp { response: Some(OpResponse::ResponseRange(found)) }
        };
        let put = pb::ResponseOp { response: Some(OpResponse::ResponsePut(pb::PutResponse::default())) };
        Response::Txn(pb::TxnResponse {
            header: Some(pb::ResponseHeader { revision: 9, ..Default::default() }),
            succeeded,
            responses: vec![if succeeded { put } else { range(own) }, range(first)],
        })
    }

    #[test]
    fn the_oldest_key_owns_the_lock_and_the_others_wait() {
        assert_eq!(Mutex::acquired(&txn(true, None, Some(9))), Tried::Owns(9));
        assert_eq!(Mutex::acquired(&txn(true, None, Some(5))), Tried::Waits(9));
        assert_eq!(Mutex::acquired(&txn(false, Some(5), Some(5))), Tried::Owns(5), "it had the lock already");
        assert_eq!(Mutex::acquired(&txn(false, Some(7), Some(5))), Tried::Waits(7));
        assert_eq!(Mutex::acquired(&txn(false, None, None)), Tried::Again);
    }

    #[test]
    fn names_of_locks_are_before_all_other_keys() {
        let mutex = Mutex::new(12, -1);
        assert!(mutex.key.starts_with(&mutex.prefix) && mutex.key < "k" && mutex.guarded < "k");
        assert_eq!(mutex.key, "held/12/-1");
        assert_eq!((Mutex::new(3, 0x1f).key, mutex.name()), ("held/03/1f".into(), "held/12".into()));
        let found = Mutex::new(12, 0).with_key("held/12/-8000000000000000".into());
        assert_eq!((found.lease, found.name()), (i64::MIN, mutex.name()), "as the member named it");
        let other = Mutex::new(12, 7).with_key("held/13/8".into());
        assert_eq!((other.lease, &other.key[..]), (7, &b"held/13/8"[..]), "no key of this lock");
        assert!(mutex.first().range_end > mutex.key && Mutex::new(13, 0).prefix >= mutex.first().range_end);
    }

    #[test]
    fn sessions_of_a_worker_come_one_after_the_other_and_none_lasts_too_long() {
        let spec = LockSpec::default();
        let locks = Locks { workers: 3, ..Locks::default() };
        let sessions = draw_sessions(Prng::new(5), &spec, &locks, 1_000 * MS, 30_000 * MS);
        for worker in 0..3 {
            let own: Vec<&PlannedOp> = sessions.iter().filter(|op| op.client == worker).collect();
            assert!(own.len() > 2, "{}", own.len());
            for pair in own.windows(2) {
                let OpKind::LockSession { until } = pair[0].kind else { panic!("{pair:?}") };
                assert!(pair[0].at < until && until <= pair[1].at && pair[0].id + STEPS_MAX <= pair[1].id);
            }
            let OpKind::LockSession { until } = own[own.len() - 1].kind else { panic!("not a session") };
            assert!(until <= 30_000 * MS);
        }
    }
}
