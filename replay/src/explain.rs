//! `detcd-replay explain`: a one-page text summary of a violation and the events that led to it.

use std::collections::BTreeSet;

use detcd_scenarios::usage::UsageError;
use detcd_sim::report::TraceLine;

use crate::args::ViewArgs;
use crate::evidence::Evidence;
use crate::origin::Origin;
use crate::subjects::Subject;
use crate::timeline::{Story, is_turn, section};

/// Maximum number of client events shown. If there are more, only those related to the violation are kept.
const TOLD_MAX: usize = 30;

/// Replays the run and returns the text of its summary.
///
/// # Errors
/// Fails if the run cannot be loaded or replayed.
pub fn explain(args: &ViewArgs) -> Result<String, UsageError> {
    let story = Story::of(&Origin::of(&args.which)?, args.to_ms)?;
    let (Evidence { promise, named, way, .. }, lines) = (Evidence::of(&story), &story.lines);
    let mut page = format!("{}: {}\n", story.title, story.said);
    page.extend(story.ending.iter().map(|_| format!("Invariant: {promise}\n")));
    page += &section("Faults, restarts and leader changes", lines.iter().filter(|line| is_turn(line)), 16);
    page += &section("Client requests, responses and revisions", told(&story, named), TOLD_MAX);
    page += &section("Causal chain of the violation", way.iter().map(|place| &lines[*place]), 16);
    Ok(format!("{page}\nMember state after the last event\n{}", story.moments.table(lines.len() - 1, false).join("\n")))
}

fn told(story: &Story, mut named: BTreeSet<Subject>) -> Vec<&TraceLine> {
    named.extend(story.about.last().filter(|_| named.is_empty()).cloned().unwrap_or_default());
    let mut all: Vec<_> = story.lines.iter().zip(&story.about).filter(|it| !it.0.facts.history.is_empty()).collect();
    if all.len() > TOLD_MAX && !named.is_empty() {
        let near: BTreeSet<&Subject> =
            story.about.iter().filter(|about| !about.is_disjoint(&named)).flatten().collect();
        all.retain(|(_, about)| about.iter().any(|one| near.iter().any(|other| one.meets(other))));
    }
    all.into_iter().map(|(line, _)| line).collect()
}
