//! The cases for the flags, and for the lock on the data directory (contract, sections 0, 4 and 7).

use std::time::Duration;

use detcd_core::NodeConfig;
use detcd_core::api::Status;
use detcd_sim::machine::MachineId;
use rustls::pki_types::CertificateDer;
use tonic::body::Body;

use super::observations::{exits, payload, starts, succeeds};
use super::{Case, forbids, requires};
use crate::clients::frames::SETTINGS;
use crate::clients::peer_port::MEMBER_LIST;
use crate::falsify::{Falsification, alter, preempt, withhold};
use crate::flags;
use crate::host::world::World;
use crate::launch::Exit;

/// The output or the error of a command, unless its machine has failed.
type Output = Option<Result<String, String>>;
/// The certificate of a member, if it has served a request over TLS.
type Served = Option<CertificateDer<'static>>;

const KNOBS: &str = "knobs.txn_ops_max = 64\nknobs.initial_corrupt_check = 1\nknobs.compact_hash_check_ms = 1000
    knobs.election_timeout_ms = 2000";

pub(super) fn cases() -> Vec<Case> {
    [syntax(), members(), certificates()].into_iter().flatten().collect()
}

fn config(change: fn(&mut NodeConfig)) -> Falsification {
    alter("config", |_| true, change)
}

fn has_flag(world: &World, machine: MachineId, prefix: &str) -> bool {
    flags::server(world, machine).iter().any(|flag| flag.starts_with(prefix))
}

fn has_form(world: &World, machine: MachineId, prefix: &str) -> bool {
    flags::in_any_form(world, machine, vec!["--name=any".into()])[0].starts_with(prefix)
}

/// A member announces this limit on the streams of a connection.
fn streams_max(limit: u32) -> Falsification {
    payload(SETTINGS, move |settings| {
        let setting = settings.chunks_mut(6).find(|it| it.starts_with(&[0, 3])).expect("it announces a limit");
        setting[2..].copy_from_slice(&limit.to_be_bytes());
    })
}

/// A second process accepts its invalid flags, and gets as far as the ports of the running member.
fn accepts(argument: &'static str) -> Falsification {
    const ERROR: &str = "--listen-peer-urls: cannot listen on http://0.0.0.0:2380: address in use";
    alter(argument, Output::is_some, |output| *output = Some(Err(ERROR.into())))
}

fn syntax() -> Vec<Case> {
    vec![
        requires("0 Flags that 3.7 removed (--experimental-...)", "flags", "An experimental flag is ignored.")
            .by(config(|it| it.compaction_check_interval = None), "compaction_check_interval None")
            .with(KNOBS)
            .when(|world, machine| has_flag(world, machine, "--experimental-compact-hash-check-enabled")),
        requires("4 Syntax", "flags", "The variable ETCD_MAX_TXN_OPS is ignored.")
            .by(config(|it| it.txn_ops_max = 128), "txn_ops_max 128")
            .with(KNOBS)
            .when(|world, machine| has_form(world, machine, "ETCD_")),
        forbids("4 Syntax", "invalid_flags", "An invalid value of --listen-peer-urls is accepted.")
            .by(accepts("--listen-peer-urls=?"), "cannot listen")
            .when(|world, machine| has_form(world, machine, "--name")),
        requires("4 Configuration file", "flags", "The key max-txn-ops is ignored.")
            .by(config(|it| it.txn_ops_max = 128), "txn_ops_max 128")
            .with(KNOBS)
            .when(|world, machine| has_form(world, machine, "--config-file")),
        forbids("4 Configuration file", "invalid_flags", "An invalid value in the file is accepted.")
            .by(accepts("--config-file=/etcd.yaml"), "cannot listen")
            .when(|world, machine| has_form(world, machine, "--config-file")),
        requires("4 Numbers", "pings", "The value 16_384 takes effect as 16.")
            .by(streams_max(16), "announces the settings")
            .when(|world, machine| flags::streams_max(world, machine).is_some()),
        requires("4 --max-concurrent-streams", "pings", "A member with the flag announces no limit.")
            .by(streams_max(u32::MAX), "announces the settings")
            .when(|world, machine| flags::streams_max(world, machine).is_some()),
        requires("4 --election-timeout", "flags", "The node has the default timeout instead of the given one.")
            .by(config(|it| it.election_timeout = Duration::from_secs(1)), "election_timeout 1s")
            .with(KNOBS),
        requires("4 --feature-gates", "flags", "InitialCorruptCheck=true is ignored.")
            .by(config(|it| it.compares_itself = false), "compares_itself false")
            .with(KNOBS)
            .when(|world, machine| has_flag(world, machine, "--feature-gates")),
    ]
}

fn members() -> Vec<Case> {
    const SLOW: &str = "WARN apply request took too long";
    let no_grpc = alter(
        "/Put",
        |_| true,
        |it: &mut http::Response<Body>| *it = tonic::Status::unimplemented("no gRPC").into_http(),
    );
    let is_locked = |it: &Output| matches!(it, Some(Err(error)) if error.contains("in use by another process"));
    let stale_lock = preempt("exit", 0, || Err::<(Exit, String), _>("in use by another process".to_string()));
    vec![
        requires("4 Other etcd flags", "token_discovery", "A member with data refuses --discovery.")
            .by(exits("--discovery=http://discovery.sim", "--discovery: is not supported"), "does not start"),
        requires("4 Client URLs", "client_urls", "A port of --listen-client-http-urls serves no gRPC.")
            .by(no_grpc, "no gRPC"),
        requires("4 Bootstrap", "member_ids", "A member with data refuses another --initial-cluster-token.")
            .by(exits("-token=another --strict-reconfig-check=false", "cluster ID mismatch"), "does not start"),
        forbids("4 Bootstrap", "token_discovery", "A member beyond the registered size starts.")
            .by(starts("cluster is full"), "should refuse to start with `cluster is full`"),
        forbids("4 --force-new-cluster", "forced_once", "The flag works although another member responds.")
            .by(starts("may still be running"), "should refuse to start with `may still be running`"),
        requires("4 --auth-token", "jwt_options", "An unknown JWT option stops the start.")
            .by(exits("expiry=1m", "--auth-token: unknown option"), "does not start"),
        forbids("4 --auth-token", "jwt_options", "A member starts with an RSA key of 2,047 bits.")
            .by(starts("2047-bit"), "should refuse to start with `--auth-token: 2047-bit"),
        forbids("4 --quota-backend-bytes", "quota_flag", "A put beyond the quota succeeds.")
            .by(succeeds("/Put", |end| end.is(Status::NoSpace)), "the error of a put is None"),
        requires("4 Slow requests", "slow_requests", "A put above --warning-apply-duration is not logged.")
            .by(alter(SLOW, |lines: &Vec<String>| !lines.is_empty(), Vec::clear), "the put of `slow-apply` logs"),
        forbids("4 Slow requests", "slow_requests", "A put below --warning-apply-duration is logged.").by(
            alter(SLOW, Vec::<String>::is_empty, |it| it.push(format!("{SLOW} key=fast user=\"root\""))),
            "`fast` logs",
        ),
        requires("7 The data directory is locked", "procedures", "A restart finds the directory still locked.")
            .by(stale_lock.after(1), "in use by another process")
            .with("server.operator = { procedures = ['restart'], mistakes_permille = 0 }"),
        forbids("7 The data directory is locked", "second_process", "A second member runs on the same directory.")
            .by(withhold("", is_locked), "does not end"),
    ]
}

fn certificates() -> Vec<Case> {
    let rejects = || alter("TLS", Served::is_some, |it| *it = None);
    let admits = || alter("TLS", Served::is_none, |it| *it = Some(Vec::new().into()));
    vec![
        requires("4 Server certificate", "server_certificate", "The handshake fails after the files are replaced.")
            .by(rejects().after(2), "after a replacement"),
        forbids("4 Server certificate", "server_certificate", "A member starts with the key of another certificate.")
            .by(starts("does not match"), "should refuse to start with `does not match`"),
        requires("4 Client certificates", "client_certificates", "A client with a valid certificate is rejected.")
            .by(rejects(), "admits a listed Common Name is false"),
        forbids("4 Client certificates", "client_certificates", "A client with a revoked certificate is served.")
            .by(admits().after(2), "admits a revoked certificate is true"),
        requires("4 Peer certificates", "peer_names", "A peer with a valid certificate is rejected.")
            .by(alter("peer", Option::<u8>::is_some, |it| *it = None), "is None instead of Some"),
        forbids("4 Peer certificates", "peer_names", "A peer whose certificate names another address is answered.")
            .by(alter("peer", Option::is_none, |it| *it = Some(MEMBER_LIST)), "10.9.9.9"),
        requires("4 --cipher-suites", "cipher_suites", "A client with the listed suite is rejected.")
            .by(rejects(), "is false instead of true"),
        forbids("4 --cipher-suites", "cipher_suites", "A client with a suite that is not listed is served.")
            .by(admits(), "is true instead of false"),
    ]
}
