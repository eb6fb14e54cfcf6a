//! Mutates a real history. Each mutation plants one anomaly that the checkers must detect.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use detcd_core::api::{Request, Response};
use detcd_core::proto::etcdserverpb::RangeRequest;
use detcd_core::proto::mvccpb::event::EventType;
use detcd_sim::history::{ClientId, HistoryEvent, Nanos, OpId, Outcome};

type TimedHistory = Vec<(Nanos, HistoryEvent)>;

/// Plants an anomaly in a history. It panics if the history has no suitable event.
pub type Mutation = Box<dyn FnOnce(&mut TimedHistory)>;

/// Returns each mutation with the name of its anomaly and the checkers that may be the first to notice. `etcdctl` has
/// the IDs of the clients that ran it.
pub fn all(etcdctl: Option<Range<u32>>) -> Vec<(&'static str, &'static [&'static str], Mutation)> {
    use detcd_sim::check::{leases, serializability, watches};
    const ORDER: &[&str] = &[serializability::NAME];
    const EVENTS: &[&str] = &[watches::NAME];
    // The watchers have received the events of the store, too.
    const STORE: &[&str] = &[serializability::NAME, watches::NAME];
    let write_of = |clients: Range<u32>| Box::new(move |history: &mut _| drop_write(history, clients)) as Mutation;
    let event_of = |clients: Range<u32>| Box::new(move |history: &mut _| drop_event(history, clients)) as Mutation;
    let mut all: Vec<(_, _, Mutation)> = vec![
        ("an acknowledged write that the store never applied", STORE, Box::new(drop_revision)),
        ("an acknowledged write deleted from its client's record", ORDER, write_of(0..u32::MAX)),
        ("a read that returned an old response", ORDER, Box::new(make_read_stale)),
        ("a read that returned an old value under a new revision", ORDER, Box::new(make_value_stale)),
        ("an event that a watcher did not get", EVENTS, event_of(0..u32::MAX)),
        ("a write that is missing from its transaction", STORE, Box::new(drop_event_of_txn)),
        ("a lease that expired too early", &[leases::NAME], Box::new(expire_lease)),
    ];
    if let Some(clients) = etcdctl {
        all.push(("an acknowledged write deleted from the record of etcdctl", ORDER, write_of(clients.clone())));
        all.push(("an event that etcdctl did not print", EVENTS, event_of(clients)));
    }
    all
}

/// Returns the operation and the revision of the middle one of the acknowledged puts of `clients`.
fn middle_put(history: &TimedHistory, clients: Range<u32>) -> (OpId, i64) {
    let mut ops: BTreeSet<OpId> = BTreeSet::new();
    let mut puts: Vec<(OpId, i64)> = Vec::new();
    for (_, event) in history {
        match event {
            HistoryEvent::Invoke { op, client, .. } if clients.contains(&client.0) => drop(ops.insert(*op)),
            HistoryEvent::Return { op, outcome: Outcome::Ok(Response::Put(put)) } if ops.contains(op) => {
                puts.extend(put.header.map(|header| (*op, header.revision)));
            }
            _ => {}
        }
    }
    *puts.get(puts.len() / 2).expect("something was put")
}

/// Removes the revision of an acknowledged put, and renumbers the later ones to close the gap.
fn drop_revision(history: &mut TimedHistory) {
    let (_, lost) = middle_put(history, 0..u32::MAX);
    history.retain(|(_, event)| !matches!(event, HistoryEvent::Revision { revision, .. } if *revision == lost));
    for (_, event) in history {
        if let HistoryEvent::Revision { revision, events } = event
            && *revision > lost
        {
            *revision -= 1;
            for kv in Arc::make_mut(events).iter_mut().filter_map(|event| event.kv.as_mut()) {
                kv.mod_revision -= 1;
                kv.create_revision -= i64::from(kv.create_revision > lost);
            }
        }
    }
}

fn drop_write(history: &mut TimedHistory, clients: Range<u32>) {
    let (lost, _) = middle_put(history, clients);
    history.retain(|(_, event)| match event {
        HistoryEvent::Invoke { op, .. } | HistoryEvent::Return { op, .. } => *op != lost,
        _ => true,
    });
}

/// Finds two linearizable reads of one key that returned different values. Returns the index of the later one's
/// response, and the earlier one's response.
fn two_reads(history: &TimedHistory) -> (usize, Response) {
    let mut open: BTreeMap<OpId, (Bytes, bool)> = BTreeMap::new();
    let mut first: BTreeMap<Bytes, Response> = BTreeMap::new();
    let middle = history.len() / 2;
    for (place, (_, event)) in history.iter().enumerate() {
        match event {
            HistoryEvent::Invoke { op, request: Request::Range(range), .. }
                if *range == (RangeRequest { key: range.key.clone(), ..Default::default() }) =>
            {
                // The later read must begin after the earlier one has returned.
                let known = first.contains_key(&range.key);
                open.insert(*op, (range.key.clone(), known));
            }
            HistoryEvent::Return { op, outcome: Outcome::Ok(response @ Response::Range(range)) } => {
                let Some((key, known)) = open.remove(op) else { continue };
                match first.get(&key) {
                    Some(Response::Range(old)) if known && place > middle && old.kvs != range.kvs => {
                        return (place, Response::Range(old.clone()));
                    }
                    Some(_) => {}
                    None => {
                        first.insert(key, response.clone());
                    }
                }
            }
            _ => {}
        }
    }
    panic!("no key was read twice with different values");
}

fn make_read_stale(history: &mut TimedHistory) {
    let (place, old) = two_reads(history);
    if let HistoryEvent::Return { outcome, .. } = &mut history[place].1 {
        *outcome = Outcome::Ok(old);
    }
}

fn make_value_stale(history: &mut TimedHistory) {
    let (place, old) = two_reads(history);
    if let HistoryEvent::Return { outcome: Outcome::Ok(Response::Range(range)), .. } = &mut history[place].1
        && let Response::Range(old) = old
    {
        range.kvs = old.kvs;
        range.count = old.count;
    }
}

fn drop_event(history: &mut TimedHistory, clients: Range<u32>) {
    let of_them = |event: &HistoryEvent| match event {
        HistoryEvent::WatchOpen { watcher, client: ClientId(client), .. } if clients.contains(client) => Some(*watcher),
        _ => None,
    };
    let watchers: BTreeSet<_> = history.iter().filter_map(|(_, event)| of_them(event)).collect();
    // Another event must follow it, because the checker allows a watcher to end early.
    let of_two = |event: &HistoryEvent| match event {
        HistoryEvent::WatchReceive { watcher, response } => watchers.contains(watcher) && response.events.len() > 1,
        _ => false,
    };
    let places: Vec<usize> = (0..history.len()).filter(|place| of_two(&history[*place].1)).collect();
    let place = *places.get(places.len() / 2).expect("a watcher has received two events at once");
    if let HistoryEvent::WatchReceive { response, .. } = &mut history[place].1 {
        response.events.remove(0);
    }
}

/// Makes a renewal report that its lease has expired, although an earlier grant or renewal still guarantees it.
fn expire_lease(history: &mut TimedHistory) {
    let mut open: BTreeMap<OpId, (Nanos, i64)> = BTreeMap::new();
    let mut alive_until: BTreeMap<i64, Nanos> = BTreeMap::new();
    for (at, event) in history {
        match event {
            HistoryEvent::Invoke { op, request: Request::LeaseGrant(grant), .. } => {
                open.insert(*op, (*at, grant.id));
            }
            HistoryEvent::Invoke { op, request: Request::LeaseKeepAlive(keep), .. } => {
                open.insert(*op, (*at, keep.id));
            }
            HistoryEvent::Return { op, outcome: Outcome::Ok(response) } => {
                let Some((invoked, lease)) = open.remove(op) else { continue };
                let ttl_s = match response {
                    Response::LeaseKeepAlive(renewed) if renewed.ttl > 0 && alive_until.get(&lease) > Some(&*at) => {
                        return renewed.ttl = 0;
                    }
                    Response::LeaseKeepAlive(renewed) => renewed.ttl,
                    Response::LeaseGrant(granted) => granted.ttl,
                    _ => continue,
                };
                alive_until.insert(lease, invoked + u64::try_from(ttl_s).expect("a TTL") * 1_000_000_000);
            }
            _ => {}
        }
    }
    panic!("no lease was renewed within its TTL");
}

fn drop_event_of_txn(history: &mut TimedHistory) {
    let middle = history.len() / 2;
    for (_, event) in &mut history[middle..] {
        if let HistoryEvent::Revision { events, .. } = event
            && events.len() > 1
            && events.last().is_some_and(|event| event.r#type() == EventType::Put)
        {
            *events = events[..events.len() - 1].into();
            return;
        }
    }
    panic!("no transaction wrote two keys");
}
