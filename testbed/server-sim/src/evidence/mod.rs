//! The evidence that drills and checkers object when a rule is broken, for `scenarios/evidence/server.tsv`.
//!
//! Each [`Case`] runs one of them on members without faults: once with one observation falsified, and once without.

mod flags;
mod http;
mod limits;
mod observations;
mod services;

use std::collections::BTreeSet;
use std::sync::Arc;

use detcd_sim::machine::MachineId;
use detcd_sim::prng::{below, nth};
use detcd_sim::{RunOptions, Scenario, Verdict};
use tokio::runtime::Builder;

use crate::clients::{self, Clients};
use crate::cluster::Cluster;
use crate::event::Event;
use crate::falsify::Falsification;
use crate::host::executor::spawn;
use crate::host::world::{SECOND, World, sleep};
use crate::run::{Simulation, drive, paused_runtime};
use crate::settings::{KeyKind, Settings};
use crate::{drills, ending, procedures};

/// Most seeds that do not suit a case are rejected before their members start.
const SEEDS_MAX: u64 = 200;

const SCENARIO: &str = "name = 'evidence'\nwhy = ''\nphases = { warmup_ms = 0, faults_ms = 1 }\nexpect.ops = 0
    workload = { clients = 1, ops_per_second = 4 }\nknobs.wal_segment_bytes = 1048576
    server.interrupted_starts_permille = 0\n";

/// One direction of a rule, and the falsification to which its checker must object.
#[doc(hidden)]
pub struct Case {
    /// The section and name of the rule.
    pub rule: &'static str,
    /// `requires` or `forbids`.
    pub direction: &'static str,
    /// The name of the drill or checker.
    pub checker: &'static str,
    /// What is falsified, as a sentence.
    pub description: &'static str,
    falsification: Option<Falsification>,
    /// A part of the violation's text. It shows that the intended observation was falsified, and is what was judged.
    objection: &'static str,
    setup: Setup,
    /// Whether a seed has drawn the flags that the case needs for the drilled member.
    suits: fn(&World, MachineId) -> bool,
}

#[derive(Clone, Debug, Default)]
struct Setup {
    /// Further lines of the scenario.
    lines: &'static str,
    has_peers: bool,
    has_tls: bool,
    is_thorough: bool,
    /// The number, bound and value of each random choice that is fixed.
    picks: Vec<(u64, u64, u64)>,
}

/// Returns all cases.
#[doc(hidden)]
pub fn cases() -> Vec<Case> {
    [services::cases(), limits::cases(), http::cases(), flags::cases()].into_iter().flatten().collect()
}

/// Runs only the drill with this name, without a falsification.
#[doc(hidden)]
pub fn run_drill(name: &'static str, seed: u64) -> Verdict {
    requires("", name, "").run(seed)
}

fn requires(rule: &'static str, checker: &'static str, description: &'static str) -> Case {
    let setup = Setup::default();
    Case {
        rule,
        direction: "requires",
        checker,
        description,
        falsification: None,
        objection: "",
        setup,
        suits: |_, _| true,
    }
}

fn forbids(rule: &'static str, checker: &'static str, description: &'static str) -> Case {
    Case { direction: "forbids", ..requires(rule, checker, description) }
}

impl Case {
    fn by(self, falsification: Falsification, objection: &'static str) -> Case {
        Case { falsification: Some(falsification), objection, ..self }
    }

    fn when(self, suits: fn(&World, MachineId) -> bool) -> Case {
        Case { suits, ..self }
    }

    fn with(mut self, lines: &'static str) -> Case {
        self.setup.lines = lines;
        self
    }

    fn with_users(self) -> Case {
        self.with("users.edits_per_minute = 0")
    }

    fn with_peers(mut self) -> Case {
        self.setup.has_peers = true;
        self
    }

    fn with_tls(mut self) -> Case {
        self.setup.has_tls = true;
        self
    }

    /// Makes the drill do its costly parts.
    fn thorough(mut self) -> Case {
        self.setup.is_thorough = true;
        self.picking(drills::THOROUGH_CHOICE, 8, 0)
    }

    /// Fixes the drill's random choice number `n`, which is in `0..bound`.
    fn picking(mut self, n: u64, bound: u64, value: u64) -> Case {
        self.setup.picks.push((n, bound, value));
        self
    }

    /// Checks that the checker objects on the first seed that has the observation, and only if it is falsified.
    /// `passed` collects the runs without a falsification, which several cases may share.
    ///
    /// # Errors
    /// Says what happened instead.
    pub fn verify(&self, passed: &mut BTreeSet<String>) -> Result<(), String> {
        let falsification = self.falsification.as_ref().ok_or("nothing is falsified")?;
        for seed in 0..SEEDS_MAX {
            let violation = match falsification.apply_to(|| self.run(seed)) {
                (Verdict::Ok, false) => continue,
                (Verdict::Ok, true) => return Err(format!("seed {seed}: no objection")),
                (Verdict::Broken(violation), _) => violation,
            };
            let is_own = violation.checker == self.checker
                || violation.detail.starts_with(&format!("drill: {} at ", self.checker));
            if !is_own || !violation.detail.contains(self.objection) {
                return Err(format!("seed {seed}: `{}` is not the objection: {violation:?}", self.objection));
            }
            let run = format!("{} {:?} {seed}", self.checker, self.setup);
            if !passed.contains(&run)
                && let Verdict::Broken(violation) = self.run(seed)
            {
                return Err(format!("seed {seed}: without the falsification, {violation:?}"));
            }
            passed.insert(run);
            return Ok(());
        }
        Err("no seed has the observation".into())
    }

    fn run(&self, seed: u64) -> Verdict {
        let nodes = if self.setup.has_peers { 3 } else { 1 };
        let text = format!("{SCENARIO}nodes = {nodes}\n{}", self.setup.lines);
        let scenario = Scenario::parse("evidence.toml", &text).expect("a valid scenario");
        let settings = Settings {
            has_tls: self.setup.has_tls,
            is_long: self.setup.is_thorough,
            ca_key: KeyKind::Ed25519,
            leaf_key: KeyKind::Ed25519,
            has_jwt: false,
            has_discovery: false,
            has_dead_addresses: false,
            has_firewall: false,
            short_io_permille: 0,
            socket_buffer_bytes: 256 << 10,
            memory_budget_bytes: 3 << 20,
            range_streams_max: 4,
            response_piece_bytes: 2 << 10,
            admission_window: 8,
            ..Settings::draw(&scenario, seed)
        };
        let runtime = paused_runtime(&mut Builder::new_current_thread());
        let _context = runtime.enter();
        let mut simulation = Simulation::new(&scenario, seed, settings, &RunOptions::default(), None);
        if !(self.suits)(&simulation.world, MachineId::at(0)) {
            return Verdict::Ok;
        }
        let has_picks = |draw: &u64| self.setup.picks.iter().all(|&(n, bound, it)| below(nth(*draw, n), bound) == it);
        let draw = (0..).map(|n| nth(simulation.world.settings.draw, n)).find(has_picks).expect("draws never end");
        spawn(script(Arc::clone(&simulation.world), self.checker, draw));
        drive(&runtime, |context| simulation.poll(context));
        simulation.checkers.report(&scenario, seed, &simulation.world).verdict
    }
}

/// Starts the members, and does only what `checker` judges.
async fn script(world: Arc<World>, checker: &'static str, draw: u64) {
    if let Some(spec) = world.settings.spec.operator.clone() {
        Box::pin(procedures::run(&world, spec)).await;
        return world.finish();
    }
    let clients = Clients::new(&Cluster::start(&world));
    ending::converge(&clients).await;
    if world.plan.users.is_some() {
        clients::users::enable_auth(clients.clone()).await;
    }
    world.emit(Event::HistoryEnded);
    // The members agree on their cluster version meanwhile.
    sleep(SECOND).await;
    match checker {
        "flags" => {}
        "locks" => _ = clients::locks::abandon(&clients, draw).await,
        "protocol" => clients::invalid::run_all(&clients, MachineId::at(0)).await,
        drill => drills::run_named(&clients, drill, MachineId::at(0), draw).await,
    }
    world.finish();
}
