//! Tests `--auto-join` and `detcd reconcile`, and HTTP on the peer port.

use std::process::Command;

use detcd_tests::cluster::Cluster;
use detcd_tests::http1::Request;
use detcd_tests::launch;
use etcd_client::{Client, ConnectOptions};
use serde_json::{Value, json};

use crate::members::{add_flags, block_on, flag, members, operator, urls, wait_for, write_everywhere};
use crate::monitoring::metric;

fn listed(cluster: &Cluster) -> Vec<Value> {
    let response = Request::http10("GET /members").send(cluster.members()[0].peer_port());
    serde_json::from_str(&response.body).expect("a list")
}

fn reconcile(cluster: &Cluster, kept: &[usize]) -> bool {
    let kept: Vec<String> = kept.iter().map(|place| cluster.members()[*place].peer_url()).collect();
    let flags = ["--endpoints", &cluster.members()[0].client_url(), "--keep-peer-urls", &kept.join(",")];
    let output = Command::new(launch::detcd()).args(["reconcile", "--timeout=1s"]).args(flags).output();
    output.expect("it starts").status.success()
}

#[test]
fn the_peer_port_answers_as_etcds_does() {
    let cluster = members(1);
    let (member, id) = (&cluster.members()[0], block_on(operator::list(&urls(&cluster, &[0])))[0].id());
    let own = json!({"id": id, "peerURLs": [member.peer_url()], "name": "m1", "clientURLs": [member.client_url()]});
    assert_eq!(listed(&cluster), [own]);
    let send = |line: &str| Request::http10(line).send(member.peer_port());
    assert!(send("GET /members").head.to_lowercase().contains("x-etcd-cluster-id: "));
    assert_eq!(send("GET /version").body, Request::http10("GET /version").send(member.client_port()).body);
    assert_eq!(["POST /members", "POST /version", "GET /health"].map(|line| send(line).status), [405, 405, 404]);
}

/// Follows the advice of `Impasse::AwaitsSignal`.
#[test]
fn a_member_adds_itself_only_if_the_others_allow_it_and_again_after_its_removal() {
    let mut cluster = members(1);
    let (new, founders) = (cluster.prepare_joining(&[0]), flag(&cluster, 0, "--initial-cluster"));
    add_flags(&mut cluster, new, &["--auto-join", "--initial-cluster", &founders, "--initial-cluster-state=new"]);
    cluster.launch(new).expect("it starts");
    wait_for("the refusal", || cluster.members()[new].log().contains("lacks --auto-join"));
    assert_eq!(listed(&cluster).len(), 1);
    cluster.terminate(0).expect("it stops");
    add_flags(&mut cluster, 0, &["--auto-join"]);
    cluster.restart(0).expect("it restarts");
    cluster.wait_ready(new).expect("it joins");
    write_everywhere(&cluster, &[new, 0], "both");

    let old = block_on(operator::id_at(&urls(&cluster, &[0]), &cluster.members()[new].peer_url()));
    let label = format!("\"{old:x}\"");
    let has_series = |cluster: &Cluster| {
        Request::http10("GET /metrics").send(cluster.members()[0].client_port()).body.contains(&label)
    };
    assert!(has_series(&cluster));
    wait_for("the removal", || reconcile(&cluster, &[0]));
    wait_for("the removed member to idle", || cluster.members()[new].log().contains("waiting for a signal"));
    assert_eq!(Request::http10("GET /livez").send(cluster.members()[new].client_port()).status, 200);
    cluster.terminate(new).expect("it stops");
    assert!(!has_series(&cluster));
    assert_eq!(metric(&cluster, 0, "etcd_network_known_peers", &[]), 1.0);
    assert!(!reconcile(&cluster, &[new]), "the last voter stays");

    write_everywhere(&cluster, &[0], "alone");
    cluster.restart(new).expect("it joins with its old directory");
    write_everywhere(&cluster, &[new, 0], "both again");
    assert!(listed(&cluster).len() == 2 && listed(&cluster).iter().all(|member| member["id"] != old));
}

#[test]
fn reconcile_merges_the_grants_of_a_prefix_and_changes_nothing_if_it_is_repeated() {
    let cluster = members(1);
    let file = cluster.folder().join("password");
    std::fs::write(&file, "a\n").expect("it is writable");
    let user = format!("--ensure-user=app:{}", file.display());
    let reconcile = || {
        let flags = ["--user=root:r\n", "--enable-auth", &user, "--grant=app:read:/a/", "--grant=app:write:/a/"];
        let mut command = Command::new(launch::detcd());
        let output = command.args(["reconcile", "--endpoints", &cluster.endpoints()[0]]).args(flags).output();
        String::from_utf8(output.expect("it starts").stderr).expect("text")
    };
    assert!(reconcile().contains("enabled authentication"));
    assert_eq!(reconcile(), "");
    for (name, password) in [("root", "r"), ("app", "a")] {
        block_on(async {
            let options = ConnectOptions::new().with_user(name, password);
            let mut client = Client::connect(cluster.endpoints(), Some(options)).await.expect("it logs in");
            client.put("/a/k", "", None).await.expect("it may write");
            client.get("/a/k", None).await.expect("it may read");
        });
    }
}
