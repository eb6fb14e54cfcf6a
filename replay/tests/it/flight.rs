//! Tests every subcommand on flight recordings. The recorded member is a single-node cluster whose disk operations all
//! succeed.

use std::collections::VecDeque;
use std::fs;
use std::path::Path;
use std::process::Command;

use detcd_core::api::Request;
use detcd_core::proto::etcdserverpb::{self as pb, watch_request::RequestUnion};
use detcd_core::types::{CallId, ClusterId, NodeId, StreamId};
use detcd_core::{DiskAction, DiskReply, Effect, Input, Instant, Member, NodeConfig, Outputs, StreamOp};
use detcd_recording::{Beginning, Recorder, SOURCE, Settings, caught, segments};

fn on_stream(op: StreamOp) -> Input {
    Input::Stream { stream: StreamId(1), op }
}

/// Returns the inputs for an election, a watcher, and `puts` puts and gets.
fn inputs(puts: u64) -> Vec<Input> {
    let create = RequestUnion::CreateRequest(pb::WatchCreateRequest { key: "k1".into(), ..Default::default() });
    let watch = StreamOp::Request(pb::WatchRequest { request_union: Some(create) });
    let requests = (0..puts).flat_map(|n| {
        let (key, value) = (format!("k{}", n % 3), format!("v{n}").into());
        let put = Request::Put(pb::PutRequest { key: key.clone().into(), value, ..Default::default() });
        [put, Request::Range(pb::RangeRequest { key: key.into(), ..Default::default() })]
    });
    let calls =
        (1..).zip(requests).map(|(n, request)| Input::Call { call: CallId(n), deadline: Instant::NEVER, request });
    let watcher = [StreamOp::Open, StreamOp::Credit(1 << 30), watch].map(on_stream);
    vec![Input::Wakeup; 40].into_iter().chain(watcher).chain(calls).collect()
}

/// Records a member that gets `inputs`. `meddle` may falsify the outputs before they are recorded.
fn record(folder: &Path, bytes_max: u64, inputs: Vec<Input>, meddle: fn(&mut Outputs)) {
    record_as(beginning(1), folder, bytes_max, inputs, meddle);
}

fn beginning(id: u64) -> Beginning {
    let members = vec![Member { id: NodeId(id), name: "alone".into(), peer_urls: vec!["http://alone:1".into()] }];
    let config =
        NodeConfig { notes_entries: true, ..NodeConfig::with_etcd_defaults(ClusterId(1), NodeId(id), members, 1) };
    Beginning { config, epoch_ns: 1, opened_ns: 0, files: Vec::new(), steps: 0, source: SOURCE.into() }
}

fn call(number: u64, request: Request) -> Input {
    Input::Call { call: CallId(10_000 + number), deadline: Instant::NEVER, request }
}

fn put(key: &str, bytes: usize) -> Request {
    Request::Put(pb::PutRequest { key: key.to_string().into(), value: vec![b'v'; bytes].into(), ..Default::default() })
}

fn delete(key: &'static str, end: &'static str) -> Request {
    Request::DeleteRange(pb::DeleteRangeRequest { key: key.into(), range_end: end.into(), ..Default::default() })
}

fn record_as(beginning: Beginning, folder: &Path, bytes_max: u64, inputs: Vec<Input>, meddle: fn(&mut Outputs)) {
    let settings = Settings { folder: folder.into(), bytes_max, key: None, warn: |what| eprintln!("{what}") };
    let (mut recorder, mut out) = (Recorder::new(settings).expect("there is room"), Outputs::default());
    let (mut node, mut inputs, mut done, mut ms) = (beginning.open(&mut out), inputs.into_iter(), VecDeque::new(), 0);
    recorder.opens(beginning);
    let _ = caught(move || {
        loop {
            meddle(&mut out);
            recorder.gave(&out, &node.status(), &node.view());
            done.extend(
                out.effects.iter().filter_map(|it| if let Effect::Disk { op, .. } = it { Some(*op) } else { None }),
            );
            let input = match done.pop_front() {
                Some(op) => Input::DiskDone { op, result: Ok(DiskReply::Done) },
                None if node.next_wakeup().at <= Instant::from_millis(ms) => Input::Wakeup,
                None if let Some(input) = inputs.next() => {
                    ms += 100;
                    input
                }
                None => return,
            };
            out.clear();
            recorder.takes(Instant::from_millis(ms), &input);
            node.step(Instant::from_millis(ms), input, &mut out);
        }
    });
}

/// Runs `detcd-replay` in `folder`, checks its exit status and that its output contains `part`, and returns the output.
#[track_caller]
fn expect(folder: &Path, words: &str, status: i32, part: &str) -> String {
    let output = Command::new(env!("CARGO_BIN_EXE_detcd-replay")).args(words.split(' ')).current_dir(folder).output();
    let output = output.expect("it can be run");
    let said = String::from_utf8([output.stdout, output.stderr].concat()).expect("text");
    assert!(output.status.code() == Some(status) && said.contains(part), "{words}: {:?}: {said:.3000}", output.status);
    assert!(status != 64 || said.lines().count() == 1, "{said}");
    said
}

#[test]
fn a_member_that_panics_leaves_all_that_the_tools_need() {
    let folder = tempfile::tempdir().expect("a folder");
    let here = folder.path();
    record(&here.join("r"), u64::MAX, [inputs(20), vec![on_stream(StreamOp::Open)]].concat(), |_| ());
    expect(here, "run r", 0, "it panicked: a stream is opened once");
    expect(here, "explain r", 0, "no-panic violated");
    expect(here, "trace r --watcher 1", 0, r#"put "k1"="v19""#);
    expect(here, "trace r --to-ms 100", 0, "up to 0.1s, no member panicked");
    expect(here, "state r --at-ms 4650", 0, r#"k1 = "v1" of revision 3"#);
    expect(here, "report r --html r.html", 0, "Recording");
    assert!(expect(here, "diff r", 0, "It does not fail without").ends_with("stream 1 opens\n"));
    expect(here, "shrink r", 0, "replay: detcd-replay run r.shrunk");
    assert!(expect(here, "trace r.shrunk", 0, "PANIC").lines().count() < 30);
    expect(here, "shrink r", 64, "already exists");
    expect(here, "explain .", 0, "the recording of m1 (alone) from");
    expect(here, "shrink r --out twin", 0, "replay: ");
    expect(here, "explain .", 64, "the same incarnation of a member");
    expect(here, "run r/0000000001.stretch", 64, "pass its directory");
    record_as(Beginning { epoch_ns: 20_000_000_000, ..beginning(1) }, &here.join("r"), u64::MAX, inputs(1), |_| ());
    expect(here, "explain r --to-ms 99999", 0, "up to 99.999s; before that, no-panic violated");
    expect(here, "run r --from 1 --weather 1", 64, "cannot be reseeded");
}

#[test]
fn a_full_recording_loses_its_beginning_and_goes_on_from_a_checkpoint() {
    let folder = tempfile::tempdir().expect("a folder");
    let here = folder.path();
    record(&here.join("whole"), u64::MAX, inputs(600), |_| ());
    record(&here.join("full"), 160_000, inputs(600), |_| ());
    let files = segments(&here.join("full")).expect("it is there");
    assert!(files.iter().map(|(_, path)| path.metadata().expect("it is there").len()).sum::<u64>() <= 160_000);
    let whole = expect(here, "run whole", 0, "from 1 start;");
    expect(here, "run full", 0, &format!("without Raft;{}", whole.split_once(';').expect("a digest").1));
    expect(here, "trace full --key k1", 0, r#"revisions [600]: put "k1"="v598""#);
    expect(here, "trace full --key k1", 0, r#"version=200 value="v598""#);
    record(&here.join("small"), 20_000, inputs(600), |_| ());
    expect(here, "trace small", 0, "makes revision");
    expect(here, "shrink full", 64, "does not cover a member from its start");
}

#[test]
fn a_step_that_diverges_is_named_with_and_without_consensus() {
    let meddle = |out: &mut Outputs| {
        for note in &mut out.notes {
            if let detcd_core::Note::Applying(entry) = note
                && let Some(at) = entry.data.windows(4).position(|part| part == b"v599")
            {
                entry.data = [&entry.data[..at], b"w", &entry.data[at + 1..]].concat().into();
            }
        }
    };
    for (bytes_max, how) in [(u64::MAX, "the recording has Applied"), (160_000, "the recorded state digest is")] {
        let folder = tempfile::tempdir().expect("a folder");
        record(folder.path(), bytes_max, inputs(600), meddle);
        expect(folder.path(), "run .", 1, how);
    }
}

#[test]
fn a_torn_end_is_read_and_what_is_damaged_foreign_or_future_is_not() {
    let folder = tempfile::tempdir().expect("a folder");
    expect(folder.path(), "run .", 64, "no recorded steps");
    record(folder.path(), u64::MAX, inputs(5), |_| ());
    let (_, path) = segments(folder.path()).expect("it is there").remove(0);
    let whole = fs::read(&path).expect("it is there");
    let flipped = |at: usize| [&whole[..at], &[whole[at] ^ 3], &whole[at + 1..]].concat();
    for (bytes, status, part) in [
        (whole[..whole.len() - 3].to_vec(), 0, "reproduced"),
        ([&whole[..], &[0; 4_096]].concat(), 0, "reproduced"),
        ([&whole[..whole.len() / 512 * 512], &[0; 4_096]].concat(), 0, "reproduced"),
        ([&whole[..], &[0; 4_096], &[1]].concat(), 64, "corrupt block at offset"),
        (flipped(0), 64, "not a detcd recording"),
        (flipped(16), 64, "format version 2"),
        (flipped(33), 64, "corrupt block at offset 30"),
        (flipped(whole.len() - 1), 64, "corrupt block at offset"),
    ] {
        fs::write(&path, bytes).expect("written");
        expect(folder.path(), "run .", status, part);
    }
    let refusal = expect(folder.path(), "explain .", 64, "to see the earlier events");
    let time = refusal.split(' ').skip_while(|word| *word != "--until").nth(1).expect("a time");
    expect(folder.path(), &format!("explain . --until {time}"), 0, "Member state after the last event");
    expect(folder.path(), &format!("trace . --op 1 --until {time}"), 0, "no member panicked");
}

fn last_keys(folder: &Path) -> String {
    expect(folder, "state . --at-ms 99999", 0, "faults").lines().filter(|line| line.contains(" = ")).collect()
}

#[test]
fn a_member_that_goes_back_to_older_data_has_only_the_keys_of_that() {
    let folder = tempfile::tempdir().expect("a folder");
    record(folder.path(), u64::MAX, inputs(5), |_| ());
    let (later, inputs) =
        (Beginning { epoch_ns: 20_000_000_000, ..beginning(1) }, [inputs(0), vec![call(0, put("new", 1))]]);
    record_as(later, folder.path(), u64::MAX, inputs.concat(), |_| ());
    assert_eq!(last_keys(folder.path()), r#"  new = "v" of revision 2"#);
}

#[test]
fn a_gap_is_reported_and_the_keys_after_it_match_the_store() {
    let folder = tempfile::tempdir().expect("a folder");
    let here = folder.path();
    let (first, second) = ([put("old", 1), put("gone", 1)], [delete("gone", ""), put("new", 1)]);
    let long = || vec![put("long", 1_000); 130];
    let requests = [&first[..], &long(), &second, &long(), &[Request::MemberList(Default::default())]].concat();
    let calls = (0..).zip(requests).map(|(number, request)| call(number, request));
    record(here, 1_000_000, inputs(0).into_iter().chain(calls).collect(), |_| ());
    let keys = || last_keys(here);
    let (whole, files) = (keys(), segments(here).expect("it is there"));
    assert!(
        files.len() == 3 && whole.contains("old = ") && whole.contains("new = ") && !whole.contains("gone = "),
        "{files:?} {whole}"
    );
    assert!(!expect(here, "run .", 0, "reproduced").contains("not recorded"));
    fs::remove_file(&files[1].1).expect("it is there");
    assert!(!expect(here, "trace .", 0, "ends: MemberList").contains(r#"delete "gone""#));
    expect(here, "run .", 0, "steps are not recorded");
    expect(here, "explain .", 0, "GAP: ");
    expect(here, "trace . --key gone --kind call", 0, "GAP: ");
    expect(here, "state . --at-ms 99999", 0, "earlier steps are not recorded");
    expect(here, "report . --html page.html", 0, "Recording");
    assert!(fs::read_to_string(here.join("page.html")).expect("it is there").contains("gap in the recording of m1"));
    expect(here, "explain .", 0, "lacks the segments between 1 and 3");
    assert_eq!(keys(), whole);
    fs::remove_file(&files[0].1).expect("it is there");
    assert_eq!(keys(), whole);
}

#[test]
fn large_steps_of_a_small_store_do_not_end_a_recording() {
    for (bytes, has_gaps) in [(250_000, false), (600_000, true)] {
        let folder = tempfile::tempdir().expect("a folder");
        // The put is in the branch that is not taken, so it is in the log but never in the store.
        let Request::Put(large) = put("never", bytes) else { panic!("that is what it says") };
        let failure = vec![pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(large)) }];
        let large = vec![Request::Txn(pb::TxnRequest { failure, ..Default::default() }); 3];
        let requests = [&[put("a", 1)][..], &large, &[put("b", 1)]].concat();
        let calls = (0..).zip(requests).map(|(number, request)| call(number, request));
        record(folder.path(), 1 << 20, inputs(0).into_iter().chain(calls).collect(), |_| ());
        assert_eq!(last_keys(folder.path()), r#"  a = "v" of revision 2  b = "v" of revision 3"#);
        assert_eq!(expect(folder.path(), "run .", 0, "reproduced").contains("steps are not recorded"), has_gaps);
    }
}

#[test]
fn a_panic_is_reported_even_if_its_step_exceeds_the_size_limit() {
    let folder = tempfile::tempdir().expect("a folder");
    record(folder.path(), 1 << 20, [inputs(1), vec![call(0, put("large", 600_000))]].concat(), |out| {
        let is_large =
            |action: &DiskAction| matches!(action, DiskAction::Append { bytes, .. } if bytes.len() > 600_000);
        assert!(!out.effects.iter().any(|it| matches!(it, Effect::Disk { action, .. } if is_large(action))));
    });
    assert!(expect(folder.path(), "run .", 0, "it panicked").contains("steps are not recorded"));
}

#[test]
fn fragments_have_the_same_events_with_and_without_consensus() {
    let folder = tempfile::tempdir().expect("a folder");
    let create = pb::WatchCreateRequest {
        key: "f".into(),
        range_end: "g".into(),
        prev_kv: true,
        fragment: true,
        ..Default::default()
    };
    let watch =
        on_stream(StreamOp::Request(pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }));
    let puts = (0..5).map(|number| call(number, put(&format!("f{number}"), 500_000)));
    record(
        folder.path(),
        16 << 20,
        inputs(0).into_iter().chain(puts).chain([watch, call(5, delete("f", "g"))]).collect(),
        |_| (),
    );
    let observed = || {
        let trace = expect(folder.path(), "trace .", 0, "fragment=true} revisions [7, 7, 7, 7]");
        trace
            .split([';', '\n'])
            .filter_map(|part| Some(part.split_once(" revisions ")?.1.to_string()))
            .collect::<Vec<_>>()
    };
    let whole = observed();
    fs::remove_file(&segments(folder.path()).expect("it is there")[0].1).expect("it is there");
    assert_eq!((observed(), whole.len()), (whole, 2));
}

#[test]
fn a_watcher_gets_previous_values_without_consensus_too() {
    let folder = tempfile::tempdir().expect("a folder");
    let create = pb::WatchCreateRequest { key: "k2".into(), prev_kv: true, ..Default::default() };
    let watch = StreamOp::Request(pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) });
    let mut all = inputs(600);
    all.insert(inputs(0).len(), on_stream(watch));
    let last_event = |name: &str, bytes_max| {
        record(&folder.path().join(name), bytes_max, all.clone(), |_| ());
        let trace = expect(folder.path(), &format!("trace {name} --key k2 --json"), 0, "prev_kv");
        let line = trace.lines().rfind(|line| line.contains("prev_kv")).expect("it has one");
        let line: serde_json::Value = serde_json::from_str(line).expect("JSON");
        let responses = line["history"].as_array().expect("a list").iter().map(|event| event["response"].to_string());
        responses.filter(|response| response.contains("prev_kv")).collect::<Vec<_>>()
    };
    let whole = last_event("whole", u64::MAX);
    assert_eq!((whole.len(), &last_event("full", 160_000)), (1, &whole));
}

#[test]
fn a_watcher_ends_when_it_is_canceled_or_its_stream_or_member_ends() {
    let cancel = Some(RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id: 0 }));
    let cancel = on_stream(StreamOp::Request(pb::WatchRequest { request_union: cancel }));
    for end in [Input::Wakeup, cancel, on_stream(StreamOp::Close), Input::Stop] {
        let (folder, ends) = (tempfile::tempdir().expect("a folder"), usize::from(!matches!(end, Input::Wakeup)));
        record(folder.path(), u64::MAX, [inputs(1), vec![end]].concat(), |_| ());
        assert_eq!(expect(folder.path(), "trace . --json", 0, r#""event":"watch""#).matches("watch-end").count(), ends);
    }
}

#[test]
fn a_member_whose_first_step_differs_is_named_and_the_others_are_played() {
    let folder = tempfile::tempdir().expect("a folder");
    let meddle = |out: &mut Outputs| out.effects.push(Effect::Stopped);
    record_as(beginning(1), &folder.path().join("1"), u64::MAX, inputs(1), meddle);
    record_as(beginning(2), &folder.path().join("2"), u64::MAX, inputs(1), |_| ());
    assert!(expect(folder.path(), "run .", 1, "at step 1 of the incarnation").contains("reproduced: ./2: "));
}

#[test]
fn a_member_that_has_stopped_or_whose_recording_ends_is_down() {
    let folder = tempfile::tempdir().expect("a folder");
    for (id, inputs) in (1..).zip([inputs(1), [inputs(1), vec![Input::Stop]].concat(), inputs(10)]) {
        record_as(beginning(id), &folder.path().join(id.to_string()), u64::MAX, inputs, |_| ());
    }
    expect(folder.path(), "state . --at-ms 99999", 0, "m1  Down\n  m2  Down\n  m3  Leader");
}

#[test]
fn what_another_build_has_recorded_is_shown_with_a_warning() {
    for (source, is_other) in [(SOURCE, false), ("other", true)] {
        let folder = tempfile::tempdir().expect("a folder");
        record_as(Beginning { source: source.into(), ..beginning(1) }, folder.path(), u64::MAX, inputs(1), |_| ());
        for words in ["run .", "trace .", "explain ."] {
            assert_eq!(
                expect(folder.path(), words, 0, "").contains("warning: recorded by a different build"),
                is_other
            );
        }
    }
}

/// A real member wrote this recording in the first version of the format. Its replay may diverge with today's core.
#[test]
fn a_recording_of_an_earlier_build_is_read() {
    let files = segments(&Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/recorded-by-an-earlier-build"));
    let mut player = detcd_recording::Player::new(files.expect("it is there").into_iter().map(|it| it.1), None);
    let steps: Result<Vec<_>, _> = std::iter::from_fn(|| player.step().transpose()).collect();
    match steps {
        Ok(steps) => assert!(steps.iter().any(|step| step.view.get(&"hello".into()).is_some())),
        Err(stop) => assert!(matches!(stop, detcd_recording::Stop::Parted(_)), "{stop:?}"),
    }
}
