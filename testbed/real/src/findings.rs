//! The distinct violations of a run, and the file that sets known ones aside.

use std::collections::BTreeSet;
use std::path::Path;

use detcd_history::Verdict;
use detcd_history::format::Reader;
use detcd_history::survey::{Survey, survey};
use detcd_replay::history::History;
use detcd_scenarios::campaign::signature::{grouped_by, signature};
use detcd_scenarios::failure::Ending;
use detcd_scenarios::usage::UsageError;
use detcd_sim::check::{Finding, Violation, replicas_agree, watches};

/// A violation of a run.
#[derive(Clone, Debug)]
pub struct Found {
    pub ending: Ending,
    pub finding: Finding,
    /// What its message has in common with those that the same bug causes in other runs.
    pub signature: String,
    /// Its name in the file of known violations.
    pub known_as: Option<String>,
}

impl Found {
    fn new(ending: Ending, finding: Finding, known: &Known) -> Found {
        let signature = grouped_by(&signature(ending.kind, &ending.checker, &symptom(&ending.detail)));
        let known_as = known.name_of(&[&signature, &format!("{}: {}", ending.checker, ending.detail)]);
        Found { ending, finding, signature, known_as }
    }

    fn of(Violation { kind, checker, at, detail, finding }: Violation, known: &Known) -> Found {
        Found::new(Ending { kind: Verdict::of(kind), checker: checker.into(), detail, at_ns: at }, finding, known)
    }
}

/// Returns a message without the requests and the events that it quotes. They vary with the workload.
fn symptom(detail: &str) -> String {
    if let Some((head @ "members differ", _)) = detail.split_once(':') {
        return head.into();
    }
    let mut depth = 0_u32;
    let mut rest = String::new();
    for character in detail.chars() {
        match character {
            '(' => depth += 1,
            ')' => depth = depth.saturating_sub(1),
            _ if depth == 0 => rest.push(character),
            _ => {}
        }
    }
    // A signature would take a hexadecimal ID that begins with a letter for a word.
    let is_id = |word: &str| word.len() > 4 && word.chars().all(|it| it.is_ascii_hexdigit());
    Vec::from_iter(rest.replace(" :", ":").split_whitespace().map(|word| if is_id(word) { "0" } else { word }))
        .join(" ")
}

/// Returns the violations of the history at `path` and the runner's own, one for each signature. Those that are not
/// known come first. What follows from members that differ, or from a wrong write, is left out. The flag says
/// whether a violation has left part of the run unchecked.
pub(crate) fn distinct(
    path: &Path,
    history: &History,
    of_runner: Option<Violation>,
    known: &Known,
) -> Result<(Vec<Found>, bool), UsageError> {
    let is_surveyed = history.ending.is_some() && history.checked.by_key.is_none();
    let surveyed = if is_surveyed { survey_file(path)? } else { Survey::default() };
    let mut all = Vec::from_iter(surveyed.violations.into_iter().map(|violation| Found::of(violation, known)));
    if all.is_empty() {
        all.extend(history.ending.clone().map(|ending| Found::new(ending, history.checked.finding.clone(), known)));
    }
    let mut is_cut_short = surveyed.is_cut_short;
    // Without a survey, only the first violation is found.
    let is_partial = history.ending.is_some() && !is_surveyed;
    // Bounds and the watchers' debts are judged last. Any other violation of the runner's ends the run.
    let has_ended_run = of_runner.as_ref().is_some_and(|it| !["expect", watches::NAME].contains(&it.checker));
    match of_runner {
        Some(violation) if violation.checker == replicas_agree::NAME => {
            is_cut_short = true;
            all.retain(|found| found.ending.at_ns < violation.at);
            all.insert(0, Found::of(violation, known));
        }
        Some(violation) if is_cut_short && ["convergence", watches::NAME].contains(&violation.checker) => {}
        other => all.extend(other.map(|violation| Found::of(violation, known))),
    }
    let mut seen = BTreeSet::new();
    all.retain(|found| seen.insert((found.signature.clone(), found.known_as.clone())));
    all.sort_by_key(|found| found.known_as.is_some());
    Ok((all, is_cut_short || is_partial || has_ended_run))
}

fn survey_file(path: &Path) -> Result<Survey, UsageError> {
    let failed = |why: String| UsageError(format!("{}: {why}", path.display()));
    let file = std::fs::File::open(path).map_err(|error| failed(error.to_string()))?;
    let reader = Reader::begin(std::io::BufReader::new(file)).map_err(|bad| failed(bad.to_string()))?;
    let header = reader.header().clone();
    Ok(survey(&header, reader.map_while(Result::ok)))
}

/// The contents of `--known`: patterns, each with the name of its bug.
#[derive(Debug, Default)]
pub struct Known(Vec<(String, String)>);

impl Known {
    pub fn read(path: &Path) -> Result<Known, UsageError> {
        let text = std::fs::File::open(path).and_then(detcd_history::input::text).map_err(|error| error.to_string());
        text.and_then(|text| Known::parse(&text))
            .map_err(|why| UsageError(format!("--known {}: {why}", path.display())))
    }

    fn parse(text: &str) -> Result<Known, String> {
        let table: toml::Table = text.parse().map_err(|error: toml::de::Error| {
            let line = error.span().map_or(1, |span| 1 + text[..span.start].matches('\n').count());
            format!("line {line}: {}", error.message().replace('\n', "; "))
        })?;
        let mut patterns = Vec::new();
        for (name, value) in &table {
            for pattern in value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice) {
                match pattern.as_str() {
                    Some(pattern) if pattern.contains(char::is_alphanumeric) => {
                        patterns.push((name.clone(), pattern.into()))
                    }
                    _ => return Err(format!("`{name}`: expected a part of a message, or a list of such texts")),
                }
            }
        }
        Ok(Known(patterns))
    }

    /// Returns the name of the first pattern that is part of one of `texts`. In a pattern, `*` stands for anything.
    pub(crate) fn name_of(&self, texts: &[&str]) -> Option<String> {
        let is_part = |pattern: &str, text: &str| {
            pattern.split('*').try_fold(text, |rest, part| Some(&rest[rest.find(part)? + part.len()..])).is_some()
        };
        let matching = self.0.iter().find(|(_, pattern)| texts.iter().any(|text| is_part(pattern, text)));
        matching.map(|(name, _)| name.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(detail: &str, known: &str) -> Found {
        Found::of(Violation::safety("serializability", 0, detail.into()), &Known::parse(known).expect("it is valid"))
    }

    #[test]
    fn a_signature_leaves_out_the_request() {
        let [one, other] =
            ["operation 7 (get \"a\"): it counts 1 keys", "operation 9 (txn if mod(a) > 3): it counts 4 keys"];
        assert_eq!(found(one, "").signature, "safety serializability: operation #: it counts # keys");
        assert_eq!(found(one, "").signature, found(other, "").signature);
    }

    #[test]
    fn a_pattern_is_a_part_of_the_signature_or_of_the_message() {
        let name = |known| found("operation 7 (get \"a\"): it counts 1 keys", known).known_as;
        assert_eq!(name("one = 'operation #: it counts'"), Some("one".into()));
        assert_eq!(name("'a b' = ['watches', 'serializability:*(get*counts']"), Some("a b".into()));
        assert_eq!(name("one = 'counts*get'"), None);
        for wrong in ["one = '*'", "one = 1", "[one]", "one"] {
            assert!(Known::parse(wrong).is_err(), "{wrong}");
        }
    }
}
