//! What a plan knows of the steps before they run: the machines, faults, knobs and load that they may use.

use detcd_core::NodeConfig;
use detcd_core::api::Request;

use crate::faults::{Episode, FIRST_STEP_FAULT};
use crate::history::{MS, Nanos};
use crate::machine::MachineId;
use crate::prng::{Domain, Prng, below, nth};
use crate::scenario::steps::Command;
use crate::scenario::{Count, Scenario, Step};
use crate::workload::PlannedOp;

/// The steps of a run. All is empty if it has none.
#[derive(Clone, Debug, Default)]
pub struct Script {
    /// The steps.
    pub steps: Vec<Step>,
    /// Whether an operator takes them.
    pub has_operator: bool,
    /// The end of the warm-up, from which `at` counts.
    pub begins_at: Nanos,
    /// Whether the fault phase ends with the last step.
    pub ends_phase: bool,
    /// The faults of the steps, as if they started at time 0.
    pub faults: Vec<Episode>,
    /// The IDs of those that may strike several members.
    pub group_faults: Vec<u64>,
    /// The machines that `member add` names. Each waits for its `start`.
    pub added: Vec<MachineId>,
    /// For each `start`, the configuration that it would give the first member.
    pub configs: Vec<NodeConfig>,
    /// An upper bound on the number of keys that the steps create.
    pub keys: u64,
    /// The size of their largest value.
    pub value_bytes: u64,
    /// Whether a step raises an alarm.
    pub raises_alarms: bool,
    /// The rate of the workload, and then those that steps set.
    pub rates: Vec<u64>,
}

impl Script {
    pub(super) fn draw(prng: Prng, scenario: &Scenario, begins_at: Nanos, first: &NodeConfig, rate: u64) -> Script {
        let ends_phase = scenario.phases.ends_with_steps == Some(true);
        let steps = scenario.steps.clone();
        let begins_at = begins_at.saturating_sub(scenario.only.as_ref().map_or(0, |only| only.from_ms * MS));
        let mut script = Script { steps, begins_at, ends_phase, rates: vec![rate], ..Script::default() };
        script.has_operator = scenario.operator().is_some();
        for (index, (_, command)) in scenario.commands().enumerate() {
            let puts = command.put_sizes().len() as u64;
            match command {
                Command::Fault { spec, .. } => {
                    // The draw stays the same if the shrinker removes other kinds of steps.
                    let ordinal = script.faults.iter().filter(|other| other.kind == spec.kind).count() as u64;
                    let draw = prng.draw(Domain::Fault, &[FIRST_STEP_FAULT, spec.kind as u64, ordinal]);
                    script.faults.push(Episode::on_demand(&spec, Script::fault_id(index), 0, draw));
                    script.group_faults.extend((spec.place.count != Count::One).then_some(Script::fault_id(index)));
                }
                Command::Start(_, knobs, _) => {
                    let mut config = first.clone();
                    knobs.apply(prng, 1, &mut config);
                    script.configs.push(config);
                }
                Command::Add { machine, .. } => script.added.push(machine),
                Command::Rate(rate) => script.rates.push(rate),
                Command::About(_, Request::Alarm(_)) => script.raises_alarms = true,
                Command::Fill { keys, value_bytes, .. } => script.add_keys(keys, value_bytes),
                Command::Send(Request::Put(put)) => script.add_keys(1, put.value.len() as u64),
                Command::Send(Request::Txn(txn)) => script.add_keys(puts, prost::Message::encoded_len(&txn) as u64),
                _ => {}
            }
        }
        script
    }

    fn add_keys(&mut self, keys: u64, value_bytes: u64) {
        self.keys += keys;
        self.value_bytes = self.value_bytes.max(value_bytes);
    }

    /// Returns the ID of the fault that the step at `index` injects.
    pub fn fault_id(index: usize) -> u64 {
        FIRST_STEP_FAULT + index as u64
    }

    /// Identifies a fault in a trace.
    pub(crate) fn name(&self, fault: &Episode) -> String {
        if self.owns(fault) {
            format!("step {}", fault.id - FIRST_STEP_FAULT + 1)
        } else {
            format!("number {}", fault.id)
        }
    }

    /// Returns the scenario's word for a fault: the verb of its step, or else its kind.
    pub fn verb(&self, fault: &Episode) -> &str {
        let step = self.owns(fault).then(|| &self.steps[(fault.id - FIRST_STEP_FAULT) as usize]);
        step.and_then(|step| step.action.as_deref()?.split(' ').next()).unwrap_or(fault.kind.name())
    }

    /// Returns whether a step injects `fault`.
    pub(crate) fn owns(&self, fault: &Episode) -> bool {
        (FIRST_STEP_FAULT..Script::fault_id(self.steps.len())).contains(&fault.id)
    }

    /// Returns the rate at which the operations of the plan are drawn.
    pub(super) fn rate_max(&self) -> u64 {
        self.rates.iter().copied().max().unwrap_or(0)
    }

    /// Returns the throttle at the start of a run.
    pub fn throttle(&self) -> Throttle {
        let rates = self.rates.iter().take(1).map(|rate| (0, *rate)).collect();
        Throttle { rate_max: self.rate_max(), rates, ended_at: None }
    }
}

/// Thins the planned operations to the rates that the steps have set so far.
#[derive(Clone, Debug, Default)]
pub struct Throttle {
    rate_max: u64,
    /// Each rate, after the time from which it holds.
    rates: Vec<(Nanos, u64)>,
    /// When the last step has ended the fault phase.
    pub ended_at: Option<Nanos>,
}

impl Throttle {
    /// Sets the rate of the operations that are due after `now`.
    pub fn set_rate(&mut self, now: Nanos, rate: u64) {
        self.rates.push((now + 1, rate));
    }

    /// Returns whether an operation takes place. The answer is final once it is due.
    pub fn admits(&self, op: &PlannedOp) -> bool {
        let rate = self.rates.iter().rfind(|(since, _)| *since <= op.at).map(|(_, rate)| *rate);
        let is_thinned = op.number_in_mix().zip(rate).is_some_and(|(n, rate)| below(nth(n, 0), self.rate_max) >= rate);
        !is_thinned && self.ended_at.is_none_or(|end| op.at <= end)
    }
}
