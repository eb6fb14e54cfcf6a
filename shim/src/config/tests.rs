//! Tests the validation of flag values and their defaults.

mod etcd_names;

use super::*;
use crate::config::flags::{self, Command};

fn config(line: &str) -> Result<Config, ConfigError> {
    Config::new(&given(line))
}

fn given(line: &str) -> FlagValues {
    match flags::parse(line.split_whitespace().map(String::from), []) {
        Ok(Command::Run(given)) => given,
        other => panic!("{line}: {other:?}"),
    }
}

fn refusal(line: &str) -> String {
    config(line).expect_err(line).to_string()
}

#[test]
fn no_flags_at_all_make_a_single_member_as_etcds() {
    let config = config("").expect("the defaults");
    assert_eq!(config.data_dir, PathBuf::from("default.etcd"));
    assert_eq!(list(&config.listen_client_urls), "http://localhost:2379");
    assert_eq!(list(&config.listen_peer_urls), "http://localhost:2380");
    let node = config.node_config(7);
    assert_eq!(node.node_id.to_string(), "8e9e05c52164694d");
    assert_eq!(node.cluster_id.to_string(), "cdf818194e3a8c32");
    assert_eq!(node.client_urls, ["http://localhost:2379"]);
    assert_eq!(node.seed, 7);
    assert_eq!(config.grpc_receive_bytes_max(), 1_572_864 + 524_288);
    assert_eq!(node.members.len(), 1);
}

#[test]
fn the_name_decides_folder_and_cluster() {
    let config = config("--name m1").expect("a name");
    assert_eq!(config.data_dir, PathBuf::from("m1.etcd"));
    assert_eq!(config.initial_cluster[0].0, "m1");
}

#[test]
fn every_flag_sets_its_config_field() {
    let line = "--name b --data-dir /d --listen-peer-urls http://0.0.0.0:11 --listen-client-urls http://127.0.0.1:12 \
        --advertise-client-urls http://c:12 --initial-advertise-peer-urls http://b:11 \
        --initial-cluster a=http://a:1,b=http://b:11,a=http://a:0 --initial-cluster-state existing \
        --initial-cluster-token t --heartbeat-interval 10 --election-timeout 50 --snapshot-count 5 \
        --snapshot-catchup-entries 0 --max-txn-ops 9 --max-request-bytes 1000 --log-level warn \
        --quota-backend-bytes 77 --auto-compaction-mode revision --auto-compaction-retention 5 \
        --compaction-batch-limit 3 --compaction-sleep-interval 4ms --watch-progress-notify-interval 1m30s \
        --corrupt-check-time 2h --compact-hash-check-time 30s \
        --feature-gates InitialCorruptCheck=true,CompactHashCheck=true";
    let config = config(line).expect("all flags");
    let node = config.node_config(1);
    assert_eq!(list(&config.listen_peer_urls), "http://0.0.0.0:11");
    assert_eq!(list(&config.listen_client_urls), "http://127.0.0.1:12");
    assert!(config.joins);
    assert_eq!(config.log_level, tracing::Level::WARN);
    assert_eq!(node.client_urls, ["http://c:12"]);
    assert_eq!((node.heartbeat_interval.as_millis(), node.election_timeout.as_millis()), (10, 50));
    assert_eq!((node.checkpoint_entries, node.catchup_entries), (5, 0));
    assert_eq!((node.txn_ops_max, node.request_bytes_max), (9, 1000));
    assert_eq!(
        (node.quota_bytes, node.auto_compaction),
        (77, AutoCompaction::Revisions { kept: 5, every: REVISIONS_EVERY })
    );
    assert_eq!((node.sweep_records, node.sweep_interval.as_millis()), (3, 4));
    assert_eq!(node.watch_progress_interval.as_secs(), 90);
    assert!(node.compares_itself);
    assert_eq!(node.history_check_interval, Some(Duration::from_secs(7200)));
    assert_eq!(node.compaction_check_interval, Some(Duration::from_secs(30)));
    assert_eq!(node.members[0].peer_urls, ["http://a:0", "http://a:1"]);
    assert_eq!(node.members[0].id, ids::member_id(["http://a:0", "http://a:1"], "t"));
    assert_eq!(node.node_id, node.members[1].id);
    assert_eq!(node.members.len(), 2);
}

#[test]
fn gates_are_off_until_they_are_named_and_only_those_that_exist_can_be() {
    let gates = |line: &str| {
        let config = config(line).expect(line);
        (config.compares_itself, config.compaction_check_interval.map(|time| time.as_secs()))
    };
    assert_eq!(gates(""), (false, None));
    assert_eq!(gates("--feature-gates=CompactHashCheck=true"), (false, Some(60)));
    assert_eq!(
        gates("--feature-gates=CompactHashCheck=true,InitialCorruptCheck=1,CompactHashCheck=false"),
        (true, None)
    );
    assert_eq!(
        gates("--feature-gates=InitialCorruptCheck=false,AllAlpha=true,FastLeaseKeepAlive=true"),
        (false, Some(60))
    );
    for invalid in ["Other=true", "CompactHashCheck", "CompactHashCheck=perhaps"] {
        let text = refusal(&format!("--feature-gates={invalid}"));
        assert!(text.starts_with("--feature-gates: must be NAME=true or NAME=false, got "), "{text}");
        assert!(text.contains("; known gates: CompactHashCheck, "), "{text}");
    }
    assert_eq!(refusal("--compact-hash-check-time=0s"), "--compact-hash-check-time: must be greater than 0");
}

#[test]
fn quota_and_retention_read_as_in_etcd() {
    let quota = |line: &str| config(line).expect(line).quota_bytes;
    assert_eq!([quota(""), quota("--quota-backend-bytes=0")], [2 << 30; 2]);
    assert_eq!(quota("--quota-backend-bytes=-1"), -1);
    let periodic = |seconds| AutoCompaction::Periodic(Duration::from_secs(seconds));
    let table = [
        ("", AutoCompaction::Off),
        ("--auto-compaction-mode=revision", AutoCompaction::Off),
        ("--auto-compaction-retention=2", periodic(7200)),
        ("--auto-compaction-retention=90s", periodic(90)),
        ("--auto-compaction-mode=periodic --auto-compaction-retention=1h", periodic(3600)),
        (
            "--auto-compaction-mode=revision --auto-compaction-retention=1000",
            AutoCompaction::Revisions { kept: 1000, every: REVISIONS_EVERY },
        ),
    ];
    for (line, expected) in table {
        assert_eq!(config(line).expect(line).auto_compaction, expected, "{line}");
    }
}

#[test]
fn a_bad_value_gives_one_line_that_names_the_flag_and_what_it_takes() {
    let table = [
        ("--election-timeout 499", "--election-timeout: must be at least 5 times --heartbeat-interval (100 ms)"),
        ("--election-timeout 50001", "--election-timeout: must be an integer from 1 to 50000, got \"50001\""),
        ("--heartbeat-interval 0", "--heartbeat-interval: must be an integer from 1"),
        ("--heartbeat-interval soon", "--heartbeat-interval: must be an integer from 1"),
        ("--snapshot-count -1", "--snapshot-count: must be an integer of at least 1, got \"-1\""),
        ("--snapshot-count 1e3", "--snapshot-count: must be an integer"),
        ("--snapshot-count 1.0", "--snapshot-count: must be an integer"),
        ("--snapshot-count 0x", "--snapshot-count: must be an integer"),
        ("--log-format xml", "--log-format: must be json or console"),
        ("--auth-token other", "--auth-token: must be simple, or jwt"),
        ("--auth-token jwt,sign-method=HS256,expiry", "--auth-token: a jwt option must be NAME=VALUE"),
        ("--auth-token jwt,sign-method=none", "--auth-token: sign-method must be one of RS256"),
        ("--cipher-suites NO_SUCH_SUITE", "--cipher-suites: "),
        ("--cipher-suites TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA", "--cipher-suites: "),
        ("--max-txn-ops 0", "--max-txn-ops: must be an integer"),
        ("--max-request-bytes 32M", "--max-request-bytes: must be an integer from 1 to 33554432, got \"32M\""),
        ("--enable-log-rotation --log-rotation-config-json {", "--log-rotation-config-json: must be a JSON object"),
        (
            r#"--enable-log-rotation --log-rotation-config-json {"maxsize":"1"}"#,
            "--log-rotation-config-json: maxsize must be an integer, got \"1\"",
        ),
        ("--ca-file ca.crt", "--ca-file: removed in etcd 3.4"),
        ("--quota-backend-bytes 2G", "--quota-backend-bytes: must be an integer number of bytes, got \"2G\""),
        ("--auto-compaction-mode daily", "--auto-compaction-mode: must be periodic or revision, got \"daily\""),
        (
            "--auto-compaction-retention 1d",
            "--auto-compaction-retention: must be hours or a duration of at least 1s with --auto-compaction-mode",
        ),
        (
            "--auto-compaction-mode revision --auto-compaction-retention 1d",
            "--auto-compaction-retention: must be a revision count with --auto-compaction-mode=revision, got \"1d\"",
        ),
        ("--compaction-batch-limit x", "--compaction-batch-limit: must be an integer from 1 to 10000, got \"x\""),
        (
            "--compaction-sleep-interval 10",
            "--compaction-sleep-interval: must be a duration such as 10ms or 1h30m, got \"10\"",
        ),
        ("--log-level loud", "--log-level: must be debug, info, warn or error, got \"loud\""),
        ("--initial-cluster-state old", "--initial-cluster-state: must be new or existing, got \"old\""),
        ("--listen-peer-urls https://localhost:1", "--peer-cert-file: is required for TLS"),
        ("--listen-client-urls http://localhost:1", "--advertise-client-urls: is required when --listen-client-urls"),
        ("--initial-cluster a=http://localhost:2380", "--initial-cluster: must include this member, \"default\""),
        ("--initial-cluster http://localhost:2380", "--initial-cluster: must be a comma-separated list of name=url"),
        ("--initial-cluster default=http://h:1", "--initial-advertise-peer-urls: is http://localhost:2380, but"),
        ("--initial-cluster default=http://h:1,b=http://h:1", "--initial-cluster: contains duplicate URL http://h:1"),
    ];
    for (line, expected) in table {
        let refusal = refusal(line);
        assert!(refusal.starts_with(expected), "{line}: {refusal}");
        assert!(!refusal.contains('\n'), "{line}: {refusal}");
    }
}

/// The flags of `kubeadm`'s manifest, with plain URLs and without the certificate files.
#[test]
fn the_flags_of_kubeadm_make_a_member() {
    let line = "--advertise-client-urls=http://10.0.0.1:2379 --client-cert-auth=false --data-dir=/var/lib/etcd \
        --feature-gates=InitialCorruptCheck=true --watch-progress-notify-interval=5s \
        --initial-advertise-peer-urls=http://10.0.0.1:2380 --initial-cluster=n=http://10.0.0.1:2380 \
        --listen-client-urls=http://127.0.0.1:2379,http://10.0.0.1:2379 --listen-metrics-urls=http://127.0.0.1:2381 \
        --listen-peer-urls=http://10.0.0.1:2380 --name=n --peer-client-cert-auth=false --snapshot-count=10000";
    let config = config(line).expect("a member");
    assert!(config.compares_itself);
    assert_eq!(list(&config.listen_metrics_urls), "http://127.0.0.1:2381");
    for vital in ["--discovery-token t", "--discovery-endpoints example.com:1"] {
        let why = refusal(&format!("{line} {vital}"));
        assert!(why.starts_with(&vital[..vital.find(['=', ' ']).unwrap_or(vital.len())]), "{why}");
    }
}

#[test]
fn client_limits_follow_the_flags() {
    let manners = |line: &str| config(line).expect(line).manners;
    assert_eq!(manners(""), Manners::default());
    let line = "--max-concurrent-streams 7 --grpc-keepalive-min-time 1s --grpc-keepalive-interval 0 \
        --grpc-keepalive-timeout 3s";
    let (second, sign_time_max) = (Duration::from_secs(1), Duration::from_secs(3));
    let expected = Manners { streams_max: 7, ping_pause_min: second, silence_max: None, sign_time_max };
    assert_eq!(manners(line), expected);
    assert_eq!(manners("--max-concurrent-streams 4294967295"), Manners::default(), "etcd's default");
    assert_eq!(manners("--grpc-keepalive-interval 1ms").silence_max, Some(second));
    assert!(refusal("--max-concurrent-streams -1").contains("must be an integer"));
}

/// Each pair of command lines gives the same configuration. The number says how many warnings the first one causes.
#[test]
fn values_that_etcd_does_not_take_literally_have_their_effective_value() {
    let table = [
        ("--snapshot-count=0 --compaction-batch-limit=0 --compaction-sleep-interval=0", "", 0),
        ("--watch-progress-notify-interval=0s --grpc-keepalive-timeout=0s --max-concurrent-streams=0", "", 0),
        ("--self-signed-cert-validity=0 --compaction-batch-limit=-1 --watch-progress-notify-interval=-1s", "", 0),
        ("--corrupt-check-time=-1m --grpc-keepalive-interval=-1s", "--grpc-keepalive-interval=0", 0),
        ("--quota-backend-bytes=0x1_00 --max-txn-ops=010", "--quota-backend-bytes=256 --max-txn-ops=10", 0),
        ("--auto-compaction-retention=010", "--auto-compaction-retention=10h", 0),
        ("--auto-compaction-mode=revision --auto-compaction-retention=0s", "", 0),
        ("--log-level=WARNING --auth-token=simple,ttl=1m", "--log-level=warn", 0),
        ("--name=a --initial-cluster=default=http://localhost:2380", "--name=a", 0),
        ("--feature-gates=AllAlpha=true --feature-gates=CompactHashCheck=false", "--initial-corrupt-check", 0),
        ("--snapshot-count=0b11 --max-txn-ops=0o17", "--snapshot-count=3 --max-txn-ops=15", 0),
        (
            "--election-timeout=50_000 --warning-apply-duration=-5s",
            "--election-timeout=50000 --warning-apply-duration=0",
            0,
        ),
        ("--max-concurrent-streams=4294967296", "", 1),
        ("--feature-gates=AllBeta=true,LeaseCheckpoint=true,LeaseCheckpointPersist=true,PriorityRequest=true", "", 0),
        ("--feature-gates=StopGRPCServiceOnDefrag=true,TxnModeWriteWithSharedBuffer=false", "", 0),
        ("--name=a --", "--name=a", 0),
        ("-v --force=x --peer-election-timeout=9 --log-outputs=stderr,default", "", 0),
        ("--ca-file=old --trusted-ca-file=ca", "--trusted-ca-file=ca", 0),
        ("--max-request-bytes=104857600", "--max-request-bytes=33554432", 1),
        ("--compaction-batch-limit=100000", "--compaction-batch-limit=10000", 1),
        ("--metrics=all --auto-compaction-retention=10ms", "--auto-compaction-retention=1s", 2),
        (
            "--auto-compaction-mode=revision --auto-compaction-retention=1h",
            "--auto-compaction-mode=revision --auto-compaction-retention=3600000000000",
            1,
        ),
    ];
    for (line, plain, warnings) in table {
        let mut effective = config(line).expect(line);
        assert_eq!(std::mem::take(&mut effective.adjustments).len(), warnings, "{line}");
        assert_eq!(format!("{effective:?}"), format!("{:?}", config(plain).expect(plain)), "{line}");
    }
}

#[test]
fn discovery_flags_do_not_matter_to_a_member_with_data() {
    let folder = tempfile::tempdir().expect("a folder");
    let line = format!("--wal-dir={} --discovery-endpoints=a:1", folder.path().display());
    assert!(refusal(&line).starts_with("--discovery-endpoints: "));
    std::fs::write(folder.path().join("0.wal"), "").expect("a segment");
    config(&line).expect("it does not bootstrap");
}

#[test]
fn log_destinations_and_rotation_are_read_as_in_etcd() {
    use crate::log_outputs::{LogOutput, Rotation};
    let settings = r#"{"MaxSize":2,"maxage":3,"maxbackups":4,"compress":true,"localtime":false}"#;
    let outputs = "--log-outputs=file:///a.log,systemd/journal,stdout,/a.log";
    let all = config(&format!("{outputs} --enable-log-rotation --log-rotation-config-json={settings}")).expect("valid");
    assert_eq!(all.log.outputs, [LogOutput::Stdout, LogOutput::Journal, LogOutput::File("/a.log".into())]);
    assert_eq!(all.log.rotation, Some(Rotation { bytes_max: 2 << 20, days_max: 3, backups_max: 4, compresses: true }));
    assert_eq!(all.adjustments, []);
    let without_file = config("--enable-log-rotation").expect("valid");
    assert_eq!((without_file.log.rotation, without_file.adjustments.len()), (Some(Rotation::default()), 1));
    let local = config(r#"--log-outputs=a --enable-log-rotation --log-rotation-config-json={"localtime":true}"#);
    assert!(local.expect("valid").adjustments[0].why.contains("UTC"));
}

#[test]
fn an_unknown_jwt_option_is_reported_without_its_value() {
    let unknown = config("--auth-token jwt,sign-method=HS256,priv-key=a,secret=hunter2").expect("valid").adjustments;
    assert!(
        matches!(&unknown[..], [it] if it.why.contains("\"secret\"") && !it.why.contains("hunter2")),
        "{unknown:?}"
    );
}
