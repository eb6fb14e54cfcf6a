//! Tests when empty members found a cluster, and when they wait (docs/reference/start-rules.md).

use std::io::Write as _;
use std::process::Command;
use std::time::{Duration, Instant};

use detcd_tests::cluster::{Cluster, ClusterOptions};
use detcd_tests::http1::{Request, Response};
use detcd_tests::launch;

use crate::members::{WITHIN, add_flags, block_on, empty, members, operator, put, urls, wait_for, write_everywhere};
use crate::monitoring::metric;

fn three() -> Cluster {
    Cluster::prepare(&ClusterOptions::three(launch::detcd())).expect("ports and a folder")
}

fn wait_for_log(cluster: &Cluster, place: usize, text: &str) {
    wait_for(text, || cluster.members()[place].log().contains(text));
}

fn list_only_itself(cluster: &mut Cluster, place: usize) {
    let own = format!("m{}={}", place + 1, cluster.members()[place].peer_url());
    add_flags(cluster, place, &["--initial-cluster", &own]);
}

#[test]
fn founders_that_require_all_wait_for_the_last_and_answer_probes() {
    let mut cluster = three();
    for place in 0..2 {
        add_flags(&mut cluster, place, &["--initial-cluster-require-all"]);
        cluster.launch(place).expect("it starts");
    }
    wait_for_log(&cluster, 0, "is empty");
    let waiting = &cluster.members()[0];
    let status = |path| Request::http10(path).send(waiting.client_port()).status;
    assert_eq!(["GET /livez", "GET /metrics", "GET /readyz", "GET /health"].map(status), [200, 200, 503, 503]);
    assert!(Request::http10("GET /members").send(waiting.peer_port()).body.contains("m3"));
    assert!(waiting.log().contains(r#""rule":"too-few""#) && !waiting.data_dir().exists(), "{}", waiting.log());
    cluster.terminate(0).expect("it stops while it waits");
    cluster.launch(0).expect("it starts");
    cluster.restart(2).expect("they found the cluster");
    write_everywhere(&cluster, &[0, 1, 2], "all");
}

#[test]
fn two_founders_need_a_link_in_only_one_direction() {
    let mut cluster = three();
    add_flags(&mut cluster, 0, &["--listen-peer-urls", "http://127.0.0.1:0"]);
    cluster.launch(0).expect("it starts");
    cluster.restart(1).expect("they found the cluster");
    write_everywhere(&cluster, &[0, 1], "both");
}

#[test]
fn a_cluster_can_be_reinstalled_with_another_token_one_member_at_a_time() {
    let mut cluster = members(3);
    write_everywhere(&cluster, &[0, 1, 2], "former");
    for place in 0..3 {
        cluster.kill(place);
        empty(&cluster, place);
        add_flags(&mut cluster, place, &["--initial-cluster-token", "second"]);
        cluster.launch(place).expect("it starts");
        wait_for_log(&cluster, place, r#""peers":"#);
    }
    (0..2).for_each(|place| cluster.kill(place));
    (0..2).for_each(|place| cluster.launch(place).expect("it starts"));
    write_everywhere(&cluster, &[0, 1, 2], "new");
}

#[test]
fn empty_members_wait_beside_a_peer_with_data_until_they_are_added() {
    let mut cluster = three();
    list_only_itself(&mut cluster, 0);
    cluster.restart(0).expect("it founds a cluster alone");
    write_everywhere(&cluster, &[0], "precious");
    (1..3).for_each(|place| cluster.launch(place).expect("it starts"));
    (1..3).for_each(|place| wait_for_log(&cluster, place, r#""rule":"other-cluster""#));
    cluster.terminate(0).expect("it stops");
    (1..3).for_each(|place| wait_for_log(&cluster, place, "had data, and is silent now"));
    cluster.restart(0).expect("it resumes");
    block_on(operator::add(&urls(&cluster, &[0]), &cluster.members()[1].peer_url(), false));
    cluster.wait_ready(1).expect("it joins");
    write_everywhere(&cluster, &[0, 1], "both");
}

#[test]
fn a_member_that_has_lost_its_data_founds_no_cluster_but_can_be_restored() {
    let mut cluster = members(3);
    write_everywhere(&cluster, &[0, 1, 2], "precious");
    cluster.kill(0);
    empty(&cluster, 0);
    cluster.launch(0).expect("it starts");
    assert!(!cluster.wait_exit(0, WITHIN).expect("it refuses").success());
    (1..3).for_each(|place| cluster.kill(place));
    empty(&cluster, 1);
    (0..2).for_each(|place| cluster.launch(place).expect("it starts"));
    wait_for_log(&cluster, 1, "has belonged to a cluster, and has no data");
    (0..2).for_each(|place| wait_for_log(&cluster, place, r#""rule":"cluster-exists""#));
    add_flags(&mut cluster, 2, &["--force-new-cluster"]);
    cluster.restart(2).expect("members without data do not keep it from being forced");
    (0..3).for_each(|place| cluster.kill(place));
    let [lost, _, intact] = [0, 1, 2].map(|place| cluster.members()[place].data_dir());
    let restored = Command::new(launch::detcd()).arg("restore").arg(intact).arg("--data-dir").arg(&lost).output();
    assert!(restored.as_ref().is_ok_and(|it| it.status.success()), "{restored:?}");
    assert!(!lost.join("member/unusable").exists());
}

#[test]
fn one_stale_member_raises_the_metric_and_only_its_quorum_stops_a_new_cluster() {
    let mut cluster = members(3);
    write_everywhere(&cluster, &[0, 1, 2], "former");
    (0..3).for_each(|place| cluster.kill(place));
    empty(&cluster, 0);
    list_only_itself(&mut cluster, 0);
    cluster.restart(0).expect("it founds a cluster alone");
    cluster.launch(1).expect("it starts");
    wait_for("the metric", || metric(&cluster, 0, "detcd_server_has_two_histories", &[]) == 1.0);
    write_everywhere(&cluster, &[0], "new");
    assert_eq!(Request::http10("GET /health").send(cluster.members()[0].client_port()).status, 200);
    cluster.launch(2).expect("it starts");
    assert!(!cluster.wait_exit(0, WITHIN).expect("it is displaced").success());
    cluster.launch(0).expect("it starts");
    assert!(!cluster.wait_exit(0, WITHIN).expect("it refuses").success());
    add_flags(&mut cluster, 0, &["--force-new-cluster"]);
    cluster.restart(0).expect("it keeps its cluster");
    write_everywhere(&cluster, &[0], "kept");
}

#[test]
fn a_cluster_that_reuses_a_host_is_founded_and_keeps_it_beside_the_former_members() {
    let mut cluster = members(3);
    write_everywhere(&cluster, &[0, 1, 2], "former");
    cluster.kill(0);
    empty(&cluster, 0);
    let new = [0, cluster.prepare_joining(&[0]), cluster.prepare_joining(&[0])];
    let list = new.map(|place| format!("m{}={}", place + 1, cluster.members()[place].peer_url())).join(",");
    for place in new {
        let flags = ["--initial-cluster", &list, "--initial-cluster-token", "new", "--initial-cluster-state", "new"];
        add_flags(&mut cluster, place, &flags);
    }
    wait_for("the others to have a leader", || block_on(put(&urls(&cluster, &[1])[0], "former")).is_ok());
    cluster.launch(0).expect("it starts");
    wait_for_log(&cluster, 1, "the peer has no data yet");
    cluster.start_all().expect("they found a cluster");
    write_everywhere(&cluster, &new, "new");
    cluster.kill(0);
    cluster.restart(0).expect("it resumes");
    wait_for("the metric", || metric(&cluster, 0, "detcd_server_has_two_histories", &[]) == 1.0);
    write_everywhere(&cluster, &new, "newer");
    write_everywhere(&cluster, &[1, 2], "apart");
}

#[test]
fn founders_heed_a_member_that_their_flags_do_not_list() {
    let mut cluster = members(3);
    write_everywhere(&cluster, &[0, 1, 2], "precious");
    let listed = [0, 1].map(|place| format!("m{}={}", place + 1, cluster.members()[place].peer_url())).join(",");
    for place in [0, 1] {
        cluster.kill(place);
        empty(&cluster, place);
        add_flags(&mut cluster, place, &["--initial-cluster", &listed]);
    }
    cluster.launch(0).expect("it starts");
    wait_for_log(&cluster, 0, &format!("{}: is in cluster", cluster.members()[2].peer_url()));
}

#[test]
fn a_member_that_waits_for_a_restore_agrees_to_no_empty_cluster() {
    let mut cluster = three();
    add_flags(&mut cluster, 1, &["--restore-from", "backup.db"]);
    (0..2).for_each(|place| cluster.launch(place).expect("it starts"));
    wait_for_log(&cluster, 0, "is empty, but has other flags");
}

#[test]
fn all_members_of_a_second_cluster_learn_of_the_first() {
    let mut cluster = members(3);
    write_everywhere(&cluster, &[0, 1, 2], "former");
    (0..3).for_each(|place| cluster.kill(place));
    empty(&cluster, 0);
    list_only_itself(&mut cluster, 0);
    cluster.restart(0).expect("it founds a cluster alone");
    let (unknown, _) = crate::members::added(&mut cluster, &[0]);
    cluster.restart(unknown).expect("it joins");
    cluster.launch(1).expect("it starts");
    wait_for("the metric", || metric(&cluster, unknown, "detcd_server_has_two_histories", &[]) == 1.0);
}

#[test]
fn members_that_have_started_alone_warn_of_a_longer_list_and_empty_ones_of_unequal_lists() {
    let mut cluster = three();
    let whole_list = cluster.members()[0].arguments().to_vec();
    list_only_itself(&mut cluster, 0);
    cluster.restart(0).expect("it founds a cluster alone");
    let is_alone = |cluster: &Cluster| metric(cluster, 0, "detcd_server_is_unexpectedly_alone", &[]);
    assert_eq!(is_alone(&cluster), 0.0);
    cluster.kill(0);
    cluster.set_arguments(0, whole_list);
    cluster.restart(0).expect("it resumes");
    wait_for_log(&cluster, 0, "although --initial-cluster lists others");
    assert_eq!(is_alone(&cluster), 1.0);
    cluster.kill(0);

    add_flags(&mut cluster, 1, &["--initial-cluster-token", "another"]);
    (1..3).for_each(|place| cluster.launch(place).expect("it starts"));
    wait_for_log(&cluster, 2, "request sent was ignored by remote peer due to cluster ID mismatch");
    for place in 1..3 {
        // Programs that run etcd as a child process wait for exactly this level and message.
        let is_etcds = |line: serde_json::Value| {
            line["level"] == "error" && line["msg"] == "request sent was ignored due to cluster ID mismatch"
        };
        let has_line = || cluster.members()[place].log().lines().flat_map(serde_json::from_str).any(is_etcds);
        wait_for("etcd's line", has_line);
    }
}

#[test]
fn a_member_that_is_listed_by_its_host_name_replaces_unusable_data() {
    let mut cluster = three();
    let entries = cluster.members().iter().map(|it| format!("{}=http://localhost:{}", it.name(), it.peer_port()));
    let list = Vec::from_iter(entries).join(",");
    (0..3).for_each(|place| add_flags(&mut cluster, place, &["--initial-cluster", &list, "--auto-replace"]));
    cluster.start_all().expect("they start");
    write_everywhere(&cluster, &[0, 1, 2], "precious");
    wait_for("the directories to be bound", || cluster.has_met());
    cluster.kill(2);
    for marker in ["member/unusable", "member/rolled-back"] {
        std::fs::write(cluster.members()[2].data_dir().join(marker), "").expect("written");
    }
    cluster.restart(2).expect("it rejoins");
    wait_for_log(&cluster, 2, r#""rule":"lost-data""#);
}

#[test]
fn members_with_auto_tls_found_a_cluster_once_each_has_been_emptied() {
    let mut cluster = three();
    (0..3).for_each(|place| {
        add_flags(&mut cluster, place, &["--auto-tls", "--listen-metrics-urls", "https://127.0.0.1:0"])
    });
    cluster.start_all().expect("they start");
    write_everywhere(&cluster, &[0, 1, 2], "former");
    for place in 0..2 {
        cluster.kill(place);
        empty(&cluster, place);
        let dir = cluster.members()[place].data_dir().to_owned();
        // What a kill leaves while the marker is being written.
        std::fs::create_dir_all(dir.join("member")).expect("created");
        std::fs::write(dir.join("member/unusable.tmp"), "[").expect("written");
        cluster.launch(place).expect("it starts");
        wait_for("the marker", || dir.join("member/unusable").exists());
        cluster.kill(place);
        assert!(std::fs::read(dir.join("member/unusable")).expect("it exists").ends_with(b"]"));
        assert!(dir.join("fixtures").exists());
    }
    cluster.kill(2);
    empty(&cluster, 2);
    cluster.start_all().expect("they found a cluster");
}

#[test]
fn the_empty_marker_of_an_older_release_does_not_lapse() {
    let mut cluster = three();
    let marker = cluster.members()[0].data_dir().join("member/unusable");
    std::fs::create_dir_all(marker.parent().expect("it has one")).expect("created");
    std::fs::write(&marker, "").expect("written");
    cluster.launch(0).expect("it starts");
    wait_for_log(&cluster, 0, r#""rule":"cluster-exists""#);
    (1..3).for_each(|place| cluster.launch(place).expect("it starts"));
    wait_for_log(&cluster, 0, &format!("is empty; {}: is empty", cluster.members()[2].peer_url()));
    assert!(marker.exists());
}

#[test]
fn a_call_of_the_gateway_waits_for_a_starting_member() {
    let mut cluster = three();
    cluster.launch(0).expect("it starts");
    wait_for_log(&cluster, 0, "too-few");
    let body = r#"{"key":"aw=="}"#;
    let began = Instant::now();
    let mut stream = Request::http10("POST /v3/kv/range").body(body).send_head(cluster.members()[0].client_port());
    stream.get_mut().write_all(body.as_bytes()).expect("the body is written");
    let call = std::thread::spawn(move || (Response::read(stream).expect("it answers"), began.elapsed()));
    cluster.restart(1).expect("they found the cluster");
    let (response, waited) = call.join().expect("it ends");
    // On a busy machine, the start may take longer than the call waits.
    assert!(response.status == 200 || waited >= Duration::from_secs(5), "{response:?}");
}
