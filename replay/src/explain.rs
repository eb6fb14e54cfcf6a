//! `detcd-replay explain`: the story of a violation on one page.

use std::collections::{BTreeMap, BTreeSet};

use detcd_core::NodeStatus;
use detcd_scenarios::row::Verdict;
use detcd_scenarios::trial;
use detcd_scenarios::usage::UsageError;
use detcd_sim::report::TraceLine;

use crate::story::{Story, is_turn, section};
use crate::subjects::{Subject, Subjects};

/// So many lines of clients are shown. Of more, only those that have to do with the violation.
const TOLD_MAX: usize = 40;

/// The page for a failure file, or SCENARIO:SEED.
///
/// # Errors
/// That cannot be used, or does not fail.
pub fn explain(what: &str) -> Result<String, UsageError> {
    let Story { source, seed, lines, ending, .. } = Story::of(what)?;
    let mut page = format!("{} (seed {seed}): {}\n", source.scenario.name, trial::said(&ending));
    page += &section("Faults, restarts and leaders", lines.iter().filter(|line| is_turn(line)), 16);
    page += &section("What clients asked and were told, and the revisions", told(&lines, &ending.detail), TOLD_MAX);
    // What did not happen has no last step.
    if ending.kind != Verdict::Liveness {
        let cause = |line: &&TraceLine| lines.get(line.facts.cause? as usize - 1);
        let way: Vec<_> = std::iter::successors(lines.last(), cause).collect();
        page += &section("The last step, behind those that caused it", way.into_iter().rev(), 12);
    }
    Ok(page + &members(&lines))
}

fn told<'a>(lines: &'a [TraceLine], detail: &str) -> Vec<&'a TraceLine> {
    let mut subjects = Subjects::default();
    let mut all: Vec<_> = lines.iter().map(|line| (line, subjects.of(line))).collect();
    let mut named = named_in(detail);
    named.extend(all.last().filter(|_| named.is_empty()).map(|(_, about)| about.clone()).unwrap_or_default());
    all.retain(|(line, _)| !line.facts.history.is_empty());
    if all.len() > TOLD_MAX && !named.is_empty() {
        let theirs = all.iter().map(|(_, about)| about).filter(|about| !about.is_disjoint(&named));
        let near: BTreeSet<Subject> = theirs.flatten().cloned().collect();
        all.retain(|(_, about)| about.iter().any(|one| near.iter().any(|other| one.meets(other))));
    }
    all.into_iter().map(|(line, _)| line).collect()
}

/// The operations, watchers and leases in the words of a checker.
fn named_in(detail: &str) -> BTreeSet<Subject> {
    let words: Vec<&str> = detail.split(|c: char| !c.is_ascii_alphanumeric()).collect();
    let subject = |pair: &[&str]| match pair[0] {
        "operation" => pair[1].parse().ok().map(Subject::Op),
        "watcher" => pair[1].parse().ok().map(Subject::Watcher),
        "lease" => u64::from_str_radix(pair[1], 16).ok().map(|id| Subject::Lease(id.cast_signed())),
        _ => None,
    };
    words.windows(2).filter_map(subject).filter(|one| *one != Subject::Lease(0)).collect()
}

fn members(lines: &[TraceLine]) -> String {
    let mut all = BTreeMap::new();
    for line in lines {
        all.extend(line.machine.zip(line.facts.status.map(Some)));
        all.extend(line.facts.died.iter().map(|machine| (*machine, None)));
    }
    let rows = all.iter().map(|(machine, status)| match status {
        None => format!("\n  {machine}  down"),
        Some(NodeStatus { phase, role, term, last, durable, commit, applied, .. }) => format!(
            "\n  {machine}  {phase:?}, {role:?} in term {term}; log up to {last}, durable {durable}, \
             committed {commit}, applied {applied}"
        ),
    });
    format!("\nThe members then{}", rows.collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_violation_names_its_subjects() {
        let named = named_in("watcher 3: operation 64 (keep lease ff alive) saw (lease 0), as no operation may");
        assert_eq!(named, [Subject::Watcher(3), Subject::Op(64), Subject::Lease(255)].into());
    }
}
