//! Tests the fair queue in front of a model of the node (contract, section 1, "Overload").

use std::collections::VecDeque;

use super::*;

const TIMEOUT: Duration = Duration::from_secs(7);
const WINDOW_MIN: u64 = 256;

/// A node that works on one request at a time, and then adds the latency of its disk.
struct Model {
    queue: FairQueue<usize>,
    now: Instant,
    per_cost: Duration,
    disk: Duration,
    busy_until: Instant,
    work: Duration,
    admitted: VecDeque<(Instant, Ticket, Queued<usize>)>,
    calls: u64,
    newest: BTreeMap<usize, CallId>,
    /// The latencies of each client's completed requests, and the number of its refused ones.
    latencies: BTreeMap<usize, Vec<Duration>>,
    refused: BTreeMap<usize, usize>,
}

impl Model {
    fn new(per_cost_us: u64, disk_ms: u64) -> Model {
        let (now, busy_until, work, admitted, calls, latencies, refused) = Default::default();
        let (per_cost, disk) = (Duration::from_micros(per_cost_us), Duration::from_millis(disk_ms));
        Model {
            queue: FairQueue::new(QueueLimits { bytes_max: 18_000, ..QueueLimits::default() }),
            now,
            per_cost,
            disk,
            busy_until,
            work,
            admitted,
            calls,
            newest: BTreeMap::new(),
            latencies,
            refused,
        }
    }

    fn send(&mut self, connection: usize, cost: u64) {
        self.calls += 1;
        let origin = Origin { connection: Connection::Unix(connection), timeout: None };
        let (demand, client) =
            (Demand { origin, class: Class::Write, cost, bytes: 1 }, Client::Connection(origin.connection));
        let (arrived_at, deadline) = (self.now, self.now + TIMEOUT);
        let queued = Queued { call: CallId(self.calls), client, demand, arrived_at, deadline, item: connection };
        self.queue.push(queued);
        self.refused.entry(connection).or_default();
        while let Some(evicted) = self.queue.evict(false) {
            *self.refused.entry(evicted.item).or_default() += 1;
        }
    }

    fn compute(&mut self, cost: u64) {
        self.queue.add_applied(0, cost);
        let time = self.per_cost * cost as u32;
        (self.busy_until, self.work) = (self.busy_until.max(self.now) + time, self.work + time);
    }

    /// Runs for `ms` milliseconds, and calls `arrive` in each.
    fn run(&mut self, ms: u64, mut arrive: impl FnMut(&mut Model, u64)) {
        for ms in 0..ms {
            self.now = self.now + Duration::from_millis(1);
            arrive(self, ms);
            // The node's thread does a part of the work.
            self.queue.add_work(std::mem::take(&mut self.work) / 4);
            while let Some((_, ticket, queued)) = self.admitted.pop_front_if(|(at, ..)| *at <= self.now) {
                self.queue.finish(ticket, self.now < queued.deadline, self.now);
                self.latencies.entry(queued.item).or_default().push(self.now - queued.arrived_at);
            }
            while let Some((queued, outcome)) = self.queue.pop(self.now) {
                if outcome == Outcome::Refused {
                    *self.refused.entry(queued.item).or_default() += 1;
                    continue;
                }
                if queued.deadline <= self.now {
                    continue;
                }
                assert!(self.newest.insert(queued.item, queued.call) < Some(queued.call), "a client's order is kept");
                self.compute(queued.demand.cost);
                let ticket = self.queue.admit(&queued.demand, TIMEOUT, self.now);
                self.admitted.push_back((self.busy_until + self.disk, ticket, queued));
            }
        }
    }
}

#[test]
fn at_three_times_the_capacity_greedy_clients_share_it_and_a_modest_one_keeps_its_latency() {
    // The capacity is a cost of 100 per millisecond.
    let mut model = Model::new(10, 5);
    model.run(10_000, |model, ms| {
        model.send(1, 200);
        (0..5).for_each(|_| model.send(2, 20));
        if ms % 10 == 0 {
            model.send(3, 5);
        }
    });
    let costs = [(1, 200), (2, 20)].map(|(client, cost)| model.latencies[&client].len() * cost);
    assert!(costs.iter().all(|cost| *cost > 300_000) && costs[0] + costs[1] > 970_000, "{costs:?}");
    let longest = |client| *model.latencies[&client].iter().max().expect("some are served");
    let slow = model.latencies[&3].iter().filter(|latency| **latency > 5 * model.disk).count();
    assert!(slow <= 10 && longest(3) < 10 * model.disk && model.refused[&3] == 0, "{slow}, {:?}", longest(3));
    assert!(longest(1) < TIMEOUT * 8 / 10 && model.refused[&1] > 0, "{:?}", longest(1));
}

#[test]
fn the_window_opens_for_a_disk_that_has_become_slow() {
    let mut model = Model::new(1, 1);
    model.run(100, |model, _| model.send(1, 5));
    model.disk = Duration::from_millis(100);
    model.run(8_000, |model, _| (0..10).for_each(|_| model.send(1, 5)));
    assert_eq!(model.latencies[&1].last(), Some(&Duration::from_millis(101)));
}

#[test]
fn requests_that_wait_for_an_election_are_not_refused() {
    let mut model = Model::new(10, 1);
    model.busy_until = model.now + Duration::from_millis(5_200);
    (0..5_000).for_each(|_| model.send(1, 5));
    model.run(6_000, |_, _| ());
    assert_eq!((model.latencies[&1].len(), model.refused[&1]), (5_000, 0));
}

#[test]
fn a_request_leaves_the_queue_at_its_deadline_or_when_it_is_canceled() {
    let mut model = Model::new(10, 60_000);
    (0..4).for_each(|_| model.send(1, WINDOW_MIN));
    model.run(6_999, |_, _| ());
    assert!(model.queue.remove(CallId(3)).is_some() && model.admitted.len() == 2);
    assert_eq!(model.queue.next_due(), Instant::default() + TIMEOUT);
    model.run(1, |_, _| ());
    assert!(model.queue.calls.is_empty() && model.queue.turns.is_empty() && model.queue.backlogs.is_empty());
}

#[test]
fn a_flood_leaves_places_for_other_clients() {
    let mut model = Model::new(10, 1);
    (0..30_000).for_each(|_| model.send(1, 5));
    (0..1_000).for_each(|client| model.send(2 + client, 5));
    assert_eq!(model.refused.values().sum::<usize>(), model.refused[&1]);
    assert!((16_384..19_000).contains(&(30_000 - model.refused[&1])));
}

#[test]
fn an_overloaded_member_completes_requests_in_time_after_a_stall_and_on_a_slow_disk() {
    for (stall_s, disk_ms) in [(3, 5), (6, 5), (0, 600)] {
        let mut model = Model::new(100, disk_ms);
        let flood = |model: &mut Model, ms: u64| (0..u64::from(ms.is_multiple_of(3))).for_each(|_| model.send(1, 100));
        model.run(10_000, flood);
        model.busy_until = model.busy_until + Duration::from_secs(stall_s);
        model.run(15_000, flood);
        model.latencies.clear();
        model.run(5_000, flood);
        let in_time = model.latencies[&1].iter().filter(|latency| **latency < TIMEOUT).count();
        assert!(in_time >= 400, "{in_time} of a capacity of 500, after a stall of {stall_s} s");
    }
}

#[test]
fn a_large_write_waits_for_one_round_of_many_small_clients() {
    let mut model = Model::new(10, 1);
    let small = |model: &mut Model| model.send(1 + model.calls as usize, 5);
    (0..1_000).for_each(|_| small(&mut model));
    model.send(0, 100);
    model.run(120, |model, _| (0..20).for_each(|_| small(model)));
    assert_eq!(model.latencies[&0].len(), 1);
}

#[test]
fn an_uneven_disk_is_no_overload() {
    let mut model = Model::new(10, 1);
    model.run(15_000, |model, ms| {
        model.disk = Duration::from_millis(300 - ms % 300);
        (0..u64::from(ms % 3 == 0)).for_each(|_| model.send(1, 12));
    });
    assert!(model.refused[&1] == 0 && model.latencies[&1].iter().all(|latency| *latency < TIMEOUT / 4));
}

#[test]
fn a_very_slow_disk_is_no_overload() {
    let mut model = Model::new(10, 1);
    model.run(100, |model, _| model.send(1, 5));
    model.run(15_000, |model, ms| {
        model.disk = Duration::from_millis(1_220 - ms % 600);
        (0..u64::from(ms % 3 == 0)).for_each(|_| model.send(1, 12));
    });
    assert!(model.refused[&1] == 0 && model.latencies[&1].iter().all(|latency| *latency < TIMEOUT * 3 / 4));
}

#[test]
fn a_proxy_does_not_starve_beside_many_small_clients() {
    let mut model = Model::new(10, 1);
    (0..500).for_each(|_| model.send(0, 12));
    model.run(200, |model, _| (0..10).for_each(|_| model.send(1 + model.calls as usize % 300, 12)));
    assert_eq!(model.latencies[&0].len(), 500);
}

#[test]
fn nested_operations_count() {
    let txn = |success| TxnRequest { success, ..Default::default() };
    let nested = RequestOp { request: Some(request_op::Request::RequestTxn(txn(vec![RequestOp::default(); 10]))) };
    assert_eq!(operations_of(&txn(vec![nested; 3])), 33);
}

#[test]
fn the_window_stays_small_behind_the_requests_of_other_members() {
    let mut model = Model::new(10, 1);
    model.run(100, |model, _| model.send(1, 5));
    model.compute(5_000);
    model.run(3_000, |model, _| {
        // The other members keep 50 ms of work in the leader's queue.
        while model.busy_until < model.now + Duration::from_millis(50) {
            model.compute(10);
        }
        (0..5).for_each(|_| model.send(1, 5));
    });
    assert!(model.admitted.len() as u64 <= WINDOW_MIN.div_ceil(5), "{}", model.admitted.len());
}

#[test]
fn the_window_opens_while_background_work_keeps_the_node_busy() {
    let mut model = Model::new(10, 1);
    model.run(100, |model, _| model.send(1, 5));
    model.disk = Duration::from_millis(100);
    model.run(5_000, |model, _| {
        model.queue.add_work(Duration::from_micros(900));
        (0..2).for_each(|_| model.send(1, 5));
    });
    assert_eq!(model.latencies[&1].last(), Some(&Duration::from_millis(101)));
}

#[test]
fn a_burst_waits_beyond_the_budget_only_while_memory_is_free() {
    for (used_bytes, refused) in [(10_000, 0), (60_000, 2_000)] {
        let mut model = Model::new(10, 5);
        model.queue.set_memory(MemoryUse { used_bytes, limit_bytes: 100_000 });
        (0..20_000).for_each(|_| model.send(1, 2));
        assert_eq!(model.refused[&1], refused);
    }
}

#[test]
fn puts_that_wait_for_the_quota_do_not_hold_up_later_requests() {
    let mut model = Model::new(1, 60_000);
    (0..500).for_each(|_| model.send(1, 3));
    model.run(1, |_, _| ());
    assert!(!model.queue.is_open());
    model.queue.set_at_quota(true);
    model.run(1, |_, _| ());
    assert!(model.queue.is_open());
    (0..20).for_each(|_| model.send(1, 1_024));
    model.run(1, |_, _| ());
    assert_eq!(model.queue.waiting(), 9, "their memory stays bounded");
}

#[test]
fn a_transaction_is_charged_for_its_decoded_operations() {
    let puts = vec![RequestOp { request: Some(request_op::Request::RequestPut(Default::default())) }; 100];
    let txn = TxnRequest { compare: Vec::new(), success: puts.clone(), failure: puts };
    let origin = Origin { connection: Connection::Unix(0), timeout: None };
    let demand = Demand::of(&Request::Txn(txn), origin).expect("it takes a turn");
    assert!(demand.bytes > 200 * size_of::<RequestOp>());
}
