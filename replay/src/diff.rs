//! `detcd-replay diff`: a failing run beside the nearest one that passes.

use detcd_scenarios::trial;
use detcd_scenarios::usage::UsageError;
use detcd_sim::plan::Plan;
use detcd_sim::report::TraceLine;
use detcd_sim::run::RunOptions;

use crate::story::{Story, is_turn, section};

/// So many faults are tried, and so many operations.
const TRIED_MAX: usize = 50;
const SHOWN_MAX: usize = 16;

/// The page for a failure file, or SCENARIO:SEED; nothing if no run passes that lacks one thing.
///
/// # Errors
/// That cannot be used, or does not fail.
pub fn diff(what: &str) -> Result<Option<String>, UsageError> {
    let story = Story::of(what)?;
    let Story { source, seed, lines: failing, ending, .. } = &story;
    let passes =
        |(_, options): &(String, RunOptions)| trial::play(source, *seed, options).verdict.violation().is_none();
    let Some((left_out, options)) = neighbours(&story).into_iter().find(passes) else { return Ok(None) };
    let mut passing = Vec::new();
    trial::play_traced(source, *seed, &options, &mut |line| passing.push(line.clone()));
    let common = failing.iter().zip(&passing).take_while(|(one, other)| one.digest == other.digest).count();
    let mut page =
        format!("{}\nWithout {left_out} it passes. The first {common} events are the same.\n", trial::said(ending));
    for (name, lines) in [("failing", &failing[common..]), ("passing", &passing[common..])] {
        let matters = |line: &&TraceLine| is_turn(line) || !line.facts.history.is_empty();
        let then = lines.iter().take(1).chain(lines.iter().skip(1).filter(matters)).take(SHOWN_MAX);
        page += &section(&format!("The {name} run: its next step, then clients, faults and leaders"), then, SHOWN_MAX);
    }
    Ok(Some(page))
}

/// The runs that lack one thing, the latest first. Faults come before operations: without the operation that shows a
/// bug, a run passes for a dull reason.
fn neighbours(Story { source, seed, options, ending, .. }: &Story) -> Vec<(String, RunOptions)> {
    let (plan, mut all) = (Plan::draw(&source.scenario, *seed, options), Vec::new());
    all.extend(options.crash.iter().map(|_| ("the crash point".into(), RunOptions { crash: None, ..options.clone() })));
    for fault in plan.faults.iter().rev().filter(|fault| fault.start <= ending.at_ns).take(TRIED_MAX) {
        let mut less = options.clone();
        less.removed_faults.insert(fault.id);
        all.push((format!("the fault {} (number {})", fault.kind.name(), fault.id), less));
    }
    for op in plan.ops.iter().rev().filter(|op| op.at <= ending.at_ns).take(TRIED_MAX) {
        let mut less = options.clone();
        less.removed_ops.insert(op.id);
        all.push((format!("operation {} ({:?})", op.id, op.kind), less));
    }
    all
}
