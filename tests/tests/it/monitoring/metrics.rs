//! Tests that the metrics count what happens, and that `docs/reference/metrics.md` lists exactly those that are
//! exported.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use detcd_tests::{block_on, etcd};
use etcd_client::{AlarmAction, AlarmType, Compare, CompareOp, Txn, TxnOp};

use super::*;

static PAGE: LazyLock<String> = LazyLock::new(|| {
    std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/metrics.md")).expect("the page")
});

/// A metric family as a member exports it.
#[derive(Debug, Default, PartialEq)]
struct Family {
    kind: String,
    labels: BTreeSet<String>,
    /// The upper bounds of the buckets, to six digits.
    buckets: BTreeSet<String>,
}

fn exported(page: &str) -> BTreeMap<String, Family> {
    let mut families = BTreeMap::new();
    for block in page.split("# TYPE ").skip(1) {
        let mut lines = block.lines().filter(|line| !line.starts_with('#'));
        let (name, kind) = lines.next().and_then(|line| line.split_once(' ')).expect("a name and a type");
        let mut family = Family { kind: kind.into(), ..Family::default() };
        let pairs = lines.flat_map(|line| line.split_once('{')).flat_map(|(_, labels)| labels.split("\","));
        for (label, value) in pairs.flat_map(|pair| pair.split_once("=\"")) {
            let bound = value.split('"').next().and_then(|bound| bound.parse::<f64>().ok());
            match label {
                "le" => family.buckets.insert(format!("{:.5e}", bound.expect("a number"))),
                _ => family.labels.insert(label.into()),
            };
        }
        families.insert(name.into(), family);
    }
    families
}

/// Returns the cells of the table rows under a second-level heading that begin with a name.
fn rows(heading: &str) -> impl Iterator<Item = Vec<&'static str>> {
    let section = PAGE.split("\n## ").find(|section| section.starts_with(heading)).expect("the section");
    section.lines().filter(|line| line.starts_with("| `")).map(|line| line[1..].split('|').map(str::trim).collect())
}

fn names(cell: &str) -> impl Iterator<Item = &str> {
    cell.split('`').skip(1).step_by(2)
}

/// Uses every feature that has a metric which is absent until then.
fn exercise(cluster: &Cluster) {
    block_on(async {
        let mut client = client(cluster, 0).await;
        client.put("k", "v", None).await.expect("a put");
        client.get("k", None).await.expect("a get");
        client.member_promote(1).await.expect_err("there is no such member");
        for action in [AlarmAction::Activate, AlarmAction::Deactivate] {
            client.alarm(action, AlarmType::Nospace, None).await.expect("an alarm");
        }
    });
    get(cluster, 0, "/readyz");
}

#[test]
fn the_page_lists_what_members_export_and_accounts_for_all_that_etcd_exports() {
    if etcd::lacks_linux("the list of metrics, which has process_*") {
        return;
    }
    let flags = "--metrics extensive --snapshot-count 5 --snapshot-catchup-entries 1";
    let archive = tempfile::tempdir().expect("a folder");
    let own_flags = "--enable-distributed-tracing --distributed-tracing-address 127.0.0.1:1";
    let mut cluster = start(3, &format!("{flags} {own_flags} --archive-url {}", archive.path().display()));
    wait_for("the members to meet", || cluster.has_met());
    cluster.terminate(2).expect("it stops");
    block_on(async {
        let mut client = client(&cluster, 0).await;
        for _ in 0..20 {
            client.put("k", "v", None).await.expect("a put");
        }
    });
    cluster.restart(2).expect("it starts again");
    let sender = logged(&cluster, 2, "received and saved database snapshot", "")["remote-peer-name"].clone();
    let sender = cluster.members().iter().position(|member| sender == member.name()).expect("a member sent it");
    assert_eq!(logged(&cluster, sender, "sent database snapshot", "")["remote-peer-name"], cluster.members()[2].name());
    logged(&cluster, 2, "applied snapshot", "");
    logged(&cluster, sender, "saved snapshot to disk", "");
    assert!(metric(&cluster, sender, "etcd_network_snapshot_send_success", &[]) >= 1.0);
    assert!(metric(&cluster, 2, "etcd_network_snapshot_receive_success", &[]) >= 1.0);
    assert!(metric(&cluster, 2, "etcd_snap_fsync_duration_seconds_count", &[]) >= 1.0);
    exercise(&cluster);

    let with_tls = start(1, "--peer-auto-tls");
    let expiry = || metric(&with_tls, 0, "detcd_tls_certificate_expiry_timestamp_seconds", &["peer-auto-tls"]);
    wait_for("the expiry", || expiry() > metric(&with_tls, 0, "process_start_time_seconds", &[]));

    let standby = start(1, &format!("--standby-of {}", with_tls.endpoints()[0]));

    let pages = (0..3).map(|member| get(&cluster, member, "/metrics"));
    let pages = Vec::from_iter([&with_tls, &standby].map(|sole| get(sole, 0, "/metrics")).into_iter().chain(pages));
    let ours: BTreeMap<_, _> = pages.iter().flat_map(|page| exported(page)).collect();
    let line = |name: &str, kind: &str, labels: BTreeSet<&str>| format!("{name} {kind} {labels:?}");
    let listed = rows("Metrics")
        .flat_map(|row| names(row[0]).map(|name| line(name, row[1], names(row[2]).collect())).collect::<Vec<_>>());
    let found = ours.iter().map(|(name, one)| line(name, &one.kind, one.labels.iter().map(String::as_str).collect()));
    let (listed, found): (BTreeSet<_>, BTreeSet<_>) = (listed.collect(), found.collect());
    let (unlisted, missing): (Vec<_>, Vec<_>) =
        (found.difference(&listed).collect(), listed.difference(&found).collect());
    assert!(unlisted.is_empty() && missing.is_empty(), "not listed: {unlisted:#?}\nnot exported: {missing:#?}");

    let Some(program) = etcd::peer("the comparison of the metrics with etcd's") else { return };
    let flags = flags.split(' ').map(String::from).collect();
    let etcd = Cluster::start(&ClusterOptions { program, members: 1, flags }).expect("etcd starts");
    exercise(&etcd);
    let left_out: Vec<_> = rows("Families of etcd").flat_map(|row| names(row[0])).collect();
    for (name, family) in exported(&get(&etcd, 0, "/metrics")) {
        let is_it = |listed: &&str| listed.strip_suffix('*').map_or(*listed == name, |start| name.starts_with(start));
        assert_eq!(ours.get(&name), (!left_out.iter().any(is_it)).then_some(&family), "{name}");
    }
}

#[test]
fn operations_leases_watches_compactions_and_backups_are_counted() {
    let cluster = start(1, "");
    block_on(async {
        let mut client = client(&cluster, 0).await;
        let mut watch = client.watch("a", None).await.expect("a watch");
        watch.message().await.expect("it is created");
        client.put("a", "1", None).await.expect("a put");
        watch.message().await.expect("an event");
        let txn = Txn::new().when([Compare::version("a", CompareOp::Equal, 0)]).and_then([TxnOp::delete("x", None)]);
        let txn = txn.or_else([TxnOp::put("b", "22", None), TxnOp::put("c", "", None), TxnOp::get("a", None)]);
        client.txn(txn).await.expect("a transaction");
        client.get("a", None).await.expect("a get");
        client.delete("b", None).await.expect("a delete");
        let lease = client.lease_grant(60, None).await.expect("a lease").id();
        // This sends the first keepalive, and waits for the response.
        let _keeper = client.lease_keep_alive(lease).await.expect("a keepalive");
        client.lease_revoke(lease).await.expect("revoked");
        client.compact(4, None).await.expect("a compaction");
        let mut backup = client.snapshot().await.expect("a backup");
        while backup.message().await.expect("a part").is_some() {}
        assert_eq!(logged(&cluster, 0, "finished scheduled compaction", "")["number-of-keys-compacted"], 1);
        logged(&cluster, 0, "successfully sent database snapshot to client", "127.0.0.1:");
        for (name, labels, expected) in [
            ("etcd_mvcc_put_total", &[][..], 3),
            ("etcd_debugging_mvcc_total_put_size_in_bytes", &[], 6),
            ("etcd_mvcc_range_total", &[], 2),
            ("etcd_mvcc_delete_total", &[], 1),
            ("etcd_mvcc_txn_total", &[], 1),
            ("etcd_debugging_mvcc_keys_total", &[], 2),
            ("etcd_debugging_mvcc_events_total", &[], 1),
            ("etcd_debugging_mvcc_db_compaction_keys_total", &[], 1),
            ("etcd_debugging_lease_granted_total", &[], 1),
            ("etcd_debugging_lease_ttl_total_sum", &[], 60),
            ("etcd_debugging_lease_renewed_total", &[], 1),
            ("etcd_debugging_lease_revoked_total", &[], 1),
            ("etcd_disk_backend_snapshot_duration_seconds_count", &[], 1),
            ("etcd_server_apply_duration_seconds_count", &["\"Put\"", "\"true\""], 1),
            ("etcd_server_request_duration_seconds_count", &["\"Txn\"", "\"true\""], 1),
            // The watch is still open.
            ("grpc_server_msg_received_total", &["etcdserverpb.Watch"], 1),
            ("grpc_server_msg_sent_total", &["etcdserverpb.Watch"], 2),
        ] {
            assert_eq!(metric(&cluster, 0, name, labels), f64::from(expected), "{name}");
        }
    });
    assert!(metric(&cluster, 0, "etcd_disk_wal_write_bytes_total", &[]) > 0.0);
}
