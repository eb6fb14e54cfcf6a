//! Counts the work for things of which a client can have many, all arriving at once. Ten times as many may cost about
//! ten times as much. The work is that of all members: steps, effects, and the requests, keys and events examined.

use detcd_core::api::{Caller, Request, Response};
use detcd_core::locks::{Ask, Conversation, Lock};
use detcd_core::proto::etcdserverpb::watch_create_request::FilterType;
use detcd_core::proto::etcdserverpb::{self as pb, watch_request::RequestUnion};
use detcd_core::proto::v3lockpb::LockRequest;
use detcd_core::testing::cluster::Cluster;
use detcd_core::types::StreamId;
use detcd_core::{Input, Note, StreamOp};

use crate::cluster::users::switch_on;
use crate::cluster::{get, put};

const FEW: usize = 60;

struct Herd {
    cluster: Cluster,
    /// The member that the clients use.
    at: usize,
    work: u64,
}

impl Herd {
    fn run(&mut self) {
        let until_ms = self.cluster.now_ms + 20;
        loop {
            while let Some((at, out)) = self.cluster.step_next() {
                let keys =
                    |note: &Note| if let Note::Scanned { keys } | Note::Deleted { keys } = note { *keys } else { 0 };
                self.work += 1 + out.effects.len() as u64 + out.notes.iter().map(keys).sum::<u64>();
                self.work += out.activity.watch_work + out.activity.request_work;
                self.cluster.perform(at, out);
            }
            if !self.cluster.wake_next(until_ms) {
                return;
            }
        }
    }

    fn ask_all(&mut self, requests: impl Iterator<Item = Request>) -> Vec<Response> {
        let calls: Vec<_> = requests.map(|request| self.cluster.call(self.at, request)).collect();
        self.run();
        calls.iter().map(|call| self.cluster.answers.remove(call).expect("an answer").expect("a success")).collect()
    }

    fn grant(&mut self, count: usize) -> impl Iterator<Item = i64> + Clone + use<> {
        let ids = (1..).take(count);
        self.ask_all(ids.clone().map(|id| Request::LeaseGrant(pb::LeaseGrantRequest { id, ttl: 60 })));
        ids
    }

    fn watch(&mut self, stream: usize, creates: impl Iterator<Item = pb::WatchCreateRequest>) {
        let request = |it| StreamOp::Request(pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(it)) });
        for op in [StreamOp::Open, StreamOp::Credit(1 << 40)].into_iter().chain(creates.map(request)) {
            self.cluster.input(self.at, Input::Stream { stream: StreamId(stream as u64), op });
        }
    }

    fn put_all(&mut self, count: usize) {
        self.ask_all((0..count).map(|key| put(&format!("k{key}"), "")));
    }
}

#[track_caller]
fn assert_linear(load: impl Fn(&mut Herd, usize)) {
    for distance_to_leader in [0, 1] {
        let [few, many] = [FEW, 10 * FEW].map(|count| {
            let mut cluster = Cluster::new(3, |config| config.wal_segment_bytes = 1 << 20);
            let at = (cluster.leader() + distance_to_leader) % 3;
            cluster.run_ms(1_000);
            let mut herd = Herd { cluster, at, work: 0 };
            load(&mut herd, count);
            herd.work
        });
        assert!(few >= FEW as u64 && many <= 12 * few, "the work grows from {few} to {many}");
    }
}

#[test]
fn leases_keepalives_and_reads_cost_linear_work() {
    let requests: [fn(i64) -> Request; 4] = [
        |id| Request::LeaseKeepAlive(pb::LeaseKeepAliveRequest { id }),
        |id| Request::LeaseTimeToLive(pb::LeaseTimeToLiveRequest { id, keys: true }),
        |id| Request::LeaseRevoke(pb::LeaseRevokeRequest { id }),
        |_| get("k"),
    ];
    for request in requests {
        assert_linear(|herd, count| {
            let ids = herd.grant(count);
            herd.ask_all(ids.map(request));
        });
    }
}

#[test]
fn watchers_cost_nothing_for_events_that_they_do_not_get() {
    let prefix = pb::WatchCreateRequest { key: "k".into(), range_end: "l".into(), ..Default::default() };
    let [no_put, no_delete] = [FilterType::Noput, FilterType::Nodelete].map(i32::from);
    for create in [
        pb::WatchCreateRequest { filters: vec![no_put], ..prefix.clone() },
        pb::WatchCreateRequest { filters: vec![no_put, no_delete], ..prefix.clone() },
        pb::WatchCreateRequest { start_revision: 1 << 40, ..prefix.clone() },
    ] {
        assert_linear(|herd, count| {
            herd.watch(0, std::iter::repeat_n(create.clone(), count));
            herd.put_all(count);
        });
    }
    assert_linear(|herd, count| {
        herd.put_all(count);
        let pb::WatchCreateRequest { key, range_end, .. } = prefix.clone();
        herd.watch(
            0,
            std::iter::repeat_n(pb::WatchCreateRequest { filters: vec![no_delete], ..prefix.clone() }, count),
        );
        herd.ask_all([Request::DeleteRange(pb::DeleteRangeRequest { key, range_end, prev_kv: false })].into_iter());
    });
}

#[test]
fn streams_and_watchers_with_each_option_cost_linear_work() {
    let options: [fn(&mut pb::WatchCreateRequest); 4] =
        [|it| it.prev_kv = true, |it| it.fragment = true, |it| it.progress_notify = true, |it| it.start_revision = 1];
    for option in options {
        assert_linear(|herd, count| {
            herd.put_all(count);
            for number in 0..count {
                let mut create = pb::WatchCreateRequest { key: format!("k{number}").into(), ..Default::default() };
                option(&mut create);
                herd.watch(number, [create].into_iter());
            }
            herd.put_all(count);
        });
    }
}

#[test]
fn locks_with_a_waiter_each_cost_linear_work() {
    assert_linear(|herd, count| {
        let lock = |lease| Lock::new(&LockRequest { name: format!("{}", lease / 2).into(), lease });
        let mut open: Vec<_> = herd.grant(count).map(lock).map(|mut lock| (lock.begin(), lock)).collect();
        let mut waiters = 0;
        while !open.is_empty() {
            let mut calling = (Vec::new(), Vec::new());
            for (ask, lock) in open {
                match ask {
                    Ask::Call(request) => calling.extend([(request, lock)]),
                    Ask::Watch(creates) => {
                        waiters += 1;
                        herd.watch(waiters, creates.into_iter());
                    }
                    Ask::Done(result) => drop(result.expect("it has the lock")),
                }
            }
            let answered = herd.ask_all(calling.0.into_iter()).into_iter().zip(calling.1);
            open = answered.map(|(response, mut lock)| (lock.answered(Ok(response)), lock)).collect();
        }
        assert_eq!(waiters, count / 2 - 1);
    });
}

#[test]
fn tokens_cost_linear_work() {
    assert_linear(|herd, count| {
        switch_on(&mut herd.cluster, herd.at);
        let hashes = (0..count).map(|number| number.to_string().into());
        herd.ask_all(hashes.clone().map(|token_hash| Request::Login(pb::LoginRequest { token_hash })));
        let calls = Vec::from_iter(hashes.map(|hash| {
            herd.cluster.caller = Caller::Token(hash);
            herd.cluster.call(herd.at, get("k"))
        }));
        herd.run();
        assert!(calls.iter().all(|call| herd.cluster.answers[call].is_ok()));
    });
}
