//! A failing run with all its events, for the views that look back and forth in it.

use detcd_core::{Note, Role};
use detcd_scenarios::catalogue::Source;
use detcd_scenarios::failure::Ending;
use detcd_scenarios::trial;
use detcd_scenarios::usage::UsageError;
use detcd_sim::report::TraceLine;
use detcd_sim::run::RunOptions;

use crate::trace::{text_of, what};

/// A run, and how it ended.
pub(crate) struct Story {
    pub source: Source,
    pub seed: u64,
    pub options: RunOptions,
    pub lines: Vec<TraceLine>,
    pub ending: Ending,
}

impl Story {
    /// Of a failure file, or SCENARIO:SEED.
    pub fn of(argument: &str) -> Result<Story, UsageError> {
        let ((source, seed, options), mut lines) = (what(argument)?, Vec::new());
        let report = trial::play_traced(&source, seed, &options, &mut |line| lines.push(line.clone()));
        let passes = || UsageError(format!("{argument}: with this build, that run keeps every promise"));
        Ok(Story { ending: trial::ending_of(&report).ok_or_else(passes)?, source, seed, options, lines })
    }
}

/// Whether it changes the cluster: a fault, a death, a new start or leader, a snapshot.
pub(crate) fn is_turn(line: &TraceLine) -> bool {
    let facts = &line.facts;
    let counts = |note: &Note| {
        matches!(note, Note::Role { role: Role::Leader, .. } | Note::Installing { .. } | Note::Damaged(_))
    };
    facts.kind == "fault"
        || (facts.kind == "start" && line.at > 0)
        || !facts.died.is_empty()
        || facts.notes.iter().any(counts)
}

/// The last so many events below a heading; nothing if there are none.
pub(crate) fn section<'a>(heading: &str, lines: impl IntoIterator<Item = &'a TraceLine>, most: usize) -> String {
    const WIDTH_MAX: usize = 500;
    let lines: Vec<_> = lines.into_iter().collect();
    let mut text = match lines.len() {
        0 => return String::new(),
        count if count > most => format!("\n{heading} (the last {most} of {count})\n"),
        _ => format!("\n{heading}\n"),
    };
    for line in lines[lines.len().saturating_sub(most)..].iter().map(|line| text_of(line)) {
        let end = line.floor_char_boundary(WIDTH_MAX);
        text.extend([&line[..end], if end < line.len() { "…\n" } else { "\n" }]);
    }
    text
}
