//! Pairs a failing run with its shrunk or full counterpart, so that the report and the terminal view can show both.

use std::path::Path;
use std::time::Duration;

use detcd_scenarios::interrupt;
use detcd_scenarios::usage::UsageError;

use crate::args::RunSelector;
use crate::origin::{Origin, Simulated};
use crate::shrink::{has_shrunk, smaller};
use crate::timeline::{Scope, Timeline};

const FULL: &str = "Full run";
const SHRUNK: &str = "Shrunk run";

impl Origin {
    pub(crate) fn name(&self) -> &'static str {
        match self {
            Origin::Simulated(run) if run.is_shrunk() => SHRUNK,
            Origin::Simulated(_) => FULL,
            Origin::Flight(_) | Origin::Observed(_) => "Recording",
        }
    }
}

/// Returns the labelled timelines to show. The shrunk run comes first, unless the full one has only exceeded a bound.
/// If a full run has no shrunk file next to it, shrinks it for at most `time`; with `None` it is not shrunk.
pub(crate) fn timelines(
    origin: &Origin,
    which: &RunSelector,
    scope: Scope,
    time: Option<Duration>,
) -> Result<Vec<(&'static str, Timeline)>, UsageError> {
    let own = own_timeline(origin, which, scope)?;
    let Some(other) = other_timeline(origin, &own, which, time)? else { return Ok(vec![(origin.name(), own)]) };
    let [mut shrunk, full] = if origin.name() == SHRUNK { [own, other] } else { [other, own] };
    if origin.name() != SHRUNK && !full.excess().is_empty() {
        return Ok(vec![(FULL, full), (SHRUNK, shrunk)]);
    }
    if has_shrunk(full.event_count(), shrunk.event_count()) {
        return Ok(vec![(SHRUNK, shrunk), (FULL, full)]);
    }
    let warning = format!(
        "this run did not shrink ({} events, from {}), so much of it may be unrelated; try `shrink --for 10m`",
        shrunk.event_count(),
        full.event_count()
    );
    shrunk.warning = shrunk.warning.into_iter().chain([warning]).reduce(|one, other| format!("{one}; {other}"));
    Ok(vec![("Not shrunk", shrunk), (FULL, full)])
}

/// Returns the first of [`timelines`], without replaying the other. It has no command if it was shrunk just now.
pub(crate) fn for_explanation(
    origin: &Origin,
    which: &RunSelector,
    scope: Scope,
    time: Duration,
) -> Result<Timeline, UsageError> {
    let own = own_timeline(origin, which, scope)?;
    let is_final = origin.name() == SHRUNK || !own.excess().is_empty();
    let shrunk = if is_final { None } else { other_timeline(origin, &own, which, Some(time))? };
    Ok(shrunk.unwrap_or(own))
}

pub(crate) fn own_timeline(origin: &Origin, which: &RunSelector, scope: Scope) -> Result<Timeline, UsageError> {
    Ok(Timeline { command: Some(which.report_command()), ..Timeline::within(origin, scope)? })
}

fn other_timeline(
    origin: &Origin,
    own: &Timeline,
    which: &RunSelector,
    time: Option<Duration>,
) -> Result<Option<Timeline>, UsageError> {
    let found = match (origin, &own.ending) {
        (Origin::Simulated(run), Some(ending)) if !own.scope.is_part() && which.from.is_none() => {
            companion(run, &ending.checker, &which.what, time)
        }
        _ => None,
    };
    let Some((other, command)) = found else { return Ok(None) };
    Ok(Some(Timeline { command, ..Timeline::within(&Origin::Simulated(Box::new(other)), own.scope)? }))
}

/// Returns the shrunk counterpart of a full failing run, or the full counterpart of a shrunk one. If that is in a file,
/// also returns the command for its report.
fn companion(
    run: &Simulated,
    checker: &str,
    path: &Path,
    time: Option<Duration>,
) -> Option<(Simulated, Option<String>)> {
    let is_kin =
        |it: &Simulated| it.is_shrunk() != run.is_shrunk() && it.source.scenario.name == run.source.scenario.name;
    let fails_alike = |it: &Simulated| it.ending(&it.options).is_some_and(|ending| ending.checker == checker);
    let beside = |what| {
        let which = RunSelector { what, ..RunSelector::default() };
        let other = Simulated::of(&which).ok().filter(is_kin).filter(fails_alike)?;
        Some((other, Some(which.report_command())))
    };
    if run.is_shrunk() {
        return beside(format!("{}.json", path.to_str()?.strip_suffix(".json")?.trim_end_matches(".shrunk")).into());
    }
    beside(path.with_extension("shrunk.json")).or_else(|| {
        let time = time?;
        interrupt::catch();
        Some((smaller(run, time)?, None))
    })
}
