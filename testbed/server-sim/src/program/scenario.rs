//! Adapts any scenario to a run with a user's program.

use std::collections::BTreeSet;

use detcd_scenarios::catalogue::{self, Source};
use detcd_scenarios::usage::UsageError;
use detcd_sim::Scenario;
use detcd_sim::scenario::{FaultKind, FaultSpec, Group, ProgramSpec, Span, WorkloadSpec};

/// Returns whether a fault of this kind can be injected. Only a Rust test can pause or crash its programs.
pub(crate) fn is_supported(kind: FaultKind, is_rust_test: bool) -> bool {
    match kind {
        FaultKind::ProgramPause | FaultKind::ProgramCrash => is_rust_test,
        FaultKind::CertificateExpiry => false,
        _ => kind.is_allowed_with_programs(),
    }
}

/// Returns what a program gets of `scenario` with this seed, and the names of what had to be left out. `test` is the
/// name of the Rust test, or empty for `serve`. The program replaces the workload.
pub(crate) fn adapt(scenario: &Scenario, seed: u64, test: &str) -> Result<(Source, BTreeSet<String>), UsageError> {
    let mut it = Scenario { program: Some(ProgramSpec { test: test.into() }), ..scenario.settled(seed) };
    let mut regions = it.workload.take().unwrap_or_default().regions;
    let reset = |span: &mut Span| std::mem::replace(span, Span::fixed(0)).max > 0;
    let fields = [
        ("[members]", it.members.take().is_some()),
        ("[users]", it.users.take().is_some()),
        ("all but the first region of clients", regions.drain(regions.len().min(1)..).count() > 0),
        ("minority_left_behind_permille", std::mem::take(&mut it.phases.minority_left_behind_permille) > 0),
        ("duplicate_permille", it.network.as_mut().is_some_and(|it| reset(&mut it.duplicate_permille))),
        ("snapshot_scale", it.network.as_mut().is_some_and(|it| it.snapshot_scale.take().is_some())),
        ("damaged_members_max", it.disk.as_mut().is_some_and(|it| it.damaged_members_max.take().is_some())),
        (
            "[expect] bounds",
            scenario.program.is_none() && std::mem::take(&mut it.expect).upper_bounds() != Default::default(),
        ),
    ];
    let mut left_out: BTreeSet<String> = fields.iter().filter(|it| it.1).map(|it| it.0.into()).collect();
    it.workload = Some(WorkloadSpec { ops_per_second: Span::fixed(0), regions, ..WorkloadSpec::default() });
    let mut dropped_names = Vec::new();
    it.faults.get_or_insert_default().retain(|fault| {
        let is_orphan = dropped_names.iter().any(|name| refers_to(fault, name));
        let is_kept = is_supported(fault.kind, !test.is_empty()) && fault.waits_for().is_none() && !is_orphan;
        if !is_kept {
            let condition = fault.waits_for().map(|(_, what)| format!(" with {what}")).unwrap_or_default();
            left_out.insert(format!("fault `{}`{condition}", fault.kind.name()));
            dropped_names.extend(fault.name.clone());
        }
        is_kept
    });
    let text = toml::to_string(&it).map_err(|error| UsageError(format!("{}: {error}", it.name)))?;
    Ok((catalogue::parse(&it.name, &text)?, left_out))
}

fn refers_to(fault: &FaultSpec, name: &String) -> bool {
    let mut groups =
        [&fault.place].into_iter().chain(&fault.to).chain(&fault.via).flat_map(|it| it.of.iter().chain(&it.but));
    fault.after.as_ref().is_some_and(|after| after.fault == *name) || groups.any(|it| *it == Group::Named(name.clone()))
}
