//! `detcd-replay diff`: compares a failing run with the closest run that passes.

use detcd_scenarios::catalogue;
use detcd_scenarios::usage::UsageError;
use detcd_sim::describe;
use detcd_sim::plan::Plan;
use detcd_sim::run::RunOptions;
use detcd_sim::scenario::Step;

use crate::args::{DiffArgs, Removal};
use crate::origin::{Origin, Simulated};
use crate::shrink::text_of;
use crate::timeline::{Timeline, is_key_event, section};

/// Maximum number of removals tried for each kind: faults, operations and messages.
const TRIED_MAX: usize = 50;
const SHOWN_MAX: usize = 16;

/// Searches for one fault, operation or message whose removal makes the run pass, and returns a text that shows where
/// the two runs diverge. Returns `None` if no removal that was tried helps.
///
/// # Errors
/// Fails if the run cannot be replayed, or has no violation.
pub fn diff(args: &DiffArgs) -> Result<Option<String>, UsageError> {
    let origin = Origin::of(&args.which)?;
    let run = match &origin {
        Origin::Simulated(run) => run,
        Origin::Flight(flight) => return Ok(flight.failing_incarnation()?.diff(args.without, TRIED_MAX)),
        Origin::Observed(run) => return Err(UsageError(format!("{}: this run cannot be repeated", run.title))),
    };
    let timeline = Timeline::of(&origin, None)?;
    let passes = || UsageError(format!("{}: the run violates no invariant with this build", timeline.title));
    let end = timeline.ending.as_ref().ok_or_else(passes)?.at_ns;
    // Faults come first. Removing the operation that observes a bug also makes a run pass, but explains less.
    let removals =
        args.without.map_or(vec![Removal::Fault, Removal::Operation, Removal::Message], |removal| vec![removal]);
    let mut all = removals.into_iter().flat_map(|removal| neighbours(run, &timeline, end, removal));
    let Some((left_out, neighbour)) = all.find(|(_, other)| other.ending(&other.options).is_none()) else {
        return Ok(None);
    };
    let (failing, mut passing) = (&timeline.lines, Vec::new());
    Origin::Simulated(Box::new(neighbour)).play(failing[0].at..u64::MAX, &mut |line| {
        passing.extend((line.event >= failing[0].event).then(|| timeline.ids.line(line)));
    })?;
    let common = failing.iter().zip(&passing).take_while(|(one, other)| one.digest == other.digest).count();
    let mut page = format!("{}\nWithout {}, the run passes.", timeline.said, timeline.ids.shorten(&left_out));
    page.extend(failing[..common].last().map(|line| format!(" The first {} events are identical.", line.event)));
    page.push('\n');
    for (name, lines) in [("failing", &failing[common..]), ("passing", &passing[common..])] {
        let then = lines.iter().take(1).chain(lines.iter().skip(1).filter(|line| is_key_event(line))).take(SHOWN_MAX);
        page += &section(
            timeline.zero,
            &format!("The {name} run, from the first differing event (then only clients, faults and leader changes)"),
            then,
            SHOWN_MAX,
        );
    }
    Ok(Some(page))
}

/// Returns the variants of the run that each omit one event of the given kind, starting with the latest event.
fn neighbours(run: &Simulated, timeline: &Timeline, end: u64, removal: Removal) -> Vec<(String, Simulated)> {
    let scenario = &run.source.scenario;
    let plan = Plan::draw(scenario, run.seed, &run.options);
    let steps = match removal {
        Removal::Fault => scenario.fault_steps(),
        Removal::Operation => scenario.request_steps(),
        Removal::Message => Vec::new(),
    };
    let mut all = Vec::from_iter(steps.into_iter().rev().filter_map(|index| without_step(run, index)).take(TRIED_MAX));
    let mut add = |name: String, change: &dyn Fn(&mut RunOptions)| {
        if all.len() < TRIED_MAX {
            change(&mut all.push_mut((name, run.clone())).1.options);
        }
    };
    match removal {
        Removal::Fault => {
            run.options.crash.iter().for_each(|_| add("the crash point".into(), &|less| less.crash = None));
            for it in plan.faults.iter().rev().filter(|fault| fault.start <= end) {
                add(format!("the fault {} (number {})", it.kind.name(), it.id), &|less| {
                    less.removed_faults.extend([it.id])
                });
            }
        }
        Removal::Operation => {
            for op in plan.ops.iter().rev().filter(|op| op.at <= end) {
                let name = format!("operation {} ({})", op.id, describe::planned(op.kind));
                add(name, &|less| less.removed_ops.extend([op.id]));
            }
        }
        Removal::Message => {
            for (line, (from, to)) in
                timeline.lines.iter().rev().filter_map(|it| Some((it, it.facts.from.zip(it.machine)?)))
            {
                add(format!("a message from {from} to {to}"), &|less| less.lost_message = Some(line.event));
            }
        }
    }
    all
}

/// Returns the run without the step at `index`, unless another step needs it.
fn without_step(run: &Simulated, index: usize) -> Option<(String, Simulated)> {
    let mut scenario = run.source.scenario.clone();
    // A pause keeps the times of the steps that follow.
    let step = &mut scenario.steps[index];
    let name = format!("the step `{}`", step.text());
    let replaced = std::mem::replace(step, Step::doing("sleep 0s".into()));
    step.at_us = replaced.at_us;
    step.after_us = replaced.after_us;
    scenario.steps.iter_mut().for_each(|step| step.line = None);
    let source = catalogue::parse("", &text_of(&scenario)).ok()?;
    Some((name, Simulated { source, ..run.clone() }))
}
