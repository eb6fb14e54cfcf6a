//! What the steps of a scenario did to a program, apart from their faults.

use detcd_core::api::Status;
use detcd_sim::history::{Nanos, Outcome};
use detcd_sim::machine::MachineId;
use detcd_sim::steps::{Disruption, Progress};

use super::symptoms::is_outage;
use super::{Coverage, Encounters};
use crate::check::names;
use crate::check::served::Call;
use crate::host::world::{SECOND, StepsSoFar, World};

/// How long after a step of maintenance the members may still refuse calls, because of an election.
const AFTERMATH: Nanos = 3 * SECOND;

#[derive(Debug, Default)]
pub(crate) struct Steps {
    /// For each disruption that the program has met, the time and the description of its first effect.
    pub met: Vec<(Nanos, String)>,
    /// Why the run is inconclusive, if a step has not ended.
    pub unfinished: Option<String>,
    /// A member that has been removed, by a step or by the program.
    pub removed: Option<MachineId>,
}

/// Returns the index of the step to which a disruption at `machine` at the time `at` is due.
fn step_behind(so_far: &StepsSoFar, disruption: Disruption, machine: MachineId, at: Nanos) -> Option<usize> {
    let removal = so_far.removals.get(&machine).filter(|index| so_far.begun[**index].began_at <= at);
    let is_in_time = |step: &Progress| match (step.ended_at, disruption) {
        (Some(end), Disruption::Maintenance) => (step.began_at..=end + AFTERMATH).contains(&at),
        // An alarm or a compaction stays.
        _ => step.began_at <= at,
    };
    let steps = so_far.begun.iter().enumerate();
    let alike = steps.filter(|(_, step)| step.disruption == Some(disruption) && is_in_time(step));
    let latest = alike.max_by_key(|(_, step)| step.ended_at.is_none_or(|end| at <= end)).map(|(index, _)| index);
    if disruption == Disruption::Maintenance { removal.copied().or(latest) } else { latest }
}

impl Encounters {
    /// Returns how far the steps have come and what the program has met of them, and adds the rest to `coverage`.
    pub fn steps(&self, world: &World, coverage: &mut Coverage) -> Steps {
        let members = world.members();
        let mut so_far = world.amendments().steps.clone();
        so_far.removals.retain(|machine, _| !members.contains(machine));
        let removed = self.causes.machines().find(|machine| !members.contains(machine));
        let mut steps = Steps { removed, ..Steps::default() };
        for (index, step) in world.plan.script.steps.iter().enumerate() {
            let name = format!("`{:.60}` in line {}", step.text(), step.line.unwrap_or(1));
            let progress = so_far.begun.get(index);
            let has_ended = progress.is_some_and(|it| it.ended_at.is_some());
            coverage.note("the program did not outlast the step {}", name.clone(), has_ended);
            if !has_ended && steps.unfinished.is_none() {
                steps.unfinished =
                    Some(format!("the program ended or called `heal` before the end of the step {name}"));
            }
            if let Some(disruption) = progress.and_then(|it| it.disruption) {
                let effect = self.first_effect(disruption, index, &so_far);
                coverage.note("no call or watch met the step {}", name.clone(), effect.is_some());
                steps.met.extend(effect.map(|(at, text)| (at, format!("{text}, after the step {name}"))));
            }
        }
        steps
    }

    /// Returns the first call, watch or connection of the program that shows the disruption of the step `index`.
    fn first_effect(&self, disruption: Disruption, index: usize, so_far: &StepsSoFar) -> Option<(Nanos, String)> {
        let is_due = |machine, at| step_behind(so_far, disruption, machine, at) == Some(index);
        let effect_on_call = |call: &Call| {
            let (at, outcome) = call.end.as_ref()?;
            let what = match (disruption, outcome) {
                (Disruption::Alarm, Outcome::Failed(status @ (Status::NoSpace | Status::Corrupt)))
                | (Disruption::Compaction, Outcome::Failed(status @ Status::Compacted)) => failed_with(*status),
                (Disruption::Maintenance, _) if self.symptom_of_call(call).is_none() => {
                    failed_with(call.status.filter(|status| is_outage(*status))?)
                }
                _ => return None,
            };
            is_due(call.route.machine, *at).then(|| (call.at, format!("{} {what}", names::call(call, &self.served))))
        };
        let on_watches = self.served.watches.values().filter_map(|watch| {
            let (at, compacted) = watch.broken?;
            let what = match (disruption, compacted) {
                (Disruption::Compaction, Some(_)) if self.cause_of_compaction(watch).is_none() => "was compacted",
                (Disruption::Maintenance, None) if watch.is_refused && self.causes_of_cut(watch).is_empty() => {
                    "was cut"
                }
                _ => return None,
            };
            let effect = || (at, format!("{} {what} at {}", names::watch(watch), self.time(at)));
            is_due(watch.route.machine, at).then(effect)
        });
        let on_connection = self.noticed_mishaps().find_map(|(at, mishap)| {
            let is_removed = so_far.removals.get(&mishap.machine) == Some(&index);
            let is_met = is_removed && is_due(mishap.machine, *at) && self.causes.of_mishap(*at, mishap).is_empty();
            is_met.then(|| (*at, self.describe_mishap(*at, mishap)))
        });
        self.served.calls.values().find_map(effect_on_call).into_iter().chain(on_watches).chain(on_connection).min()
    }
}

fn failed_with(status: Status) -> String {
    format!("failed with \"{}\"", status.message())
}
