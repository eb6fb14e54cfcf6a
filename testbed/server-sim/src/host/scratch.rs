//! A world inside that of a run, in which a drill starts members with flags of its own.
//!
//! It has its own machines, network, DNS zone and clock, and no faults. Its members' steps reach no checker of the run,
//! and the bytes that they exchange are not in the digest, so they may use algorithms that draw real entropy.

use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use detcd_core::NodeConfig;
use detcd_sim::history::Nanos;
use detcd_sim::plan::Plan;
use detcd_sim::prng::Prng;
use detcd_sim::{RunOptions, Scenario};
use tokio::sync::oneshot;

use super::world::World;
use crate::event::Event;
use crate::settings::{KeyKind, Settings};

const SCENARIO: &str = "name = 'scratch'\nwhy = ''\nphases.faults_ms = 1\n\
    [server]\nshort_io_permille = 0\nsocket_buffer_bytes = 1048576\nmemory_budget_bytes = 8388608\n";

/// What only a scratch world has.
pub(crate) struct Scratch {
    pub outer: Arc<World>,
    probes: Mutex<Probes>,
}

/// What a drill observes of its members, and imposes on them.
#[derive(Default)]
pub(crate) struct Probes {
    /// The log lines of all members, each with its level and fields.
    pub log: Vec<String>,
    /// The number of connections that members have dialled, and the local address of each that was bound to one.
    pub dials: usize,
    pub binds: Vec<IpAddr>,
    /// How long the next step that applies entries takes, by its member's clock.
    pub next_apply_ns: Nanos,
    /// Is notified of the next log line with this text.
    pub awaited_line: Option<(&'static str, oneshot::Sender<()>)>,
}

impl Scratch {
    /// Creates a scratch world inside `outer`.
    pub fn world(outer: &Arc<World>, seed: u64, machines: usize, has_tls: bool) -> Arc<World> {
        let scenario =
            Scenario::parse("scratch.toml", &format!("nodes = {machines}\n{SCENARIO}")).expect("a valid scenario");
        let settings = Settings {
            has_tls,
            has_intermediate_ca: false,
            ca_key: KeyKind::Ed25519,
            leaf_key: KeyKind::Ed25519,
            has_jwt: false,
            has_dead_addresses: false,
            has_firewall: false,
            ..Settings::draw(&scenario, seed)
        };
        let scratch = Scratch { outer: Arc::clone(outer), probes: Mutex::default() };
        let plan = Plan::draw(&scenario, seed, &RunOptions::default());
        World::with_scratch(plan, settings, Prng::new(seed), Some(scratch))
    }

    pub fn lock(&self) -> MutexGuard<'_, Probes> {
        self.probes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Passes violations on to the run, and what its trace should show.
    pub fn pass_on(&self, event: Event) {
        self.outer.emit(match event {
            Event::Logged(machine, line) => {
                let mut probes = self.lock();
                if let Some((_, found)) = probes.awaited_line.take_if(|(text, _)| line.contains(*text)) {
                    let _ = found.send(());
                }
                probes.log.push(line.clone());
                Event::Logged(machine, format!("(scratch) {line}"))
            }
            Event::Started(machine, flags) => Event::Noted(format!("scratch {machine} starts: {}", flags.join(" "))),
            Event::Ended(machine, cause) => Event::Noted(format!("scratch {machine} ends: {cause}")),
            Event::Violation(kind, checker, detail) => {
                Event::Violation(kind, checker, detcd_sim::finding!("scratch: ").then(detail))
            }
            _ => return,
        });
    }
}

/// Keeps the settings that flags give a member, and shrinks its files and waits. `version` is that of its release.
pub(crate) fn tune(config: &mut NodeConfig, version: u64) {
    (config.wal_segment_bytes, config.wal_mark_interval_bytes) = (64 << 10, 1 << 10);
    config.value_file_bytes = 16 << 10;
    (config.healthy_after, config.version) = (Duration::from_millis(100), version);
}
