//! Tests with many watchers and long histories: work is done in bounded slices, and no watcher starves.

use super::*;

/// The most that one slice may push: the budget, plus slack for the last response.
const SLICE_BYTES_MAX: usize = 300 << 10;

fn pushed_bytes(pushes: &[(StreamId, Vec<WatchResponse>)]) -> usize {
    use prost::Message;
    pushes.iter().flat_map(|(_, batch)| batch).map(Message::encoded_len).sum()
}

#[test]
fn a_slice_of_work_is_bounded_and_the_next_one_goes_on() {
    let mut bench = Bench::with(WatchHub::new(64 << 10, Duration::from_secs(600)));
    let value = "v".repeat(4 << 10);
    for _ in 0..1000 {
        bench.put_silently("a", &value);
    }
    bench.open(STREAM, PLENTY);
    bench.create(watch_from("a", 2));
    let mut slices = 0;
    let mut events = 0;
    loop {
        let pushes = bench.pushes();
        assert!(pushed_bytes(&pushes) < SLICE_BYTES_MAX, "{} bytes in one slice", pushed_bytes(&pushes));
        events += pushes.iter().flat_map(|(_, batch)| batch).map(|response| response.events.len()).sum::<usize>();
        if !bench.hub.has_work() {
            break;
        }
        slices += 1;
        bench.hub.pump(&bench.machine.view(), &Bench::header(), bench.now, &mut bench.out);
    }
    assert_eq!(events, 1000);
    assert!(slices >= 10, "4 MB in {slices} slices");
}

#[test]
fn a_stream_far_behind_does_not_keep_the_others_waiting() {
    let mut bench = Bench::with(WatchHub::new(16 << 10, Duration::from_secs(600)));
    let value = "v".repeat(4 << 10);
    for _ in 0..1000 {
        bench.put_silently("a", &value);
    }
    for stream in 1..=20 {
        bench.open(StreamId(stream), PLENTY);
        let request = RequestUnion::CreateRequest(watch_from("a", 2));
        bench.request(StreamId(stream), request);
    }
    bench.out.clear();
    bench.open(StreamId(100), PLENTY);
    bench.request(StreamId(100), RequestUnion::CreateRequest(watch("b")));
    bench.put_silently("b", "");
    let mut slices = 0;
    while !bench.pushes().iter().any(|(stream, batch)| *stream == StreamId(100) && !batch[batch.len() - 1].created) {
        bench.applied();
        slices += 1;
        assert!(slices < 10, "the live watcher starves");
    }
    let mut turns = BTreeMap::new();
    for (stream, _) in (0..40).flat_map(|_| {
        bench.hub.pump(&bench.machine.view(), &Bench::header(), bench.now, &mut bench.out);
        bench.pushes()
    }) {
        *turns.entry(stream).or_insert(0) += 1;
    }
    let (least, most) = (turns.values().min().unwrap(), turns.values().max().unwrap());
    assert!(turns.len() == 20 && most - least <= 1, "unequal shares: {turns:?}");
}

#[test]
fn ten_thousand_watchers_of_their_own_keys_cost_only_those_whose_keys_change() {
    let mut bench = Bench::with_stream();
    for number in 0..10_000 {
        bench.create(watch(&format!("key-{number:05}")));
    }
    for _ in 0..1_000 {
        bench.create(watch_span("x", "y"));
    }
    bench.out.clear();
    bench.put("key-04711", "1");
    assert_eq!(bench.sent(), ["4711@2 2:key-04711=1"]);
    for round in 0..2_000 {
        bench.put(&format!("key-{:05}", round * 3), "2");
        let [response] = &bench.responses()[..] else { panic!("one watcher has one event") };
        assert_eq!(response.watch_id, round * 3);
    }
}

#[test]
fn ten_thousand_watchers_of_one_span_all_get_every_event() {
    let mut bench = Bench::new();
    for stream in 0..100 {
        bench.open(StreamId(stream), PLENTY);
        for _ in 0..100 {
            bench.request(StreamId(stream), RequestUnion::CreateRequest(watch_span("a", "b")));
        }
    }
    bench.out.clear();
    for round in 1..=10 {
        bench.put("a", "v");
        bench.settle();
        let responses = bench.responses();
        assert_eq!(responses.len(), 10_000);
        assert!(responses.iter().all(|response| revision_of(&response.events[0]) == 1 + round));
    }
}

/// Returns a hub with 10,000 watchers of one key, after a put that only the first slice of them has been notified of.
fn with_a_put_half_announced() -> Bench {
    let mut bench = Bench::with_stream();
    for _ in 0..10_000 {
        bench.create(watch("a"));
    }
    bench.settle();
    bench.out.clear();
    bench.put("a", "1");
    let (_, lagging) = bench.hub.watchers();
    let sent = bench.responses().len();
    assert!(sent > 0 && sent + lagging <= 5_000, "more than a slice: {sent} are notified, {lagging} will be");
    assert!(bench.hub.has_work());
    bench
}

#[test]
fn an_event_of_ten_thousand_watchers_is_announced_in_slices() {
    let mut bench = with_a_put_half_announced();
    bench.ask_for_progress();
    let mut rest: Vec<_> = bench.sent();
    bench.settle();
    rest.extend(bench.sent());
    assert_eq!(rest.pop(), Some("-1@2".to_owned()), "progress is sent after all events");
    assert!(rest.iter().all(|line| line.ends_with("@2 2:a=1")), "{rest:?}");
    let ids: std::collections::BTreeSet<_> = rest.iter().collect();
    assert_eq!(ids.len(), rest.len(), "no watcher is notified twice");
    assert!(ids.contains(&"9999@2 2:a=1".to_owned()));
}

/// In a large revision, watchers are listed for one event at a time, and each only once.
#[test]
fn a_revision_of_many_events_is_announced_event_by_event() {
    let mut bench = Bench::with_stream();
    for _ in 0..1_000 {
        bench.create(watch_span("a", "b"));
    }
    bench.settle();
    bench.out.clear();
    let keys: Vec<String> = (0..1_000).map(|number| format!("a{number:04}")).collect();
    bench.put_together_silently(&keys.iter().map(String::as_str).collect::<Vec<_>>(), "v");
    let mut sent = Vec::new();
    loop {
        let goes_on = bench.hub.pump(&bench.machine.view(), &Bench::header(), bench.now, &mut bench.out);
        assert!(bench.hub.announced.len() <= 1_000, "{} are listed", bench.hub.announced.len());
        sent.extend(bench.responses());
        if !goes_on {
            break;
        }
    }
    assert_eq!(sent.len(), 1_000);
    assert!(sent.iter().all(|response| response.events.len() == 1_000), "a revision is not split");
}

#[test]
fn a_watcher_canceled_or_created_while_an_event_is_announced_does_not_get_it() {
    let mut bench = with_a_put_half_announced();
    bench.cancel(9_999);
    bench.create(WatchCreateRequest { watch_id: 9_999, ..watch("a") });
    bench.cancel(9_998);
    bench.create(WatchCreateRequest { watch_id: 9_998, ..watch_from("a", 2) });
    bench.settle();
    let sent = bench.sent();
    let of = |id: &str| sent.iter().filter(|line| line.starts_with(id)).map(String::as_str).collect::<Vec<_>>();
    assert_eq!(of("9999@"), ["9999@2 canceled", "9999@2 created"]);
    assert_eq!(of("9998@"), ["9998@2 canceled", "9998@2 created", "9998@2 2:a=1"]);
    assert_eq!(of("9997@"), ["9997@2 2:a=1"]);
}

#[test]
fn progress_is_not_sent_before_the_cursor_reaches_the_applied_revision() {
    let mut bench = Bench::with_stream();
    bench.create(watch("b"));
    for _ in 0..10_000 {
        bench.put_silently("a", "");
    }
    bench.put_silently("b", "1");
    bench.out.clear();
    bench.ask_for_progress();
    assert_eq!(bench.sent(), [""; 0], "the event of its key is not found yet");
    assert!(bench.hub.has_work());
    bench.settle();
    assert_eq!(bench.sent(), ["0@10002 10002:b=1", "-1@10002"]);
}

/// Returns a hub with slices of 100 events, and one stream.
fn with_small_slices() -> Bench {
    let mut bench = Bench::with(WatchHub::new(1 << 20, Duration::from_secs(600)).with_slice_events(100));
    bench.open(STREAM, PLENTY);
    bench
}

/// Runs the hub until it is idle, and returns the number of slices.
fn count_slices(bench: &mut Bench) -> usize {
    let view = bench.machine.view();
    (1..10_000).find(|_| !bench.hub.pump(&view, &Bench::header(), bench.now, &mut bench.out)).expect("it ends")
}

#[test]
fn catching_up_on_a_few_keys_costs_the_same_however_busy_the_other_keys_are() {
    for range_end in ["", "b"] {
        let slices = [10, 100].map(|others| {
            let mut bench = with_small_slices();
            for round in 0..300 {
                let key = ["a", "a1"][round % 2];
                if round % 7 == 6 {
                    bench.delete_silently(key)
                } else {
                    bench.put_silently(key, "v")
                }
                (0..others).for_each(|_| bench.put_silently("other", ""));
            }
            bench.delete_silently("a1");
            bench.create(WatchCreateRequest { start_revision: 150, ..watch_span("a", range_end) });
            let slices = count_slices(&mut bench);
            let range = KeyRange::new(&bytes_of("a"), &bytes_of(range_end));
            let is_watched = |event: &Event| event.kv.as_ref().is_some_and(|kv| range.contains(&kv.key));
            let events = bench.responses().into_iter().flat_map(|response| response.events);
            assert!(events.eq(bench.machine.view().events_since(150).filter(is_watched)));
            slices
        });
        assert_eq!(slices, [1, 1], "range end {range_end:?}");
    }
}

/// Deletes 2,000 keys at revision 3, and does one slice of work. Watcher 0 has all of them, and watcher 1 the last.
fn with_a_large_deletion() -> Bench {
    let mut bench = with_small_slices();
    let keys: Vec<String> = (0..2_000).map(|number| format!("a{number:04}")).collect();
    bench.put_together_silently(&keys.iter().map(String::as_str).collect::<Vec<_>>(), "v");
    bench.create(WatchCreateRequest { prev_kv: true, ..watch_span("a", "b") });
    bench.create(watch("a1999"));
    bench.out.clear();
    let delete_range = Some(pb::DeleteRangeRequest { key: bytes_of("a"), range_end: bytes_of("b"), prev_kv: false });
    bench.apply(pb::InternalRaftRequest { delete_range, ..Default::default() });
    bench.applied();
    bench
}

#[test]
fn a_large_revision_is_collected_in_slices_and_sent_whole() {
    for is_compacted in [false, true] {
        let mut bench = with_a_large_deletion();
        assert_eq!(bench.hub.live.len(), 100);
        if is_compacted {
            bench.compact_silently(3);
        }
        bench.ask_for_progress();
        // The revision is matched first, and then collected.
        let slices = count_slices(&mut bench);
        assert!((36..45).contains(&slices), "{slices}");
        let [last, all, progress] = &bench.responses()[..] else { panic!("each watcher gets one response") };
        assert_eq!(all.events.len(), 2_000);
        assert!(all.events.iter().all(|event| event.prev_kv.is_none() == is_compacted));
        assert_eq!([last, progress].map(line), ["1@3 3:-a1999", "-1@3"]);
    }
}

#[test]
fn a_compaction_of_a_partly_read_revision_cancels_its_watchers() {
    let mut bench = with_a_large_deletion();
    bench.put_silently("other", "");
    bench.compact(4);
    bench.settle();
    assert_eq!(bench.sent(), ["1@0 canceled compacted=4", "0@0 canceled compacted=4"]);
}

#[test]
fn a_canceled_watcher_gets_no_part_of_a_large_revision() {
    let mut bench = with_a_large_deletion();
    bench.cancel(0);
    bench.settle();
    assert_eq!(bench.sent(), ["0@3 canceled", "1@3 3:-a1999"]);
}

/// Returns the hub's work for the deletion of `watchers` watched prefixes of `keys` keys each. The watchers exist
/// before it, unless they `catch_up`.
fn work_of_a_deletion(watchers: usize, keys: usize, catch_up: bool) -> u64 {
    let mut bench = with_small_slices();
    let all: Vec<String> = (0..watchers * keys).map(|key| format!("a{:03}/{key:05}", key / keys)).collect();
    bench.put_together_silently(&all.iter().map(String::as_str).collect::<Vec<_>>(), "v");
    let create = |bench: &mut Bench| {
        for watcher in (0..watchers).map(|number| number * 7 % watchers) {
            let span = watch_span(&format!("a{watcher:03}/"), &format!("a{watcher:03}0"));
            bench.create(WatchCreateRequest { start_revision: 3, ..span });
        }
    };
    if !catch_up {
        create(&mut bench);
    }
    let delete_range = Some(pb::DeleteRangeRequest { key: bytes_of("a"), range_end: bytes_of("b"), prev_kv: false });
    bench.apply(pb::InternalRaftRequest { delete_range, ..Default::default() });
    if catch_up {
        create(&mut bench);
    }
    bench.settle();
    assert_eq!(bench.responses().iter().map(|response| response.events.len()).sum::<usize>(), all.len());
    bench.out.activity.watch_work
}

#[test]
fn ten_times_the_watchers_and_keys_of_a_deletion_cost_about_ten_times_the_work() {
    for (keys, catch_up) in [(80, false), (500, false), (80, true)] {
        let [few, many] = [10, 100].map(|watchers| work_of_a_deletion(watchers, keys, catch_up));
        assert!(many <= 15 * few, "{few} and {many}, with {keys} keys each");
    }
}

#[test]
fn retained_history_serves_only_the_watchers_that_existed_at_its_compaction() {
    let mut bench = with_a_large_deletion();
    bench.put_silently("other", "");
    assert!(bench.hub.prepare_compaction(&bench.machine.view(), 4, bench.now, &mut bench.out));
    bench.compact(4);
    bench.create(watch_from("a1999", 3));
    bench.settle();
    assert!(matches!(bench.out.effects.pop(), Some(Effect::Discard(_))), "an idle hub retains nothing");
    let mut responses = bench.responses();
    let all = responses.remove(responses.iter().position(|response| response.watch_id == 0).expect("it is served"));
    assert!(all.events.len() == 2_000 && all.events.iter().all(|event| event.prev_kv.is_some()));
    let lines: BTreeSet<String> = responses.iter().map(line).collect();
    assert!(lines.iter().eq(["1@3 3:-a1999", "2@0 canceled compacted=4", "2@4 created"]), "{lines:?}");
}

#[test]
fn a_compaction_cancels_the_watchers_that_wait_for_credit_only_if_their_client_is_slow() {
    for (delay_ms, is_canceled) in [(100, false), (1_000, true)] {
        let mut bench = Bench::with(WatchHub::new(1 << 20, Duration::from_secs(600)).with_slice_events(100));
        bench.open(STREAM, 4_096);
        let keys: Vec<String> = (0..2_000).map(|key| format!("a{:02}/{key:04}", key / 100)).collect();
        bench.put_together_silently(&keys.iter().map(String::as_str).collect::<Vec<_>>(), "v");
        (0..20).for_each(|it| bench.create(watch_span(&format!("a{it:02}/"), &format!("a{it:02}0"))));
        let (key, range_end) = (bytes_of("a"), bytes_of("b"));
        let delete_range = Some(pb::DeleteRangeRequest { key, range_end, prev_kv: false });
        bench.apply(pb::InternalRaftRequest { delete_range, ..Default::default() });
        bench.put("other", "");
        bench.settle();
        assert!(bench.hub.prepare_compaction(&bench.machine.view(), 4, bench.now, &mut bench.out));
        bench.compact(4);
        for _ in 0..30 {
            bench.now = bench.now + Duration::from_millis(delay_ms);
            bench.applied();
            bench.credit(STREAM, 4_096);
            bench.settle();
        }
        bench.out.effects.retain(|effect| matches!(effect, Effect::Push { .. }));
        let responses = bench.responses();
        assert_eq!(responses.iter().any(|response| response.canceled), is_canceled);
        assert_eq!(responses.iter().map(|response| response.events.len()).sum::<usize>() < 2_000, is_canceled);
    }
}

#[test]
fn a_compaction_keeps_the_events_that_were_written_while_a_response_was_on_its_way() {
    let mut bench = Bench::new();
    bench.open(STREAM, 100);
    bench.create(watch("a"));
    bench.put("a", &"v".repeat(200));
    bench.put("a", "next");
    bench.put("other", "");
    assert!(bench.hub.prepare_compaction(&bench.machine.view(), 4, bench.now, &mut bench.out));
    bench.compact(4);
    bench.credit(STREAM, 1_000);
    bench.out.effects.retain(|effect| matches!(effect, Effect::Push { .. }));
    assert_eq!(bench.responses().iter().map(|response| response.events.len()).collect::<Vec<_>>(), [0, 1, 1]);
}
