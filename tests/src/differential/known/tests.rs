//! Checks that the known differences do not mask other differences.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::*;

/// The entries of `docs/reference/differences.md` that this test cannot encounter, each with the reason.
const UNMET: &[(&str, &str)] = &[
    ("Transaction nesting depth", "drawn ones have three levels; tests/it/server/hostile sends more"),
    ("Reads during an election", "nobody is elected while both are asked; core's tests of members have elections"),
    ("Hash after a revision bump", "no backup is restored here; tests/it/backups compares hashes without a bump"),
    ("Sorted RangeStream", "etcd loses keys, so that nothing is left to compare; core's `read_stream` has tests"),
    ("RangeStream and compaction", "nobody compacts while a range is told; core's `read_stream` has tests"),
    ("Large event backlogs", "drawn ones are short; core's tests of watches cut long ones"),
    ("IDs of compacted watchers", "nobody asks for its id again; core's tests of watches do"),
    ("Progress requests", "one waits for its answer before the next; core's tests of watches ask for several"),
    ("Unread watch replies", "this client reads; core's tests of watches have others"),
    ("Locks on expired leases", "tests/it/locks and core's tests of locks are about the two services"),
    ("Waiters whose key is deleted", "as before"),
    ("Locks and compactions", "as before"),
    ("Implicit leases", "as before"),
    ("Repeated lock calls", "drawn requests take no locks; core's `locks` has tests"),
    ("Expensive transactions", "drawn ones are small; core's `cluster::costs` has tests"),
    ("Promotion", "drawn requests change no members; core's `reconfigured` has tests"),
    ("Alarms and backups", "tests/it/backups is about them"),
    ("Keys without their lease", "no request leads to such a key; core's `backup` has tests"),
    ("Long names", "etcd would exit; core's `backup` has tests"),
    ("Database size", "each server's own figure, like the rest of its status"),
    ("Defragment", "the answer is the same, and its time no promise"),
    ("Downgrades", "etcd would begin one; the contract's own tests ask for it"),
    ("Scope of Hash", "each server's own figure"),
    ("Target of the CORRUPT alarm", "core's tests of members spoil the data of one"),
    ("Members whose data differs", "tests/it/restarts and tests/it/backups are about them"),
    ("Term after a recovery", "tests/it/backups is about it"),
    ("Hash after a compaction at revision 0", "a drawn hash names its revision; core's tests of alarms ask for 0"),
    ("Simple tokens", "tests/it/security is about them"),
    ("JWTs after a password change", "as before"),
    ("Lock waiter with an invalid token", "as before"),
    ("Forwarded keepalives", "it takes a follower that lags behind a change of users or roles"),
    ("Empty transactions", "tests/etcdctl compares servers with users"),
    ("Certificates without a common name", "as before"),
    ("Order of checks", "as before"),
    ("A permission granted twice", "as before"),
    ("Open watchers", "drawn requests change no permission under a watcher; the checker `permissions` has it"),
    ("Weak keys", "the clusters that are compared have no TLS; tests/etcd/certificates compares certificates"),
    ("Revoked peers", "as before"),
    ("TLS handshakes", "as before"),
    ("TLS file formats", "as before"),
    ("Client authentication without a CA", "as before"),
    ("Certificates on metrics URLs", "as before"),
    ("Invalid JSON in a stream", "drawn requests use gRPC; tests/it/server/gateway_transports is about the gateway"),
    ("Lenient forms", "as before"),
    ("Calls over WebSocket", "as before"),
    ("Pages of other origins", "shim's tests of the console have it"),
    ("Proxies", "tests/clients asks through both"),
    ("Open calls, streams and connections", "twenty thousand at once; shim's tests of calls have less"),
    ("Request size", "a flag; shim's tests of its configuration refuse it"),
    ("Zero-valued flags", "as before"),
    ("Settings that cannot work", "as before"),
    ("Log outputs", "as before"),
    ("Text in the configuration file", "as before"),
    ("Swapped volumes", "it needs two members' directories; core's tests of identity have it"),
    ("Dedicated WAL directories", "shim's tests of its disk and of etcd's settings have them"),
    ("Exit status", "the programs' own tests have it"),
    ("Compaction batch size", "as before"),
    ("SRV discovery", "it needs a name server; shim's tests of the initial cluster have a mock"),
    ("Discovery through a cluster", "nothing that a client sees"),
    ("HTTP proxies between members", "nothing that a client sees"),
    ("Mixed clusters", "nothing that a client sees"),
    ("Data directories", "as before"),
    ("Concurrent membership changes", "the clusters that are compared keep their members"),
    ("Removed members", "tests/it/members is about them"),
    ("Who may vote", "core/tests/it/voters.rs is about it"),
    ("Empty members", "tests/it/members is about them"),
    ("Founding", "tests/it/members is about it"),
    ("Wiped data directories", "tests/it/restarts is about them"),
    ("Forcing a new cluster", "tests/it/members is about it"),
    ("Restores", "tests/it/backups is about them"),
    ("Backups from a follower", "the server level has a drill for them"),
    ("A returning initial member", "as before"),
    ("Reads without a quorum", "as before"),
    ("Calls that require a leader", "as before"),
    ("WAL corruption", "as before; the simulator damages them"),
    ("Full disks", "as before; the simulator fills them"),
    ("Failover", "`.ci/run failover` measures it in both"),
    ("Stranded members", "as before"),
    ("IPv4-mapped addresses", "tests/etcd/certificates compares them"),
    ("Low memory", "etcd has no such alarm; the simulator injects it"),
];

/// The names of the entries: the first cell of each row, in bold.
fn entries(page: &str) -> Vec<&str> {
    page.lines().filter_map(|line| Some(line.strip_prefix("| **")?.split_once("** |")?.0)).collect()
}

#[test]
fn the_page_of_differences_and_the_known_ones_are_one_list() {
    let page = include_str!("../../../../docs/reference/differences.md");
    let entries = entries(page);
    let on_page: BTreeSet<&str> = entries.iter().copied().collect();
    assert_eq!(entries.len(), on_page.len(), "an entry stands there twice");
    let met: BTreeSet<&str> = Known::ALL.iter().map(|known| known.entry()).collect();
    let unmet: BTreeSet<&str> = UNMET.iter().map(|(entry, _why)| *entry).collect();
    assert_eq!(met.intersection(&unmet).next(), None, "met, and said not to be");
    let listed: BTreeSet<&str> = met.union(&unmet).copied().collect();
    assert_eq!(listed.difference(&on_page).next(), None, "docs/reference/differences.md does not tell users of this");
    assert_eq!(on_page.difference(&listed).next(), None, "nothing compares this, and nothing says why");
}

fn pair(key: &'static str, version: i64, lease: i64) -> KeyValue {
    KeyValue { key: Bytes::from_static(key.as_bytes()), version, lease, ..Default::default() }
}

fn found(kvs: Vec<KeyValue>, more: bool) -> Answer {
    let count = 12 + i64::try_from(kvs.len()).expect("few");
    Ok(Response::Range(pb::RangeResponse { kvs, more, count, ..Default::default() }))
}

fn refused(code: tonic::Code, text: &str) -> Answer {
    Err(Refusal { code, text: text.to_owned() })
}

/// Returns whether the responses are equal without their known differences, and which those were.
fn settled(request: &Request, mut etcd: Answer, mut detcd: Answer) -> (bool, Vec<Known>) {
    let counts = reconcile(request, &mut etcd, &mut detcd);
    (etcd == detcd, counts.into_keys().collect())
}

#[test]
fn ties_come_in_any_order_and_nothing_else_does() {
    let range = |target: SortTarget| {
        Request::Range(pb::RangeRequest { sort_target: target as i32, sort_order: 2, ..Default::default() })
    };
    let by_version = range(SortTarget::Version);
    let one = found(vec![pair("a", 2, 0), pair("b", 1, 0), pair("c", 1, 0)], false);
    let other = found(vec![pair("a", 2, 0), pair("c", 1, 0), pair("b", 1, 0)], false);
    assert_eq!(settled(&by_version, one.clone(), other.clone()), (true, vec![Known::OrderOfTies]));
    assert_eq!(settled(&range(SortTarget::Key), one.clone(), other), (false, vec![]));
    let unsorted = found(vec![pair("b", 1, 0), pair("a", 2, 0), pair("c", 1, 0)], false);
    assert_eq!(settled(&by_version, one.clone(), unsorted), (false, vec![]));
    let changed = found(vec![pair("a", 2, 0), pair("c", 1, 9), pair("b", 1, 0)], false);
    assert!(!settled(&by_version, one, changed).0);
    // If the limit cuts through a tie, the servers may return different keys of it.
    let one = found(vec![pair("a", 2, 0), pair("b", 1, 0)], true);
    let other = found(vec![pair("a", 2, 0), pair("c", 1, 0)], true);
    assert_eq!(settled(&by_version, one.clone(), other), (true, vec![Known::OrderOfTies]));
    let other = found(vec![pair("x", 2, 0), pair("c", 1, 0)], true);
    assert!(!settled(&by_version, one, other).0);
}

#[test]
fn a_second_more_or_less_is_known_and_an_unknown_lease_is_not() {
    let request = Request::LeaseTimeToLive(pb::LeaseTimeToLiveRequest::default());
    let left = |ttl| Ok(Response::LeaseTimeToLive(pb::LeaseTimeToLiveResponse { ttl, ..Default::default() }));
    assert_eq!(settled(&request, left(5), left(6)), (true, vec![Known::SecondBoundary]));
    assert_eq!(settled(&request, left(5), left(7)), (false, vec![]));
    assert_eq!(settled(&request, left(-1), left(0)), (false, vec![]));
}

#[test]
fn the_errors_for_an_oversized_message_must_have_the_same_sizes() {
    let long = tonic::Code::ResourceExhausted;
    let etcd = refused(long, "grpc: received message larger than max (20 vs. 10)");
    let words = |found| format!("Error, decoded message length too large: found {found} bytes, the limit is: 10 bytes");
    let put = Request::Put(pb::PutRequest::default());
    assert_eq!(settled(&put, etcd.clone(), refused(long, &words(20))), (true, vec![Known::WordsOfGrpc]));
    assert_eq!(settled(&put, etcd.clone(), refused(long, &words(21))), (false, vec![]));
    assert_eq!(settled(&put, etcd, refused(tonic::Code::OutOfRange, &words(20))), (false, vec![]));
}

#[test]
fn alarms_come_in_any_order_and_all_of_them_come() {
    let request = Request::Alarm(pb::AlarmRequest::default());
    let listing = |members: &[u64]| {
        let alarms = members.iter().map(|member_id| pb::AlarmMember { member_id: *member_id, alarm: 1 }).collect();
        Ok(Response::Alarm(pb::AlarmResponse { header: None, alarms }))
    };
    assert_eq!(settled(&request, listing(&[2, 1]), listing(&[1, 2])), (true, vec![Known::OrderOfAlarms]));
    assert!(!settled(&request, listing(&[2, 1]), listing(&[1])).0);
    assert!(!settled(&request, listing(&[2, 1]), listing(&[1, 3])).0);
}

#[test]
fn the_store_is_empty_at_revisions_where_all_keys_are_deleted() {
    let event = |kind: EventType, key, mod_revision| {
        let pair = KeyValue { mod_revision, ..pair(key, 1, 0) };
        Event { r#type: kind as i32, kv: Some(pair), prev_kv: None }
    };
    let (put, delete) = (EventType::Put, EventType::Delete);
    let history = [event(put, "a", 2), event(put, "b", 3), event(delete, "a", 4), event(delete, "b", 4)];
    assert_eq!([1, 2, 3, 4, 5].map(|at| is_empty_at(&history, at)), [true, false, false, true, true]);
}

#[test]
fn only_a_ttl_that_is_too_long_is_refused_before_an_alarm() {
    let grant = Request::LeaseGrant(pb::LeaseGrantRequest::default());
    let alarm = refused(tonic::Code::ResourceExhausted, "etcdserver: mvcc: database space exceeded");
    let ttl = refused(tonic::Code::OutOfRange, "etcdserver: too large lease TTL");
    let exists = refused(tonic::Code::FailedPrecondition, "etcdserver: lease already exists");
    assert_eq!(settled(&grant, alarm.clone(), ttl.clone()), (true, vec![Known::AlarmBeforeTtl]));
    assert_eq!(settled(&grant, ttl.clone(), alarm.clone()), (false, vec![]));
    assert_eq!(settled(&grant, alarm, exists.clone()), (false, vec![]));
    assert_eq!(settled(&grant, exists, ttl), (false, vec![]));
}

#[test]
fn leases_come_in_any_order_of_several_members_only_and_all_of_them_come() {
    let request = Request::LeaseLeases(pb::LeaseLeasesRequest {});
    let listing = |ids: &[i64]| -> Answer {
        let leases = ids.iter().map(|id| pb::LeaseStatus { id: *id }).collect();
        Ok(Response::LeaseLeases(pb::LeaseLeasesResponse { header: None, leases }))
    };
    let among_members = |mut etcd: Answer, mut detcd: Answer| {
        let counts = reconcile_members(&mut etcd, &mut detcd);
        (etcd == detcd, counts.into_keys().collect::<Vec<_>>())
    };
    assert_eq!(settled(&request, listing(&[2, 1]), listing(&[1, 2])), (false, vec![]));
    assert_eq!(among_members(listing(&[2, 1]), listing(&[1, 2])), (true, vec![Known::OrderOfLeases]));
    assert_eq!(among_members(listing(&[1, 2]), listing(&[1, 2])), (true, vec![]));
    assert!(!among_members(listing(&[2, 1]), listing(&[1])).0);
}
