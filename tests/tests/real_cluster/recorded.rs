//! Members that record while `detcd-sim record --endpoints` loads them, and each is killed once.

use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use clap::Parser as _;
use detcd_replay::args::{StateArgs, Which};
use detcd_replay::flight::Flight;
use detcd_replay::moments;
use detcd_scenarios::args::{Cli, Command};
use detcd_tests::cluster::{Cluster, ClusterOptions, image};
use detcd_tests::launch;

fn load(endpoints: &str, time: &str, to: &str) -> String {
    let cli = Cli::parse_from(["detcd-sim", "record", "--endpoints", endpoints, "--for", time, "--to", to]);
    let (Some(Command::Record(args)), mut said) = (cli.command, Vec::new()) else { panic!("that is what it says") };
    let status = detcd_scenarios::live::record(&args, &mut said);
    let said = String::from_utf8(said).expect("text");
    assert_eq!(status, Ok(0), "{said}");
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

#[test]
fn a_start_that_has_no_room_is_left_out_and_the_recording_goes_on() {
    let mut cluster =
        Cluster::start(&ClusterOptions { members: 1, ..ClusterOptions::three(launch::detcd()) }).expect("it comes up");
    let (runtime, urls) = (tokio::runtime::Runtime::new().expect("threads"), cluster.endpoints());
    // A long log, and a small store.
    let put = |key: &str, times: usize| {
        runtime.block_on(async {
            let mut client = etcd_client::Client::connect(&urls, None).await.expect("it serves");
            for _ in 0..times {
                let put = client.put(key, vec![b'v'; 20_000], None).await.expect("it is put");
                client.compact(put.header().expect("it has one").revision(), None).await.expect("it is compacted");
            }
        });
    };
    put("before", 60);
    cluster.terminate(0).expect("it stops");
    let what = cluster.folder().join("recording");
    let flags = [format!("--record={}", what.display()), "--record-max-bytes=1048576".into()];
    cluster.set_arguments(0, [cluster.members()[0].arguments(), &flags].concat());
    cluster.restart(0).expect("it comes back");
    // The recording goes on when its disk has caught up.
    (0..600).take_while(|_| !what.join("served").exists()).for_each(|_| std::thread::sleep(Duration::from_millis(50)));
    put("after", 1);
    cluster.terminate(0).expect("it stops");
    assert!(cluster.members()[0].log().contains("a checkpoint stands for it"));
    let state = moments::state(&StateArgs { which: Which { what, ..Which::default() }, at_ms: u64::MAX });
    assert!(state.as_ref().is_ok_and(|state| state.contains("before = ") && state.contains("after = ")), "{state:?}");
}
