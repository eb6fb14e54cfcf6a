//! What the steps of a scenario did to a program, apart from their faults.

use detcd_core::api::Status;
use detcd_sim::history::{Nanos, Outcome};
use detcd_sim::steps::{Disruption, Progress};

use super::symptoms::is_outage;
use super::{Coverage, Encounters};
use crate::check::names;
use crate::check::served::Call;
use crate::host::world::{SECOND, World};

/// How long after a step of maintenance the members may still refuse calls, because of an election.
const AFTERMATH: Nanos = 3 * SECOND;

#[derive(Debug, Default)]
pub(crate) struct Steps {
    /// For each disruption that the program has met, the time and the description of its first effect.
    pub met: Vec<(Nanos, String)>,
    /// Why the run is inconclusive, if a step has not ended.
    pub unfinished: Option<String>,
}

impl Encounters {
    /// Returns how far the steps have come and what the program has met of them, and adds the rest to `coverage`.
    pub fn steps(&self, world: &World, coverage: &mut Coverage) -> Steps {
        let so_far = world.amendments().steps.clone();
        let mut steps = Steps::default();
        for (index, step) in world.plan.script.steps.iter().enumerate() {
            let name = format!("`{:.60}` in line {}", step.text(), step.line.unwrap_or(1));
            let progress = so_far.begun.get(index);
            let has_ended = progress.is_some_and(|it| it.ended_at.is_some());
            coverage.note("the program did not outlast the step {}", name.clone(), has_ended);
            if !has_ended && steps.unfinished.is_none() {
                steps.unfinished =
                    Some(format!("the program ended or called `heal` before the end of the step {name}"));
            }
            if let Some(progress) = progress
                && let Some(disruption) = progress.disruption
            {
                let effect = self.first_effect(disruption, progress, &so_far.begun[index + 1..]);
                coverage.note("no call or watch met the step {}", name.clone(), effect.is_some());
                steps.met.extend(effect.map(|(at, text)| (at, format!("{text}, after the step {name}"))));
            }
        }
        steps
    }

    /// Returns the first call or watch of the program that shows the disruption of `step`, which `later` steps follow.
    fn first_effect(&self, disruption: Disruption, step: &Progress, later: &[Progress]) -> Option<(Nanos, String)> {
        // An alarm or a compaction stays. What follows the end of this step and the start of a like one is due to that.
        let next = later.iter().find(|it| it.disruption == step.disruption).map_or(Nanos::MAX, |it| it.began_at);
        let until = match (step.ended_at, disruption) {
            (None, _) => Nanos::MAX,
            (Some(end), Disruption::Maintenance) => end + AFTERMATH,
            (Some(end), Disruption::Alarm | Disruption::Compaction) => end.max(next),
        };
        let is_in_time = |at: Nanos| (step.began_at..=until).contains(&at);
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
            is_in_time(*at).then(|| (call.at, format!("{} {what}", names::call(call, &self.served))))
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
            is_in_time(at).then(|| (at, format!("{} {what} at {}", names::watch(watch), self.time(at))))
        });
        self.served.calls.values().find_map(effect_on_call).into_iter().chain(on_watches).min()
    }
}

fn failed_with(status: Status) -> String {
    format!("failed with \"{}\"", status.message())
}
