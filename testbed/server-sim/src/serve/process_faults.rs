//! `program-pause` and `program-crash` under `serve`: signals to the command's process group.

use detcd_scenarios::usage::UsageError;
use detcd_sim::Scenario;
use detcd_sim::scenario::FaultKind::{self, ProgramCrash, ProgramPause};

use super::command::{End, Program};
use crate::event::{Encounter, Event};
use crate::host::world::World;

/// The faults that need the program's process.
pub(super) const KINDS: [FaultKind; 2] = [ProgramPause, ProgramCrash];

/// Returns whether a fault or a step of `scenario` needs the program's process.
pub(super) fn are_planned(scenario: &Scenario) -> bool {
    let of_entries = scenario.faults.iter().flatten().map(|fault| fault.kind);
    of_entries.chain(scenario.step_fault_kinds()).any(|kind| KINDS.contains(&kind))
}

/// Returns the fault that the process is under. A crash overrides a pause.
fn active(world: &World) -> Option<FaultKind> {
    let tap = world.tap.lock();
    [ProgramCrash, ProgramPause].into_iter().find(|kind| tap.faults.values().any(|(active, _)| active == kind))
}

/// Reports that the active faults of this kind have reached the command, or a part of it.
fn report_halt(world: &World, kind: FaultKind, has_stray_child: bool) {
    for ((index, _), _) in world.tap.lock().faults.iter().filter(|(_, (active, _))| *active == kind) {
        let encounter = if has_stray_child { Encounter::PartlyHalted(*index) } else { Encounter::Halted(*index, None) };
        world.emit(Event::Encountered(encounter));
    }
}

/// Like [`Program::wait`], but meanwhile pauses, kills and restarts the command as the active faults demand.
pub(super) async fn supervise(program: &mut Program, world: &World) -> Result<Option<End>, UsageError> {
    if !program.has_group() {
        return Ok(program.wait().await);
    }
    let note = |what: &str| world.emit(Event::Noted(format!("the command {what}")));
    loop {
        let fault = active(world);
        let change = world.tap.until(|| active(world) != fault);
        let has_stray_child = fault.is_some() && program.has_stray_child();
        if fault == Some(ProgramCrash) {
            if let Some(end) = program.kill().await {
                return Ok(Some(end));
            }
            report_halt(world, ProgramCrash, has_stray_child);
            note("is killed");
            change.await;
            program.restart()?;
            note("starts again");
            continue;
        }
        if fault.is_some() {
            program.pause();
            report_halt(world, ProgramPause, has_stray_child);
            note("is paused");
        }
        tokio::select! {
            biased;
            end = program.wait() => return Ok(end),
            () = change => {}
        }
        if fault.is_some() && active(world) != Some(ProgramCrash) {
            program.resume();
            note("continues");
        }
    }
}
