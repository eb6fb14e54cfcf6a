//! Candidates with about half of the operations, for failures that delta debugging shrinks slowly.
//!
//! Such a failure needs no particular operations, but some that are in flight at a fault, or enough of them to reach a
//! threshold. Almost any removal then changes the timing, so a few large ones are tried with many seeds.

use std::collections::BTreeSet;

use detcd_sim::scenario::{KnobSpec, Span};
use detcd_sim::workload::{OpKind, PlannedOp};

use super::case::Case;

/// The lowest value of the knobs that count bytes.
const BYTES_MIN: u64 = 1 << 10;

/// Returns the candidates, the most promising first. Each has at most three quarters of the operations, among them
/// the `named` ones.
pub(super) fn halves(best: &Case, named: &BTreeSet<u64>) -> Vec<Case> {
    let plan = best.plan();
    let (kept, others): (Vec<_>, Vec<_>) = plan.ops.iter().partition(|op| named.contains(&op.id));
    let with =
        |ops: &[&PlannedOp]| best.with(|case| case.only.operations = kept.iter().chain(ops).map(|op| op.id).collect());
    let nearest = |moments: Vec<u64>| {
        let mut ops = others.clone();
        ops.sort_by_cached_key(|op| moments.iter().map(|at| op.at.abs_diff(*at)).min());
        with(&ops[..ops.len() / 2])
    };
    let writes = with(&Vec::from_iter(others.iter().copied().filter(|op| !is_read(op.kind))));
    let sparse = with(&Vec::from_iter(others.iter().copied().step_by(2)));
    let at_violation = nearest(vec![kept.first().map_or(plan.heal_at, |op| op.at)]);
    let at_faults = nearest(plan.faults.iter().map(|fault| fault.start).collect());
    let [late, thin] =
        [&at_violation, &sparse].map(|it| it.with(|case| case.scenario.knobs.iter_mut().for_each(halve)));
    let mut all = Vec::new();
    for case in [writes, at_violation, late, thin, at_faults, sparse] {
        if case.only.operations.len() * 4 <= plan.ops.len() * 3 && !all.contains(&case) {
            all.push(case);
        }
    }
    all
}

fn is_read(kind: OpKind) -> bool {
    matches!(kind, OpKind::Get | OpKind::Range | OpKind::History | OpKind::Serializable | OpKind::ReadTxn)
}

/// Halves the thresholds that a run reaches by the volume of its writes, where the scenario sets them.
pub(super) fn halve(knobs: &mut KnobSpec) {
    let KnobSpec { wal_segment_bytes, log_bytes_max, checkpoint_entries, catchup_entries, .. } = knobs;
    for (knob, min) in
        [(wal_segment_bytes, BYTES_MIN), (log_bytes_max, BYTES_MIN), (checkpoint_entries, 1), (catchup_entries, 0)]
    {
        let half = |value: u64| (value / 2).max(min).min(value);
        *knob = knob.map(|span| Span::new(half(span.min), half(span.max)));
    }
}

#[cfg(test)]
mod tests {
    use detcd_scenarios::catalogue;
    use detcd_sim::run::RunOptions;

    use super::*;

    #[test]
    fn every_half_is_valid_and_keeps_the_named_operation_and_some_have_lower_thresholds() {
        let text = "name = 'a'\nwhy = ''\nnodes = 3\nknobs = { wal_segment_bytes = 1500, checkpoint_entries = 40 }";
        let best = Case::drawn(&catalogue::parse("", text).expect("valid").scenario, 1, &RunOptions::default());
        let named = best.plan().ops.iter().find(|op| op.kind == OpKind::Get).expect("a read").id;
        let mut thresholds = BTreeSet::new();
        for case in halves(&best, &[named].into()) {
            let (ops, knobs) = (&case.only.operations, case.scenario.knobs.as_ref().expect("kept"));
            assert!(case.source().is_some() && ops.contains(&named) && ops.len() < best.only.operations.len());
            thresholds.insert(
                [knobs.wal_segment_bytes, knobs.checkpoint_entries, knobs.catchup_entries].map(|it| Some(it?.max)),
            );
        }
        assert_eq!(thresholds, [[Some(1024), Some(20), None], [Some(1500), Some(40), None]].into());
    }
}
