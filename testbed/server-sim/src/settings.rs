//! The parameters of the server level, which the seed draws before the run.

use std::net::SocketAddr;
use std::str::FromStr;

use detcd_sim::Scenario;
use detcd_sim::machine::MachineId;
use detcd_sim::prng::{Choice, Prng, below, nth, permille};
use detcd_sim::scenario::{FaultKind, Load, ServerSpec, Span};

#[derive(Clone, Debug)]
pub(crate) struct Settings {
    pub spec: ServerSpec,
    /// Whether the cluster serves a user's program. Its members then have ordinary flags and limits.
    pub is_for_program: bool,
    /// The real address of each member under `serve`, which it advertises to clients.
    pub real_addresses: Vec<SocketAddr>,
    pub request_bytes_max: Option<u32>,
    /// The users of a program's cluster, root first. Without any, authentication is off.
    pub users: Vec<User>,
    pub has_tls: bool,
    /// Whether clients need a certificate if there is TLS.
    pub requires_client_certs: bool,
    pub has_intermediate_ca: bool,
    /// The key type of the root CA. `leaf_key` is that of the members and clients.
    pub ca_key: KeyKind,
    pub leaf_key: KeyKind,
    pub has_jwt: bool,
    pub has_discovery: bool,
    pub has_dead_addresses: bool,
    pub has_firewall: bool,
    pub has_disaster: bool,
    /// Whether all machines have the same volumes, because steps may copy disks between them.
    pub has_equal_volumes: bool,
    /// Whether the faults may last 10 s or more. A shorter run has no drill that would cost more than all the rest.
    pub is_long: bool,
    pub short_io_permille: u64,
    pub socket_buffer_bytes: usize,
    pub memory_budget_bytes: usize,
    pub range_chunk_bytes: usize,
    pub range_streams_max: usize,
    /// The size of the pieces of a long response: a power of two, small enough that ordinary responses are split.
    pub response_piece_bytes: usize,
    /// The smallest window of the fair queues: a power of two, mostly small enough that clients take turns.
    pub admission_window: u64,
    /// The load of a run with `[server.overload]`.
    pub load: Option<Load>,
    /// The factor on the CPU time of the members' work; 0 if work takes no time.
    pub cpu_slowdown: u64,
    pub memory_limit_bytes: u64,
    /// The source of all remaining choices that must not change when a run is shrunk.
    pub draw: u64,
}

impl Settings {
    pub fn draw(scenario: &Scenario, seed: u64) -> Settings {
        let prng = Prng::new(scenario.only.as_ref().map_or(seed, |only| only.seed));
        let is_for_program = scenario.program.is_some();
        let draw = prng.choose(Choice::Server, []);
        let mut spec = scenario.server.clone().unwrap_or_default();
        if is_for_program {
            spec.short_io_permille = Span::fixed(0);
            spec.socket_buffer_bytes = Span::fixed(1 << 20);
            spec.interrupted_starts_permille = 0;
        }
        if spec.tls_permille > 0 && scenario.asks_for(FaultKind::CertificateExpiry) {
            spec.tls_permille = 1_000;
        }
        let has = |number, odds: u32| !is_for_program && permille(nth(draw, number), odds.into());
        let pick = |number, span: Span| span.pick(nth(draw, number));
        let settings = Settings {
            is_for_program,
            real_addresses: Vec::new(),
            request_bytes_max: None,
            users: Vec::new(),
            has_tls: has(0, spec.tls_permille),
            requires_client_certs: true,
            has_intermediate_ca: has(12, 400),
            ca_key: if has(13, 300) { KeyKind::draw(nth(draw, 14)) } else { KeyKind::Ed25519 },
            // Only these key types have signatures of a fixed length, which determinism requires.
            leaf_key: if has(15, 100) { KeyKind::Rsa } else { KeyKind::Ed25519 },
            has_jwt: has(1, spec.jwt_permille),
            has_discovery: has(2, spec.discovery_permille) && spec.operator.is_none(),
            has_dead_addresses: has(3, spec.dead_address_permille),
            has_firewall: has(4, spec.firewall_permille) && spec.operator.is_none(),
            has_disaster: has(5, spec.disaster_permille),
            has_equal_volumes: scenario.has_operator_steps(),
            is_long: scenario.phases.faults_ms.max >= 10_000,
            short_io_permille: pick(6, spec.short_io_permille),
            socket_buffer_bytes: pick(7, spec.socket_buffer_bytes) as usize,
            memory_budget_bytes: pick(8, spec.memory_budget_bytes).max(scenario.memory_budget_bytes_min()) as usize,
            range_chunk_bytes: pick(10, spec.range_chunk_bytes) as usize,
            range_streams_max: pick(11, spec.range_streams_max) as usize,
            response_piece_bytes: 1 << pick(20, Span::new(4, 13)),
            admission_window: 1 << pick(21, Span::new(3, 10)),
            load: spec.overload.as_ref().map(|it| it.loads[below(nth(draw, 22), it.loads.len() as u64) as usize]),
            cpu_slowdown: spec.overload.as_ref().map_or(0, |it| pick(23, it.cpu_slowdown)),
            memory_limit_bytes: LIMIT_BYTES,
            draw: nth(draw, 9),
            spec,
        };
        if settings.load.is_some() { scale_down(settings) } else { settings }
    }

    pub fn has_wal_dir(&self, machine: MachineId) -> bool {
        let number = if self.has_equal_volumes { 0 } else { machine.word() };
        permille(nth(self.draw, 100 + number), self.spec.wal_dir_permille.into())
    }

    /// Draws whether a member has the optional setting `number`, with these odds out of 1,000. The members that serve a
    /// user's program have none.
    pub fn has(&self, machine: MachineId, number: u64, odds: u64) -> bool {
        !self.is_for_program && permille(nth(self.draw, 1_000 * number + machine.word()), odds)
    }

    pub fn has_console(&self, machine: MachineId) -> bool {
        self.has(machine, 40, 500)
    }

    /// Returns whether the members accept only certificates for the hosts of the run.
    pub fn has_allowed_hosts(&self) -> bool {
        !self.is_for_program && permille(nth(self.draw, 16), 300)
    }

    pub fn scheme(&self) -> &'static str {
        if self.has_tls { "https" } else { "http" }
    }
}

pub(crate) const LIMIT_BYTES: u64 = 100 << 30;
/// The memory for waiting requests. A drill could not fill the share that a member takes of [`LIMIT_BYTES`].
pub(crate) const WAITING_BYTES_MAX: usize = 128 << 20;

const OVERLOAD_LIMIT_BYTES: u64 = 2 << 20;

/// The quota of [`Load::FullQuota`].
pub(crate) const SMALL_QUOTA_BYTES: i64 = 20_000;

/// Shrinks the server's limits to the size of the loads.
pub(crate) fn scale_down(settings: Settings) -> Settings {
    // Each waiting call holds as much as in a real member.
    let has_many_calls = matches!(settings.load, Some(Load::QueueWorkers | Load::PutFlood));
    let memory_budget_bytes = if has_many_calls { 8 << 20 } else { 1 << 20 };
    Settings {
        memory_limit_bytes: OVERLOAD_LIMIT_BYTES,
        memory_budget_bytes,
        response_piece_bytes: 1 << 10,
        admission_window: 28,
        has_firewall: false,
        has_discovery: false,
        ..settings
    }
}

#[derive(Clone, Debug)]
pub(crate) struct User {
    pub name: String,
    pub password: String,
    /// The prefix of the keys that the user may read and write.
    pub prefix: String,
}

impl FromStr for User {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<User, Self::Err> {
        let mut parts = text.splitn(3, ':').map(String::from);
        let [name, password, prefix] = [(); 3].map(|()| parts.next().unwrap_or_default());
        match name.as_str() {
            _ if name.is_empty() || password.is_empty() => Err("expected NAME:PASSWORD or NAME:PASSWORD:PREFIX"),
            "root" if !prefix.is_empty() => Err("root has access to all keys, so it takes no prefix"),
            _ => Ok(User { name, password, prefix }),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeyKind {
    Ed25519,
    Rsa,
    P256,
    P384,
}

impl KeyKind {
    pub fn draw(draw: u64) -> KeyKind {
        [KeyKind::Ed25519, KeyKind::Rsa, KeyKind::P256, KeyKind::P384][below(draw, 4) as usize]
    }
}

/// The name of the first cluster of a run: its token, and the name of its directories.
pub(crate) const ORIGINAL: &str = "original";
/// The name of a cluster that is restored with another token.
pub(crate) const RESTORED: &str = "restored";
