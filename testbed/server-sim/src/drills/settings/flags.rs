//! Drills of how flags are read (contract, sections 0 and 4).

// `client_urls` requires: 4 Client URLs
// `client_urls` forbids: 4 Client URLs
// `config_file` requires: 4 Configuration file
// `config_file` forbids: 4 Configuration file
// `etcd_flags` requires: 0 Flags that 3.7 removed (--experimental-...); 4 Other etcd flags
// `etcd_flags` forbids: 4 Other etcd flags
// `feature_gates` requires: 4 --feature-gates
// `feature_gates` forbids: 4 --feature-gates
// `flag_numbers` requires: 4 Numbers
// `flag_numbers` forbids: 4 Numbers
// `flag_syntax` requires: 0 Reported versions; 4 Syntax
// `flag_syntax` forbids: 4 Syntax

use std::time::Duration;

use detcd::config::Config;
use detcd::tls::TlsConfig;

use super::cluster::{Members, check_equal, machines, words};
use crate::cluster::parse_command;
use crate::drills::{Drill, DrillResult};
use crate::flags::peer_url;
use crate::host::tcp::{CLIENT_PORT, PEER_PORT};
use crate::host::world::address;

pub(super) const ADJUSTED: &str = "flag does not take effect as given";

/// The flags of etcd 3.4 to 3.7 that have an effect, except those in [`ONCE_EXPERIMENTAL`].
const EFFECTIVE: &str = "advertise-client-urls auth-token auth-token-ttl auto-compaction-mode \
    auto-compaction-retention auto-tls bcrypt-cost cert-file cipher-suites client-cert-allowed-hostname \
    client-cert-auth client-crl-file config-file cors data-dir discovery-cacert discovery-cert discovery-dial-timeout \
    discovery-endpoints discovery-insecure-skip-tls-verify discovery-insecure-transport discovery-key \
    discovery-password discovery-request-timeout discovery-srv discovery-srv-name discovery-token discovery-user \
    election-timeout enable-grpc-gateway enable-log-rotation feature-gates force-new-cluster grpc-keepalive-interval \
    grpc-keepalive-min-time grpc-keepalive-timeout heartbeat-interval host-whitelist initial-advertise-peer-urls \
    initial-cluster initial-cluster-state initial-cluster-token key-file listen-client-http-urls listen-client-urls \
    listen-metrics-urls listen-peer-urls log-format log-level log-outputs log-rotation-config-json \
    max-concurrent-streams max-request-bytes max-txn-ops metrics name peer-auto-tls peer-cert-allowed-cn \
    peer-cert-allowed-hostname peer-cert-file peer-client-cert-auth peer-client-cert-file peer-client-key-file \
    peer-crl-file peer-key-file peer-trusted-ca-file quota-backend-bytes self-signed-cert-validity snapshot-count \
    strict-reconfig-check tls-max-version tls-min-version trusted-ca-file wal-dir";

/// The flags with an effect whose `experimental-` names 3.7 removed, each with another value than its default.
const ONCE_EXPERIMENTAL: &str = "compact-hash-check-enabled compact-hash-check-time=7s compaction-batch-limit=7 \
    compaction-sleep-interval=7s corrupt-check-time=7s initial-corrupt-check max-learners=7 \
    peer-skip-client-san-verification snapshot-catchup-entries=7 warning-apply-duration=7s \
    warning-unary-request-duration=7s watch-progress-notify-interval=7s";

/// The flags of etcd 3.4 to 3.7 that have no effect, each with another value than its default.
const IGNORED: &str = "backend-batch-interval=1s backend-batch-limit=1 backend-bbolt-freelist-type=array \
    bootstrap-defrag-threshold-megabytes=1 client-cert-file=c client-key-file=k cluster-active-size=1 \
    cluster-remove-delay=1 cluster-sync-interval=1 config=c debug discovery-fallback=exit discovery-keepalive-time=1s \
    discovery-keepalive-timeout=1s discovery-proxy=p distributed-tracing-address=a distributed-tracing-instance-id=i \
    distributed-tracing-sampling-rate=1 distributed-tracing-service-name=s downgrade-check-time=1s \
    enable-distributed-tracing enable-lease-checkpoint enable-lease-checkpoint-persist enable-pprof enable-v2 \
    enable-v2v3=p force initial-election-tick-advance=false log-package-levels=l logger=capnslog max-result-buffer=1 \
    max-retry-attempts=1 max-snapshots=1 max-wals=1 memory-mlock peer-election-timeout=1 peer-heartbeat-interval=1 \
    pre-vote=false proxy-dial-timeout=1 proxy-failure-wait=1 proxy-read-timeout=1 proxy-refresh-interval=1 \
    proxy-write-timeout=1 raft-read-timeout=1s raft-write-timeout=1s retry-interval=1 snapshot socket-reuse-address \
    socket-reuse-port stop-grpc-service-on-defrag test.coverprofile=c test.outputdir=o \
    txn-mode-write-with-shared-buffer=false unsafe-no-fsync v v2-deprecation=gone vv";

/// The unsupported flags that concern access control or the cluster to join.
const VITAL: &str = "ca-file=ca.crt discovery=http://discovery.sim peer-ca-file=ca.crt proxy=on";

fn name_of(flag: &str) -> &str {
    flag.split('=').next().unwrap_or(flag)
}

/// Returns all settings as text, to compare them.
fn settings(config: &Config) -> String {
    format!("{config:?}")
}

/// All spellings of a flag are equivalent, and a wrong one ends the process with its exit status.
pub(super) async fn flag_syntax(drill: &Drill) -> DrillResult {
    let version = drill.command(words("--version")).await?;
    let first_line = version.as_deref().map(|text| text.lines().next());
    check_equal("the first line of --version", first_line, Ok(Some("etcd Version: 3.7.4")))?;
    let members = Members::new(drill);
    for line in ["-name a", "--name a", "-name=a", "--name=a", "--name=b -name a", "ETCD_NAME=a", "ETCD_NAME=b -name=a"]
    {
        check_equal(&format!("the name of `{line}`"), &*members.accepts(line, &[])?.name, "a")?;
    }
    members.accepts("ETCD_NO_SUCH=1", &["ETCD_NO_SUCH"])?;
    for (line, status, texts) in [
        ("--no-such-flag", 2, ["--no-such-flag", "--help"]),
        ("stray", 2, ["stray", "--help"]),
        ("--name", 1, ["--name", "needs a value"]),
        ("--enable-console=maybe", 1, ["--enable-console", "true or false"]),
        ("--heartbeat-interval=soon", 1, ["--heartbeat-interval", "from 1 to 50000"]),
        ("--corrupt-check-time=1", 1, ["--corrupt-check-time", "a duration"]),
        ("ETCD_LOG_FORMAT=xml", 1, ["--log-format", "json or console"]),
    ] {
        members.rejects(line, status, &texts)?;
    }
    Ok(())
}

/// A configuration file replaces all other flags, and each flag decides the type of its value.
pub(super) async fn config_file(drill: &Drill) -> DrillResult {
    const LINE: &str = "--max-txn-ops=7 --config-file=/etcd.yaml ETCD_MAX_LEARNERS=7";
    let (members, [machine]) = (Members::new(drill), machines());
    members.rejects(LINE, 1, &["--config-file", "cannot read"])?;
    let text = "name: 01\nquota-backend-bytes: 8.589934592e+09\nenable-console: yes\nstrict-reconfig-check: off\n\
        corrupt-check-time: 7000000000\nno-such-key: 1\nlisten-client-urls: http://0.0.0.0:7\n\
        client-transport-security:\n  cert-file: c\n  key-file: k\n\
        peer-transport-security: {cert-file: p, key-file: k}\n";
    let utf16 = |bytes: fn(u16) -> [u8; 2]| format!("\u{feff}{text}").encode_utf16().flat_map(bytes).collect();
    let certificate = |tls: &TlsConfig| tls.identity.as_ref().map(|pair| pair.certificate.path.clone());
    let advertised = |config: &Config| config.advertise_client_urls.iter().map(ToString::to_string).collect::<String>();
    for file in [Vec::from(text), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
        members.provision(machine, "etcd.yaml", file);
        let it = members.accepts(LINE, &["no-such-key"])?;
        let scalars = (&*it.name, it.quota_bytes, it.has_console, it.strict_reconfiguration, it.history_check_interval);
        check_equal("the file's scalars", scalars, ("01", 8 << 30, true, false, Some(Duration::from_secs(7))))?;
        check_equal("what is given beside the file", (it.txn_ops_max, it.learners_max), (128, 1))?;
        let certificates = [&it.tls, &it.peer_tls].map(certificate);
        check_equal("the certificates", certificates, ["c", "p"].map(|it| Some(it.into())))?;
        check_equal("the client URL", advertised(&it), format!("http://{}:7", address(machine, 0)))?;
    }
    members.provision(machine, "etcd.yaml", "listen-client-urls: http://127.0.0.1:7");
    check_equal("the client URL", &*advertised(&members.accepts(LINE, &[])?), "http://localhost:2379")?;
    for (text, flag) in [
        ("snapshot-count: 1.5", "--snapshot-count"),
        ("enable-console: perhaps", "--enable-console"),
        ("name: {a: b}", "name must be a scalar"),
        ("peer-transport-security: [a]", "peer-transport-security must be a map"),
        ("[a, list]", "not a YAML map"),
    ] {
        members.provision(machine, "etcd.yaml", text);
        members.rejects(LINE, 1, &[flag])?;
    }
    Ok(())
}

/// Integers have Go's syntax, 0 selects some defaults, and a value above a limit is reduced with a warning.
pub(super) async fn flag_numbers(drill: &Drill) -> DrillResult {
    let members = Members::new(drill);
    for (text, number) in [("0x10", 16), ("0b11", 3), ("0o17", 15), ("1_000", 1_000), ("010", 10)] {
        check_equal(text, members.accepts(&format!("--snapshot-count={text}"), &[])?.snapshot_count, number)?;
    }
    for text in ["1.0", "1e3", "0x", "-1"] {
        members.rejects(&format!("--snapshot-count={text}"), 1, &["--snapshot-count", "integer"])?;
    }
    let it = members.accepts("--warning-apply-duration=-5s --corrupt-check-time=-1h", &[])?;
    check_equal("a negative duration", (it.slow_apply_after, it.history_check_interval), (Duration::ZERO, None))?;
    let zeros = "--snapshot-count=0 --compaction-batch-limit=0 --compaction-sleep-interval=0 \
        --watch-progress-notify-interval=0s --grpc-keepalive-timeout=0 --max-concurrent-streams=0";
    let it = members.accepts(zeros, &[])?;
    let counts = (it.snapshot_count, it.sweep_records, it.manners.streams_max);
    check_equal("what 0 selects", counts, (10_000, 1_000, u32::MAX as usize))?;
    let times = [it.sweep_interval, it.watch_progress_interval, it.manners.sign_time_max];
    check_equal("what 0 selects", times, [10, 600_000, 20_000].map(Duration::from_millis))?;
    let values = |it: Config| [it.sweep_records as usize, it.request_bytes_max, it.manners.streams_max];
    let limits = [
        ("compaction-batch-limit", 10_000),
        ("max-request-bytes", 32 << 20),
        ("max-concurrent-streams", u32::MAX as usize),
    ];
    for (place, (flag, limit)) in limits.into_iter().enumerate() {
        let warning = format!("{ADJUSTED} flag=\"{flag}\"");
        for (given, warnings) in [(limit, &[][..]), (limit + 1, &[&*warning])] {
            check_equal(flag, values(members.accepts(&format!("--{flag}={given}"), warnings)?)[place], limit)?;
        }
    }
    Ok(())
}

/// Every flag of etcd is accepted under both its names. One without an effect is logged, or stops the start if it is
/// not safe to ignore.
pub(super) async fn etcd_flags(drill: &Drill) -> DrillResult {
    let members = Members::new(drill);
    let base = "--feature-gates=CompactHashCheck=true";
    for flag in ONCE_EXPERIMENTAL.split_whitespace() {
        // The interval of a check has an effect only if the check is enabled.
        let base = if flag.starts_with("compact-hash-check-time") { base } else { "" };
        let [without, new, old] = [String::new(), format!("--{flag}"), format!("--experimental-{flag}")]
            .map(|flag| members.accepts(&format!("{base} {flag}"), &[]).map(|config| settings(&config)));
        let (without, new, old) = (without?, new?, old?);
        ensure!(new != without && old == new, "--{flag} has no effect under one of its names");
    }
    let defaults = settings(&members.accepts("--proxy=off --pre-vote --logger=zap --ca-file=", &[])?);
    for prefix in ["--", "--experimental-"] {
        for name in EFFECTIVE.split_whitespace() {
            ensure!(parse_command(vec![format!("{prefix}{name}=0")]).is_ok(), "{prefix}{name} is refused");
        }
        let line: String = IGNORED.split_whitespace().map(|flag| format!("{prefix}{flag} ")).collect();
        let warnings: Vec<_> = IGNORED.split_whitespace().map(|it| format!("flag=\"{}\"", name_of(it))).collect();
        let config = members.accepts(&line, &warnings.iter().map(String::as_str).collect::<Vec<_>>())?;
        ensure!(settings(&config) == defaults, "a flag that is logged as ignored has an effect");
        for flag in VITAL.split_whitespace() {
            members.rejects(&format!("{prefix}{flag}"), 1, &[&format!("--{}:", name_of(flag))])?;
        }
    }
    Ok(())
}

/// Three gates have an effect, alone or through `AllAlpha`, and the others have none.
pub(super) async fn feature_gates(drill: &Drill) -> DrillResult {
    let (members, [machine, peer]) = (Members::new(drill), machines());
    let own = address(machine, 0);
    let urls = [format!("http://127.0.0.1:{PEER_PORT}"), format!("http://{own}:{PEER_PORT}")];
    let advertised = format!("--initial-advertise-peer-urls={}", urls.join(","));
    for (gates, expected) in [
        ("", [false; 3]),
        ("InitialCorruptCheck=true", [true, false, false]),
        ("CompactHashCheck=true", [false, true, false]),
        ("SetMemberLocalAddr=true", [false, false, true]),
        ("AllAlpha=true", [true; 3]),
        ("CompactHashCheck=false,AllAlpha=true", [true, false, true]),
    ] {
        let it = members.accepts(&format!("{advertised} --feature-gates={gates}"), &[])?;
        let enabled = [it.compares_itself, it.compaction_check_interval.is_some(), it.peering.source_address.is_some()];
        check_equal(&format!("the effect of the gates `{gates}`"), enabled, expected)?;
    }
    let idle = "--feature-gates=AllBeta=true,FastLeaseKeepAlive=true,LeaseCheckpoint=true,LeaseCheckpointPersist=true,\
        PriorityRequest=true,StopGRPCServiceOnDefrag=true,TxnModeWriteWithSharedBuffer=false";
    let has_no_effect = settings(&members.accepts(idle, &[])?) == settings(&members.accepts("", &[])?);
    ensure!(has_no_effect, "`{idle}` has an effect");
    members.rejects("--feature-gates=AllAlpha", 1, &["--feature-gates", "NAME=true"])?;
    let listed = format!("{machine}={},{machine}={},{peer}={}", urls[0], urls[1], peer_url(&members.world, peer));
    for is_on in [true, false] {
        members.spawn(
            machine,
            &format!("{advertised} --initial-cluster={listed} --feature-gates=SetMemberLocalAddr={is_on}"),
        );
        members.wait("a member does not dial its peer", || members.probes().dials > 0).await?;
        let probes = std::mem::take(&mut *members.probes());
        check_equal("the source of peer connections", probes.binds, vec![own; if is_on { probes.dials } else { 0 }])?;
    }
    Ok(())
}

/// A member that listens for clients must say where they find it. Its HTTP URLs serve gRPC, too.
pub(super) async fn client_urls(drill: &Drill) -> DrillResult {
    let (members, [machine]) = (Members::new(drill), machines());
    members.rejects("--listen-client-urls=http://0.0.0.0:1", 1, &["--advertise-client-urls", "is required"])?;
    members.accepts("--listen-client-urls=unix://a.sock --advertise-client-urls=unix://a.sock", &[])?;
    let urls = format!("--listen-client-urls=http://0.0.0.0:1 --listen-client-http-urls=http://0.0.0.0:{CLIENT_PORT}");
    members.start(machine, &urls).await?;
    Ok(members.client(machine).await?.put("k", "", None).await.map(drop)?)
}
