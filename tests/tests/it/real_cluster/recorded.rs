//! Tests members that run with `--record` under load from `detcd-sim record --endpoints`. Each is killed once.

use std::os::unix::fs::{FileExt as _, PermissionsExt as _};
use std::time::Duration;

use clap::Parser as _;
use detcd_replay::args::{StateArgs, Which};
use detcd_replay::flight::Flight;
use detcd_replay::moments;
use detcd_scenarios::args::{Cli, Command};
use detcd_tests::calls::wait_for;
use detcd_tests::cluster::{Cluster, ClusterOptions, image};
use detcd_tests::launch;

fn load(endpoints: &str, time: &str, to: &str) -> String {
    let cli = Cli::parse_from(["detcd-sim", "record", "--endpoints", endpoints, "--for", time, "--to", to]);
    let (Some(Command::Record(args)), mut said) = (cli.command, Vec::new()) else { panic!("that is what it says") };
    let status = detcd_scenarios::live::record(&args, &mut said);
    let said = String::from_utf8(said).expect("text");
    assert_eq!(status, Ok(0), "{said}");
    assert!(!said.contains("crashes"), "the recorder cannot know: {said}");
    said
}

#[test]
fn members_that_are_killed_under_load_are_judged_and_replayed_to_the_same_digests() {
    let mut cluster = Cluster::prepare(&ClusterOptions::three(launch::detcd())).expect("folders and ports");
    let (folder, endpoints) = (cluster.folder().display().to_string(), cluster.endpoints().join(","));
    for place in 0..3 {
        let flag = format!("--record={folder}/recordings/{place}");
        cluster.set_arguments(place, [cluster.members()[place].arguments(), &[flag]].concat());
    }
    cluster.start_all().expect("they come up");
    let history = format!("{folder}/first.jsonl");
    std::thread::scope(|scope| {
        let loading = scope.spawn(|| load(&endpoints, "8s", &history));
        while !std::fs::exists(&history).expect("the folder is there") && !loading.is_finished() {
            std::thread::sleep(Duration::from_millis(20));
        }
        for place in 0..3 {
            std::thread::sleep(Duration::from_secs(1));
            cluster.kill(place);
            cluster.restart(place).expect("it comes back");
        }
        assert!(!loading.join().expect("all is right").contains("key by key"));
    });
    assert!(load(&endpoints, "1s", &format!("{folder}/second.jsonl")).contains("key by key"), "it is not empty now");
    (0..3).for_each(|place| cluster.kill(place));

    let (what, mut said) = (cluster.folder().join("recordings"), Vec::new());
    let files = image(&what).expect("they can be read").into_keys().map(|name| what.join(name));
    let modes = files.filter(|it| it.is_file()).map(|it| it.metadata().expect("it is there").permissions().mode());
    assert_eq!(modes.fold(0, |all, mode| all | mode & 0o777), 0o600);
    let flight = Flight::of(&Which { what, ..Which::default() }).expect("there are three");
    assert_eq!(flight.run(&mut |line| said.push(line.to_string())), Ok(true), "{said:?}");
    assert_eq!(said.iter().filter(|line| line.contains("steps from 2 starts;")).count(), 3, "{said:?}");
}

/// Returns a stopped member with a long log and a small store that records from its next start, and its recording.
fn with_long_log(bytes_max: u64) -> (Cluster, Which) {
    let mut cluster =
        Cluster::start(&ClusterOptions { members: 1, ..ClusterOptions::three(launch::detcd()) }).expect("it comes up");
    tokio::runtime::Runtime::new().expect("threads").block_on(async {
        let mut client = etcd_client::Client::connect(cluster.endpoints(), None).await.expect("it serves");
        for _ in 0..60 {
            let put = client.put("gone", vec![b'v'; 20_000], None).await.expect("it is put");
            client.compact(put.header().expect("it has one").revision(), None).await.expect("it is compacted");
        }
        client.delete("gone", None).await.expect("it is deleted");
        for key in ["a", "b", "b"] {
            client.put(key, "v", None).await.expect("it is put");
        }
        client.compact(65, None).await.expect("it is compacted");
    });
    cluster.terminate(0).expect("it stops");
    let what = cluster.folder().join("recording");
    let flags = [format!("--record={}", what.display()), format!("--record-max-bytes={bytes_max}")];
    cluster.set_arguments(0, [cluster.members()[0].arguments(), &flags].concat());
    (cluster, Which { what, ..Which::default() })
}

#[test]
fn a_recording_that_begins_late_has_the_keys_whether_or_not_the_recovery_fits_into_it() {
    for (bytes_max, has_space) in [(1 << 20, false), (1 << 30, true)] {
        let (mut cluster, which) = with_long_log(bytes_max);
        cluster.restart(0).expect("it comes back");
        wait_for("the recording to go on", || which.what.join("served").exists());
        cluster.terminate(0).expect("it stops");
        assert_ne!(cluster.members()[0].log().contains("it is left out of the recording"), has_space);
        let state = moments::state(&StateArgs { which, at: None, at_ms: Some(u64::MAX) }).expect("it can be played");
        assert!(state.ends_with("none\n  a = \"v\" of revision 63\n  b = \"v\" of revision 65"), "{state}");
    }
}

#[test]
fn a_recovery_that_exceeds_the_recording_still_records_why_it_failed() {
    let (mut cluster, which) = with_long_log(1 << 20);
    let log = cluster.members()[0].data_dir().join("member/wal/0000000000000000-0000000000000000.wal");
    let log = std::fs::File::options().write(true).open(log).expect("it is there");
    log.write_all_at(b"damage", 800_000).expect("written");
    cluster.launch(0).expect("it starts");
    assert!(!cluster.wait_exit(0, Duration::from_secs(30)).expect("it refuses").success());
    let mut said = String::new();
    assert_eq!(Flight::of(&which).and_then(|flight| flight.run(&mut |line| said += line)), Ok(true));
    assert!(said.contains("it halted: ") && said.contains("damaged"), "{said}");
}
