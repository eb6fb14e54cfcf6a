//! The command lines of the members.

use std::time::Duration;

use detcd_sim::machine::MachineId;
use detcd_sim::prng::{below, nth};
use rcgen::PublicKeyData as _;

use crate::host::dns::srv_name;
use crate::host::memory::MemoryLimit;
use crate::host::tcp::{CLIENT_PORT, METRICS_PORT};
use crate::host::world::{World, host_name};
use crate::pki::{self, CLIENT_HOST, Key};
use crate::settings::{KeyKind, ORIGINAL};

pub(crate) const KEEPALIVE_S: u64 = 5;

const ROTATION: &str = r#"log-rotation-config-json={"maxsize":1,"maxbackups":2,"maxage":3,"compress":true}"#;

pub(crate) fn peer_url(world: &World, machine: MachineId) -> String {
    format!("{}://{}:{}", world.settings.scheme(), host_name(machine), world.lock().machines[machine].peer_port)
}

/// Returns the lifetime of tokens. The flags take whole seconds.
pub(crate) fn token_ttl_s(world: &World) -> u64 {
    world.plan.users.as_ref().map_or(300, |users| users.token_ttl.as_secs() + 1)
}

/// Returns the flags that say where a member's data is and who its peers are. `restore` takes them, too.
pub(crate) fn identity(world: &World, machine: MachineId, cluster: &str, members: &[MachineId]) -> Vec<String> {
    let mut flags = vec![
        format!("--name={machine}"),
        format!("--data-dir=/data/{cluster}"),
        format!("--initial-cluster-token={cluster}"),
        format!("--initial-advertise-peer-urls={}", peer_url(world, machine)),
    ];
    flags.extend(world.settings.has_wal_dir(machine).then(|| format!("--wal-dir=/wal/{cluster}")));
    flags.extend(world.lock().machines[machine].key_flag());
    let is_founder = cluster == ORIGINAL && machine.place() < world.plan.founders;
    let listed: Vec<String> = members.iter().map(|member| format!("{member}={}", peer_url(world, *member))).collect();
    flags.push(match is_founder && world.settings.has_discovery {
        true => "--discovery-srv=sim".into(),
        false => format!("--initial-cluster={}", listed.join(",")),
    });
    let srv_name = srv_name(world).filter(|_| is_founder && world.settings.has_discovery);
    flags.extend(srv_name.map(|name| format!("--discovery-srv-name={name}")));
    flags
}

/// Returns the remaining flags of a server.
pub(crate) fn server(world: &World, machine: MachineId) -> Vec<String> {
    let node = world.amendments().nodes[machine].clone();
    let scheme = world.settings.scheme();
    let has = |number, odds| world.settings.has(machine, number, odds);
    let peer_port = world.lock().machines[machine].peer_port;
    let real_address = world.settings.real_addresses.get(machine.place()).map(ToString::to_string);
    let client_address = real_address.unwrap_or_else(|| format!("{}:{CLIENT_PORT}", host_name(machine)));
    let ms = |duration: Duration| duration.as_millis();
    let mut flags = vec![
        format!("--listen-peer-urls={scheme}://0.0.0.0:{peer_port}"),
        format!("--listen-client-urls={scheme}://0.0.0.0:{CLIENT_PORT}"),
        format!("--listen-metrics-urls=http://0.0.0.0:{METRICS_PORT}"),
        format!("--advertise-client-urls={scheme}://{client_address}"),
        format!("--heartbeat-interval={}", ms(node.heartbeat_interval)),
        format!("--election-timeout={}", ms(node.election_timeout)),
        format!("--leader-priority={}", node.leader_priority),
        format!("--snapshot-count={}", node.checkpoint_entries),
        format!("--snapshot-catchup-entries={}", node.catchup_entries),
        format!("--quota-backend-bytes={}", node.quota_bytes),
        format!("--compaction-batch-limit={}", node.sweep_records),
        format!("--compaction-sleep-interval={}ms", ms(node.sweep_interval)),
        format!("--watch-progress-notify-interval={}ms", ms(node.watch_progress_interval)),
        format!("--compress-values={}", node.compresses_values),
        format!("--corrupt-check-time={}ms", ms(node.history_check_interval.unwrap_or_default())),
        format!("--max-txn-ops={}", node.txn_ops_max),
        format!("--max-learners={}", node.learners_max),
        format!("--strict-reconfig-check={}", node.strict_reconfiguration),
        format!("--auto-promote-learner={}", node.seeks_promotion),
        format!("--auth-token-ttl={}", token_ttl_s(world)),
        format!("--metrics={}", if has(1, 300) { "extensive" } else { "basic" }),
        "--bcrypt-cost=4".into(),
    ];
    let request_bytes_max = world.settings.request_bytes_max.map(u64::from).or(planned_request_limit(world));
    flags.extend(request_bytes_max.map(|bytes| format!("--max-request-bytes={bytes}")));
    let (checks_at_start, checks_compactions) = (node.compares_itself, node.compaction_check_interval.is_some());
    flags.extend(node.compaction_check_interval.map(|time| format!("--compact-hash-check-time={}ms", ms(time))));
    if has(5, 500) {
        let gates = format!("InitialCorruptCheck={checks_at_start},CompactHashCheck={checks_compactions}");
        flags.push(format!("--feature-gates=AllAlpha={},{gates}", has(6, 500)));
    } else {
        flags.push(format!("--initial-corrupt-check={checks_at_start}"));
        flags.push(format!("--experimental-compact-hash-check-enabled={checks_compactions}"));
    }
    if !world.settings.is_for_program {
        flags.extend(optional(world, machine));
    }
    flags.extend(security(world, machine));
    flags
}

/// Returns whether a member pings an idle client after [`KEEPALIVE_S`], and waits as long for the answer.
pub(crate) fn has_keepalive(world: &World, machine: MachineId) -> bool {
    world.settings.has(machine, 2, 300)
}

/// Returns a member's limit on the streams of a connection, if it has one.
pub(crate) fn streams_max(world: &World, machine: MachineId) -> Option<u32> {
    (world.settings.has(machine, 12, 600) && !world.settings.has(machine, 9, 200)).then_some(16_384)
}

/// Returns whether a member has `--enable-pprof`.
pub(crate) fn has_profiles(world: &World, machine: MachineId) -> bool {
    !world.settings.is_for_program && optional(world, machine).iter().any(|flag| flag == "--enable-pprof")
}

/// Draws a member's optional flags. The members that serve a user's program have none of them.
fn optional(world: &World, machine: MachineId) -> Vec<String> {
    let has = |number, odds| world.settings.has(machine, number, odds);
    let mut flags = vec!["--cors=http://console.sim".into(), format!("--host-whitelist={}", host_name(machine))];
    let requires_encryption = world.lock().machines[machine].keys.as_ref().is_some_and(|keys| keys.is_required);
    let choices: [(bool, &[&str]); 10] = [
        // The node then has a thread of its own.
        (has(13, 500), &["cpus=4"]),
        (has(3, 300), &["warning-unary-request-duration=20ms"]),
        (has(7, 200), &["warning-apply-duration=0s"]),
        (has(8, 200), &["log-level=warn", "log-outputs=/detcd.log", "enable-log-rotation", ROTATION]),
        // Unusual values that etcd accepts. They mean the default, are clamped to a limit, or have no effect.
        (has(9, 200), &["max-concurrent-streams=0", "self-signed-cert-validity=0x1000", "pre-vote=false"]),
        (streams_max(world, machine).is_some(), &["max-concurrent-streams=16_384", "enable-pprof"]),
        // No collector listens, so the buffer of spans fills.
        (has(16, 150), &["enable-distributed-tracing", "distributed-tracing-sampling-rate=1000000"]),
        (has(10, 200), &["auto-compaction-mode=revision", "auto-compaction-retention=1h"]),
        (world.settings.has_console(machine), &["enable-console"]),
        (requires_encryption, &["encryption-required"]),
    ];
    flags.extend(choices.iter().filter(|it| it.0).flat_map(|it| it.1).map(|flag| format!("--{flag}")));
    if has_keepalive(world, machine) {
        flags.extend(["interval", "timeout"].map(|name| format!("--grpc-keepalive-{name}={KEEPALIVE_S}s")));
    }
    let has_limit = MemoryLimit::of(world, machine) == MemoryLimit::Flag;
    flags.extend(has_limit.then(|| format!("--memory-limit-bytes={}", world.settings.memory_limit_bytes)));
    flags
}

/// Returns the signing method of JWTs, and the names and contents of its key files.
pub(crate) fn jwt(world: &World) -> (&'static str, Vec<(&'static str, String)>) {
    let pair =
        |key: Key| vec![("priv-key", key.pem()), ("pub-key", pki::pem("PUBLIC KEY", &key.subject_public_key_info()))];
    match below(nth(world.settings.draw, 17), 8) {
        0..3 => ("HS256", vec![("priv-key", "a secret".into())]),
        3..6 => ("EdDSA", pair(Key::new(KeyKind::Ed25519, 101))),
        6 => ("RS256", pair(Key::new(KeyKind::Rsa, 101))),
        _ => ("ES512", vec![("priv-key", pki::p521_pem())]),
    }
}

/// Returns the flags for tokens and TLS.
fn security(world: &World, machine: MachineId) -> Vec<String> {
    let (settings, mut flags) = (&world.settings, Vec::new());
    if settings.has_jwt {
        let (method, files) = jwt(world);
        let files: String = files.iter().map(|(name, _)| format!(",{name}=/{name}")).collect();
        flags.push(format!("--auth-token=jwt,sign-method={method}{files},ttl={}s", token_ttl_s(world)));
    }
    if !settings.has_tls {
        return flags;
    }
    if settings.has(machine, 61, 300) {
        flags.extend(["cert-file=/own.crt", "key-file=/own.key"].map(|flag| format!("--peer-client-{flag}")));
    }
    // This is drawn for the whole cluster, whose members need a version in common.
    if settings.has(MachineId::at(0), 62, 150) {
        flags.push("--tls-min-version=TLS1.3".into());
    } else if settings.has(machine, 4, 300) {
        let suites = ["ECDSA", "RSA"].map(|key| format!("TLS_ECDHE_{key}_WITH_AES_128_GCM_SHA256")).join(",");
        flags.extend(["--tls-max-version=TLS1.2".into(), format!("--cipher-suites={suites}")]);
    }
    for (side, crl) in [("", "client-crl-file"), ("peer-", "peer-crl-file")] {
        flags.extend(["cert-file=/own.crt", "key-file=/own.key"].map(|flag| format!("--{side}{flag}")));
        if !side.is_empty() || settings.requires_client_certs {
            flags.extend(["trusted-ca-file=/ca.crt", "client-cert-auth"].map(|flag| format!("--{side}{flag}")));
            flags.push(format!("--{crl}=/ca.crl"));
        }
    }
    if settings.has_allowed_hosts() {
        flags.push(format!("--client-cert-allowed-hostname={}", allowed_hosts(world)));
        flags.extend(settings.has(machine, 63, 500).then(|| peer_names(world)));
    }
    flags
}

fn allowed_hosts(world: &World) -> String {
    world.plan.nodes.machines().map(host_name).chain([CLIENT_HOST.into()]).collect::<Vec<_>>().join(",")
}

/// Returns the flag that limits the names in the peers' certificates.
pub(crate) fn peer_names(world: &World) -> String {
    format!("--peer-cert-allowed-hostname={}", allowed_hosts(world))
}

/// Returns the arguments that give a member these `flags`: as they are, as environment variables, or in a file.
pub(crate) fn in_any_form(world: &World, machine: MachineId, flags: Vec<String>) -> Vec<String> {
    let pairs = flags.iter().map(|flag| flag[2..].split_once('=').unwrap_or((&flag[2..], "true")));
    match below(nth(world.settings.draw, 200 + machine.word()), 4) {
        0 => pairs.map(|(name, value)| format!("ETCD_{}={value}", name.to_uppercase().replace('-', "_"))).collect(),
        1 => {
            let text = yaml(pairs);
            // UTF-16 with a byte order mark, as Windows PowerShell saves files.
            let utf16 = || format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect();
            let file: Vec<u8> = if world.settings.has(machine, 11, 300) { utf16() } else { text.clone().into() };
            world.lock().machines[machine].volume.provision("etcd.yaml", &file);
            vec!["--config-file=/etcd.yaml".into()]
        }
        _ => flags,
    }
}

/// Returns etcd's configuration file for these flags and values. It has a section for each side's TLS files.
fn yaml<'a>(pairs: impl Iterator<Item = (&'a str, &'a str)>) -> String {
    let mut sections = ["", "client-transport-security:\n", "peer-transport-security:\n"].map(String::from);
    for (name, value) in pairs {
        let (section, name) = match name {
            "peer-cert-allowed-hostname" => (2, "allowed-hostname"),
            _ if let Some(name) = name.strip_prefix("peer-") => (2, name),
            "client-crl-file" => (1, "crl-file"),
            "client-cert-allowed-hostname" => (1, "allowed-hostname"),
            "cert-file" | "key-file" | "trusted-ca-file" | "client-cert-auth" => (1, name),
            _ => (0, name),
        };
        let value = match name {
            "allowed-hostname" | "cipher-suites" | "log-outputs" => format!("[{value}]"),
            _ if value.starts_with(['{', '?']) => format!("'{value}'"),
            _ => value.into(),
        };
        sections[section] += &format!("{}{name}: {value}\n", if section > 0 { "  " } else { "" });
    }
    sections.concat()
}

/// Returns the knob `request_bytes_max`, if the scenario sets it.
pub(crate) fn planned_request_limit(world: &World) -> Option<u64> {
    world.plan.knobs().get("request_bytes_max").map(|span| span.min)
}

/// Returns the ID of an initial member.
pub(crate) fn founder_id(world: &World, machine: MachineId) -> u64 {
    detcd::ids::member_id([peer_url(world, machine).as_str()], ORIGINAL).0
}
