//! `detcd-replay explain`: a one-page text summary of a violation and its causes.

use std::collections::BTreeSet;

use detcd_scenarios::charts::terminal;
use detcd_scenarios::usage::UsageError;
use detcd_scenarios::wrap::{self, wrapped};
use detcd_sim::report::TraceLine;

use crate::args::ExplainArgs;
use crate::evidence::Evidence;
use crate::origin::Origin;
use crate::pair;
use crate::story::Row;
use crate::subjects::Subject;
use crate::timeline::{Scope, Timeline, changes_cluster, section};

/// Maximum number of client events shown. If there are more, only those related to the violation are kept.
const CLIENT_EVENTS_MAX: usize = 30;
/// Where the text of a row begins.
const ROW_INDENT: usize = 18;

/// Replays the run, or its shrunk form if it fails, and returns the text of its summary.
///
/// # Errors
/// Fails if the run cannot be loaded or replayed.
pub fn explain(ExplainArgs { view, for_time, no_shrink }: &ExplainArgs) -> Result<String, UsageError> {
    let origin = Origin::of(&view.which)?;
    let scope = Scope { to_ms: view.to_ms, ..Scope::default() };
    let timeline = if *no_shrink {
        Timeline::within(&origin, scope)?
    } else {
        pair::for_explanation(&origin, &view.which, scope, *for_time)?
    };
    let evidence = Evidence::of(&timeline);
    let lines = &timeline.lines;
    let mut page = violation(&timeline, &evidence);
    let row = |row: &Row| {
        let line = row.line(&timeline);
        let (start, text) = line.split_at(line.len() - row.text.len());
        wrapped(start, ROW_INDENT, text) + "\n"
    };
    if let Some(causes) = &evidence.causes {
        page += &format!("\n{}\n{}\n", causes.heading, wrap::list("   ", &causes.settings));
        page.extend(causes.rows.iter().map(row));
    }
    page.extend(evidence.story.first().map(|_| format!("\n{}\n", evidence.story_heading())));
    page.extend(evidence.story.iter().map(row));
    if evidence.causes.is_none() {
        page += &impact(&timeline);
        let changes = lines.iter().filter(|line| changes_cluster(line));
        page += &section(timeline.zero, "Faults, restarts and leader changes", changes, 16);
        let requests = client_events(&timeline, evidence.named);
        page += &section(timeline.zero, "Client requests, responses and revisions", requests, CLIENT_EVENTS_MAX);
    }
    page +=
        &format!("\nMember state after the last event\n{}", timeline.moments.table(lines.len() - 1, false).join("\n"));
    if timeline.command.is_none() && !*no_shrink {
        page += "\n\nTimes and lines are those of the shrunk run, which `shrink` saves. See also `--no-shrink`.";
    }
    Ok(page)
}

fn violation(timeline: &Timeline, Evidence { invariant, facts, .. }: &Evidence) -> String {
    // The facts have the violation's message.
    let verdict = if facts.is_empty() { &timeline.said } else { timeline.said.split(": ").next().unwrap_or_default() };
    let mut lines = vec![format!("{}: {verdict}", timeline.title)];
    lines.extend(timeline.ending.iter().map(|_| format!("Invariant: {invariant}")));
    lines.extend(facts.iter().map(ToString::to_string));
    if timeline.is_truncated && !facts.is_empty() {
        lines.push(format!("The first {} events are omitted.", timeline.lines[0].event - 1));
    }
    lines.iter().map(|line| wrapped("", 4, line) + "\n").collect()
}

fn impact(timeline: &Timeline) -> String {
    let Timeline { overview, lines, impact, .. } = timeline;
    let mut headlines = overview.headlines(timeline.excess());
    headlines.retain(|headline| headline.from <= lines[lines.len() - 1].at);
    let incidents =
        if headlines.is_empty() { String::new() } else { format!("\n{}", terminal::incidents(overview, &headlines)) };
    let knobs = timeline.knobs.as_ref().map(|knobs| format!("{knobs}\n")).unwrap_or_default();
    format!("{incidents}\nImpact on clients\n{knobs}{impact}\n")
}

fn client_events(timeline: &Timeline, mut named: BTreeSet<Subject>) -> Vec<&TraceLine> {
    named.extend(timeline.about.last().filter(|_| named.is_empty()).cloned().unwrap_or_default());
    let mut all: Vec<_> =
        timeline.lines.iter().zip(&timeline.about).filter(|it| !it.0.facts.history.is_empty()).collect();
    if all.len() > CLIENT_EVENTS_MAX && !named.is_empty() {
        let near: BTreeSet<&Subject> =
            timeline.about.iter().filter(|about| !about.is_disjoint(&named)).flatten().collect();
        all.retain(|(_, about)| about.iter().any(|one| near.iter().any(|other| one.meets(other))));
    }
    all.into_iter().map(|(line, _)| line).collect()
}
