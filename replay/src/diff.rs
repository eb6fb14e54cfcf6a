//! `detcd-replay diff`: compares a failing run with the closest run that passes.

use detcd_scenarios::usage::UsageError;
use detcd_sim::describe;
use detcd_sim::plan::Plan;
use detcd_sim::run::RunOptions;

use crate::args::{DiffArgs, Removal};
use crate::origin::{Origin, Simulated};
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
    let Some((left_out, options)) = all.find(|(_, options)| run.ending(options).is_none()) else { return Ok(None) };
    let (failing, mut passing) = (&timeline.lines, Vec::new());
    Origin::Simulated(Box::new(Simulated { options, ..(**run).clone() })).play(
        failing[0].at..u64::MAX,
        &mut |line| {
            passing.extend((line.event >= failing[0].event).then(|| timeline.ids.line(line)));
        },
    )?;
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
fn neighbours(run: &Simulated, timeline: &Timeline, end: u64, removal: Removal) -> Vec<(String, RunOptions)> {
    let (plan, mut all) = (Plan::draw(&run.source.scenario, run.seed, &run.options), Vec::new());
    let mut add = |name: String, change: &dyn Fn(&mut RunOptions)| {
        if all.len() < TRIED_MAX {
            change(&mut all.push_mut((name, run.options.clone())).1);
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
