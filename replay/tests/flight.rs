//! Recordings under all tools. The member is alone, and its disk says yes to everything.

use std::collections::VecDeque;
use std::fs;
use std::path::Path;
use std::process::Command;

use detcd_core::api::Request;
use detcd_core::proto::etcdserverpb::{self as pb, watch_request::RequestUnion};
use detcd_core::types::{CallId, ClusterId, NodeId, StreamId};
use detcd_core::{DiskReply, Effect, Input, Instant, Member, NodeConfig, Outputs, StreamOp};
use detcd_recording::{Beginning, Recorder, Settings, caught, stretches};

fn on_stream(op: StreamOp) -> Input {
    Input::Stream { stream: StreamId(1), op }
}

/// An election, a watcher, and so many puts and gets.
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

/// `meddle` may make what is written down differ from what happened.
fn record(folder: &Path, bytes_max: u64, inputs: Vec<Input>, meddle: fn(&mut Outputs)) {
    let members = vec![Member { id: NodeId(1), name: "alone".into(), peer_urls: vec!["http://alone:1".into()] }];
    let config =
        NodeConfig { notes_entries: true, ..NodeConfig::with_etcd_defaults(ClusterId(1), NodeId(1), members, 1) };
    let beginning = Beginning { config, epoch_ns: 1, opened_ns: 0, files: Vec::new(), steps: 0 };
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

/// Runs the program in a folder, and looks for something in what it says.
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
    expect(here, "state r --at-ms 4650", 0, r#"k1 = "v1" of revision 3"#);
    expect(here, "report r --html r.html", 0, "Recording");
    assert!(expect(here, "diff r", 0, "It goes on without").ends_with("stream 1 opens\n"));
    expect(here, "shrink r", 0, "again: detcd-replay run r.shrunk");
    assert!(expect(here, "trace r.shrunk", 0, "PANIC").lines().count() < 30);
    expect(here, "shrink r", 64, "it exists");
    expect(here, "run r --from 1 --weather 1", 64, "one future");
}

#[test]
fn a_full_recording_loses_its_beginning_and_goes_on_from_a_checkpoint() {
    let folder = tempfile::tempdir().expect("a folder");
    let here = folder.path();
    record(&here.join("whole"), u64::MAX, inputs(600), |_| ());
    record(&here.join("full"), 160_000, inputs(600), |_| ());
    let files = stretches(&here.join("full")).expect("it is there");
    assert!(files.iter().map(|(_, path)| path.metadata().expect("it is there").len()).sum::<u64>() <= 160_000);
    let whole = expect(here, "run whole", 0, "from 1 start;");
    expect(here, "run full", 0, &format!("without consensus;{}", whole.split_once(';').expect("a digest").1));
    expect(here, "trace full --key k1", 0, r#"revisions [600]: put "k1"="v598""#);
    expect(here, "trace full --key k1", 0, r#"version=200 value="v598""#);
    record(&here.join("small"), 20_000, inputs(600), |_| ());
    expect(here, "trace small", 0, "makes revision");
    expect(here, "shrink full", 64, "no life from a start");
}

#[test]
fn a_step_that_comes_to_something_else_is_named_with_and_without_consensus() {
    let meddle = |out: &mut Outputs| {
        for note in &mut out.notes {
            if let detcd_core::Note::Applying(entry) = note
                && let Some(at) = entry.data.windows(4).position(|part| part == b"v599")
            {
                entry.data = [&entry.data[..at], b"w", &entry.data[at + 1..]].concat().into();
            }
        }
    };
    for (bytes_max, how) in [(u64::MAX, "it did Applied"), (160_000, "its state was")] {
        let folder = tempfile::tempdir().expect("a folder");
        record(folder.path(), bytes_max, inputs(600), meddle);
        expect(folder.path(), "run .", 1, how);
    }
}

#[test]
fn a_torn_end_is_read_and_what_is_damaged_foreign_or_future_is_not() {
    let folder = tempfile::tempdir().expect("a folder");
    expect(folder.path(), "run .", 64, "no step of a member");
    record(folder.path(), u64::MAX, inputs(5), |_| ());
    let (_, path) = stretches(folder.path()).expect("it is there").remove(0);
    let whole = fs::read(&path).expect("it is there");
    let flipped = |at: usize| [&whole[..at], &[whole[at] ^ 3], &whole[at + 1..]].concat();
    for (bytes, status, part) in [
        (whole[..whole.len() - 3].to_vec(), 0, "reproduced"),
        (flipped(0), 64, "not a recording"),
        (flipped(16), 64, "of version 2"),
        (flipped(33), 64, "damaged at offset 30"),
        (flipped(whole.len() - 1), 64, "damaged at offset"),
    ] {
        fs::write(&path, bytes).expect("written");
        expect(folder.path(), "run .", status, part);
    }
}

/// A real member wrote it, in the first version of the format. Once the core behaves otherwise, the replay parts.
#[test]
fn a_recording_of_an_earlier_build_is_read() {
    let files = stretches(&Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/recorded-by-an-earlier-build"));
    let mut player = detcd_recording::Player::new(files.expect("it is there").into_iter().map(|it| it.1), None);
    let steps: Result<Vec<_>, _> = std::iter::from_fn(|| player.step().transpose()).collect();
    match steps {
        Ok(steps) => assert!(steps.iter().any(|step| step.view.get(&"hello".into()).is_some())),
        Err(stop) => assert!(matches!(stop, detcd_recording::Stop::Parted(_)), "{stop:?}"),
    }
}
