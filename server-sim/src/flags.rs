//! The command lines of the members.

use std::time::Duration;

use detcd_sim::machine::MachineId;
use detcd_sim::weather::{below, nth, permille};

use crate::host::tcp::{CLIENT_PORT, METRICS_PORT, PEER_PORT};
use crate::world::{World, host_name};

/// The name of the first cluster of a run: its token, and the name of its directories.
pub(crate) const ORIGINAL: &str = "original";

pub(crate) fn peer_url(world: &World, machine: MachineId) -> String {
    format!("{}://{}:{PEER_PORT}", world.settings.scheme(), host_name(machine))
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
    let is_founder = cluster == ORIGINAL && machine.place() < world.plan.founders;
    let listed: Vec<String> = members.iter().map(|member| format!("{member}={}", peer_url(world, *member))).collect();
    flags.push(match is_founder && world.settings.has_discovery {
        true => "--discovery-srv=sim".into(),
        false => format!("--initial-cluster={}", listed.join(",")),
    });
    flags
}

/// Returns the remaining flags of a server.
pub(crate) fn server(world: &World, machine: MachineId) -> Vec<String> {
    let (node, scheme) = (&world.plan.nodes[machine], world.settings.scheme());
    let has = |number: u64, odds| {
        !world.settings.is_for_program && permille(nth(world.settings.draw, 1_000 * number + machine.word()), odds)
    };
    let real_address = world.settings.real_addresses.get(machine.place()).map(ToString::to_string);
    let client_address = real_address.unwrap_or_else(|| format!("{}:{CLIENT_PORT}", host_name(machine)));
    let ms = |duration: Duration| duration.as_millis();
    let mut flags = vec![
        format!("--listen-peer-urls={scheme}://0.0.0.0:{PEER_PORT}"),
        format!("--listen-client-urls={scheme}://0.0.0.0:{CLIENT_PORT}"),
        format!("--listen-metrics-urls=http://0.0.0.0:{METRICS_PORT}"),
        format!("--advertise-client-urls={scheme}://{client_address}"),
        format!("--heartbeat-interval={}", ms(node.heartbeat_interval)),
        format!("--election-timeout={}", ms(node.election_timeout)),
        format!("--snapshot-count={}", node.checkpoint_entries),
        format!("--snapshot-catchup-entries={}", node.catchup_entries),
        format!("--quota-backend-bytes={}", node.quota_bytes),
        format!("--compaction-batch-limit={}", node.sweep_records),
        format!("--compaction-sleep-interval={}ms", ms(node.sweep_interval)),
        format!("--watch-progress-notify-interval={}ms", ms(node.watch_progress_interval)),
        format!("--initial-corrupt-check={}", node.compares_itself),
        format!("--corrupt-check-time={}ms", ms(node.history_check_interval.unwrap_or_default())),
        format!("--auto-promote-learner={}", node.seeks_promotion),
        format!("--auth-token-ttl={}", token_ttl_s(world)),
        format!("--metrics={}", if has(1, 300) { "extensive" } else { "basic" }),
        "--bcrypt-cost=4".into(),
    ];
    if !world.settings.is_for_program {
        flags.extend(["--cors=http://console.sim".into(), format!("--host-whitelist={}", host_name(machine))]);
    }
    flags.extend(world.settings.request_bytes_max.map(|bytes| format!("--max-request-bytes={bytes}")));
    if let Some(interval) = node.compaction_check_interval {
        flags.extend(["--compact-hash-check-enabled".into(), format!("--compact-hash-check-time={}ms", ms(interval))]);
    }
    if has(2, 300) {
        flags.extend(["--grpc-keepalive-interval=5s", "--grpc-keepalive-timeout=5s"].map(String::from));
    }
    flags.extend(has(40, 300).then(|| "--enable-console".into()));
    flags.extend(has(3, 300).then(|| "--warning-unary-request-duration=20ms".into()));
    if world.settings.has_jwt {
        let method = if permille(nth(world.settings.draw, 2), 500) { "EdDSA" } else { "HS256" };
        flags.push(format!("--auth-token=jwt,sign-method={method},priv-key=/jwt.key,ttl={}s", token_ttl_s(world)));
    }
    if world.settings.has_tls && has(4, 300) {
        let suites = "--cipher-suites=TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256";
        flags.extend(["--tls-max-version=TLS1.2", suites].map(String::from));
    }
    for side in ["", "peer-"].into_iter().filter(|_| world.settings.has_tls) {
        let crl = if side.is_empty() { "client-crl-file" } else { "peer-crl-file" };
        let files = ["cert-file=/own.crt", "key-file=/own.key", "trusted-ca-file=/ca.crt", "client-cert-auth"];
        flags.extend(files.map(|flag| format!("--{side}{flag}")).into_iter().chain([format!("--{crl}=/ca.crl")]));
    }
    flags
}

/// Returns the arguments that give a member these `flags`: as they are, as environment variables, or in a file.
pub(crate) fn in_any_form(world: &World, machine: MachineId, flags: Vec<String>) -> Vec<String> {
    let pairs = flags.iter().map(|flag| flag[2..].split_once('=').unwrap_or((&flag[2..], "true")));
    match below(nth(world.settings.draw, 200 + machine.word()), 4) {
        0 => pairs.map(|(name, value)| format!("ETCD_{}={value}", name.to_uppercase().replace('-', "_"))).collect(),
        1 => {
            world.lock().machines[machine].volume.provision("etcd.yaml", yaml(pairs).as_bytes());
            vec!["--config-file=/etcd.yaml".into()]
        }
        _ => flags,
    }
}

/// Returns etcd's configuration file for these flags and values. It has a section for each side's TLS files.
fn yaml<'a>(pairs: impl Iterator<Item = (&'a str, &'a str)>) -> String {
    let mut sections = ["", "client-transport-security:\n", "peer-transport-security:\n"].map(String::from);
    for (name, value) in pairs {
        match name.strip_prefix("peer-") {
            Some(name) => sections[2] += &format!("  {name}: {value}\n"),
            None if name.ends_with("-file") => sections[1] += &format!("  {}: {value}\n", name.replace("client-", "")),
            None => sections[0] += &format!("{name}: {value}\n"),
        }
    }
    sections.concat()
}
