//! Runs the example programs against three real members, one of which restarts during the test.
//!
//! A process that is meant to lose its lease gets a TTL of two seconds. The others get TTLs that outlast a leader
//! change.

mod program;

use std::time::{Duration, Instant};

use detcd_tests::block_on;
use etcd_client::Client;
use program::{Program, Stage};
use rustix::process::Signal;

#[test]
fn calls_go_only_to_running_services() {
    let mut stage = Stage::new();
    let registered = |service: &mut Program| {
        let said = service.hear(" is registered");
        said.lines().last().expect("its address").to_owned()
    };
    let mut services = [stage.start("services serve --ttl 2"), stage.start("services serve --ttl 2")];
    let [first, second] = services.each_mut().map(registered);
    let mut caller = stage.start("services call");
    stage.restart_a_member();
    for address in [&first, &second, &first] {
        caller.hear(&format!("hello from {address}"));
    }

    services[0].signal(Signal::KILL);
    caller.hear(&format!("healthy: [{second:?}]"));
    caller.hear(&format!("hello from {second}"));
    for _ in 0..2 {
        let between = caller.hear(&format!("hello from {second}"));
        assert!(!between.contains(&first), "nobody calls it any more: {between}");
    }

    services[1].signal(Signal::STOP);
    caller.hear("healthy: []");
    services[1].signal(Signal::CONT);
    assert_eq!(registered(&mut services[1]), second, "it registers anew");
    caller.hear(&format!("hello from {second}"));
    services[1].signal(Signal::TERM);
    assert!(services[1].end().success());
    caller.hear("healthy: []");
}

#[test]
fn a_value_goes_back_and_no_change_is_lost() {
    let mut stage = Stage::new();
    let mut listener = stage.start("config listen shop/");
    for value in ["7", "8", "9"] {
        assert!(stage.run(&format!("config set shop/rate {value}")).0);
        listener.hear(&format!("shop/rate = {value}\n"));
    }
    stage.restart_a_member();
    let (_, history) = stage.run("config history shop/rate");
    assert!(history.ends_with("revision 4: 9\nrevision 3: 8\nrevision 2: 7\n"), "{history}");
    assert!(stage.run("config rollback shop/rate 2 --seen 4").0);
    listener.hear("shop/rate = 7\n");

    // A change that is based on an outdated revision is rejected. Of several based on the same one, only one succeeds.
    let (is_done, said) = stage.run("config rollback shop/rate 3 --seen 4");
    assert!(!is_done && said.ends_with("Error: shop/rate has changed: revision 5 is 7\n"), "{said}");
    let changes = ["set shop/rate 10", "set shop/rate 11", "rollback shop/rate 3", "rollback shop/rate 4"];
    let mut changes = changes.map(|change| stage.start(&format!("config {change} --seen 5")));
    let done = changes.each_mut().map(|change| change.end().success());
    assert_eq!(done.iter().filter(|done| **done).count(), 1, "{done:?}");
    let (_, history) = stage.run("config history shop/rate");
    assert!(history.ends_with("\nrevision 5: 7\nrevision 4: 9\nrevision 3: 8\nrevision 2: 7\n"), "{history}");
}

#[test]
fn a_listener_that_missed_compacted_events_reads_everything_again() {
    let mut stage = Stage::new();
    assert!(stage.run("config set shop/rate 7").0 && stage.run("config set shop/open yes").0);
    let mut listener = stage.start("config listen shop/");
    listener.hear("shop/rate = 7\n");
    listener.signal(Signal::STOP);
    // Break the listener's connection, and then compact the history that it would need to resume.
    (0..3).for_each(|place| stage.cluster.kill(place));
    stage.cluster.start_all().expect("they come back");
    block_on(async {
        let mut client = Client::connect(stage.cluster.endpoints(), None).await.expect("they serve");
        client.delete("shop/open", None).await.expect("deleted");
        let latest = client.put("shop/rate", "8", None).await.expect("written");
        client.compact(latest.header().expect("a header").revision(), None).await.expect("compacted");
    });
    listener.signal(Signal::CONT);
    listener.hear("shop/rate = 8\nshop/open is gone\n");
    assert!(stage.run("config set shop/rate 9").0);
    listener.hear("shop/rate = 9\n");
}

#[test]
fn a_holder_that_slept_longer_than_its_lease_writes_no_more() {
    let mut stage = Stage::new();
    let mut ann = stage.start("lock ann --ttl 2 --writes 1000");
    ann.hear("ann counts 2\n");
    let mut bob = stage.start("lock bob --ttl 10 --writes 8");
    ann.hear("ann counts 4\n");
    ann.signal(Signal::STOP);
    bob.hear("bob counts ");
    ann.signal(Signal::CONT);
    ann.hear("Error: ann has lost the lock");
    assert!(!ann.end().success());
    stage.restart_a_member();
    assert!(bob.end().success());

    let numbers = |program: &Program| -> Vec<i64> {
        let output = program.output();
        output.lines().filter_map(|line| line.split_once(" counts ")?.1.parse().ok()).collect()
    };
    let (by_ann, by_bob) = (numbers(&ann), numbers(&bob));
    assert_eq!(by_ann, (1..=by_ann.len() as i64).collect::<Vec<_>>());
    // Ann's last write may have been applied without her getting the response.
    assert!((1..=2).contains(&(by_bob[0] - by_ann[by_ann.len() - 1])), "{by_ann:?}, {by_bob:?}");
    assert_eq!(by_bob, (by_bob[0]..by_bob[0] + 8).collect::<Vec<_>>());
    let (_, history) = stage.run("config history counter");
    let last = history.lines().find_map(|line| line.strip_prefix("revision ")?.split_once(": ")?.1.parse().ok());
    assert_eq!(last, by_bob.last().copied(), "{history}");
}

#[test]
fn followers_know_the_leader_and_take_over() {
    let mut stage = Stage::new();
    let mut ann = stage.start("leader ann --ttl 2");
    ann.hear("ann is at step ");
    let mut bob = stage.start("leader bob --ttl 2");
    bob.hear("ann is at step ");
    ann.signal(Signal::KILL);
    bob.hear("bob is at step ");

    let mut eve = stage.start("leader eve --ttl 20");
    eve.hear("bob is at step ");
    bob.signal(Signal::STOP);
    eve.hear("eve is at step ");
    bob.signal(Signal::CONT);
    bob.hear("bob does not lead");
    bob.hear("eve is at step ");

    stage.restart_a_member();
    eve.hear("eve is at step ");
    let output = eve.output();
    let (_, since) = output.split_once("eve is at step ").expect("it was heard");
    assert!(!since.contains("bob"), "who slept longer than its lease has stopped: {output}");
    let begin = Instant::now();
    eve.signal(Signal::TERM);
    assert!(eve.end().success());
    bob.hear("bob is at step ");
    assert!(begin.elapsed() < Duration::from_secs(15), "it resigned, so that nobody waits for the end of its lease");
}
