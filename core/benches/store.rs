//! Benchmarks a large store of one million keys with 256-byte values, loaded once for all cases.

mod measured;
mod requests;

use std::time::Duration;

use criterion::{BatchSize, Criterion, Throughput, criterion_group, criterion_main};
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::proto::etcdserverpb::request_op::Request as Op;
use detcd_core::state_machine::{Command, StateMachine};

use measured::{CpuTime, by_cpu_time};
use requests::{Numbers, apply, execute, guarded_update, key, loaded, put, row};

const KEYS: u64 = 1_000_000;

/// How many keys a range reads.
const ROW: u64 = 1_000;

/// The TTL of the leases, in seconds. Nothing expires them here.
const TTL_S: i64 = 60;

fn store(criterion: &mut Criterion<CpuTime>) {
    let mut machine = loaded(KEYS);
    let mut numbers = Numbers::below(KEYS);
    let mut starts = Numbers::below(KEYS - ROW);
    let mut group = criterion.benchmark_group("a million keys");
    // Keep the measurements short: every write grows the history, and so changes what is measured.
    group.warm_up_time(Duration::from_millis(500)).measurement_time(Duration::from_secs(2)).sample_size(30);

    let view = machine.view();
    group.bench_function("get", |bencher| {
        bencher.iter(|| execute(&view, pb::RangeRequest { key: key(numbers.draw()), ..Default::default() }));
    });
    group.throughput(Throughput::Elements(ROW));
    group.bench_function("range of 1,000", |bencher| {
        bencher.iter(|| execute(&view, row(starts.draw(), ROW)));
    });
    // A retained view would force each write to copy the tree nodes that it shares.
    drop(view);

    group.throughput(Throughput::Elements(1));
    group.bench_function("put: apply", |bencher| {
        bencher.iter_batched(|| put(numbers.draw()), |request| apply(&mut machine, request), BatchSize::SmallInput);
    });
    // Take a view after each write, as a member does after each step.
    let mut published = machine.view();
    group.bench_function("put: apply, view", |bencher| {
        bencher.iter_batched(
            || put(numbers.draw()),
            |request| {
                apply(&mut machine, request);
                published = machine.view();
            },
            BatchSize::SmallInput,
        );
    });
    drop(published);
    group.bench_function("txn: one compare, one put, a range of ten", |bencher| {
        bencher.iter_batched(
            || guarded_update(numbers.draw(), Some(Op::RequestRange(row(starts.draw(), 10)))),
            |request| apply(&mut machine, request),
            BatchSize::SmallInput,
        );
    });
    let mut lease = 0;
    group.bench_function("lease grant: apply", |bencher| {
        bencher.iter_batched(
            || {
                lease += 1;
                let lease_grant = Some(pb::LeaseGrantRequest { ttl: TTL_S, id: lease });
                pb::InternalRaftRequest { lease_grant, ..Default::default() }
            },
            |request| apply(&mut machine, request),
            BatchSize::SmallInput,
        );
    });
    group.finish();
}

/// Measures one slice of the deletion of all keys, which is how long other work waits for it.
fn slices(criterion: &mut Criterion<CpuTime>) {
    let mut loaded = StateMachine::default();
    let lease_grant = Some(pb::LeaseGrantRequest { ttl: TTL_S, id: 1 });
    apply(&mut loaded, pb::InternalRaftRequest { lease_grant, ..Default::default() });
    for number in 0..KEYS {
        let put = put(number).put.map(|put| pb::PutRequest { lease: 1, ..put });
        apply(&mut loaded, pb::InternalRaftRequest { put, ..Default::default() });
    }
    let delete_range = Some(pb::DeleteRangeRequest { key: key(0), range_end: key(KEYS), prev_kv: false });
    let lease_revoke = Some(pb::LeaseRevokeRequest { id: 1 });
    let mut group = criterion.benchmark_group("a million keys of one lease");
    group.throughput(Throughput::Elements(ROW)).warm_up_time(Duration::from_millis(500)).sample_size(10);
    for (name, request) in [
        ("delete: a slice of 1,000", pb::InternalRaftRequest { delete_range, ..Default::default() }),
        ("revoke: a slice of 1,000", pb::InternalRaftRequest { lease_revoke, ..Default::default() }),
    ] {
        let (mut machine, command) = (loaded.clone(), Command::from(request));
        group.bench_function(name, |bencher| {
            bencher.iter_with_large_drop(|| {
                machine.prepare(&command, ROW).is_last.then(|| std::mem::replace(&mut machine, loaded.clone()))
            });
        });
    }
    group.finish();
}

criterion_group!(name = benches; config = by_cpu_time(); targets = store, slices);
criterion_main!(benches);
