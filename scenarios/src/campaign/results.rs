//! The JSON Lines format of campaign results. Each session (one invocation of `detcd-sim run`) writes a header line,
//! followed by one line per run in the format of `run --json`.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::sync::OnceLock;

use detcd_sim::tested::{NO_EFFECT, Tested};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::campaign::run_result::{Measurements, RunResult, Verdict};
use crate::campaign::runner::RunOutcome;
use crate::campaign::seeds::SeedRange;
use crate::campaign::seeds::Seeds;
use crate::campaign::signature::signature;
use crate::catalogue::Source;
use crate::failure::Build;

/// The name of the format, which every session header has.
const FORMAT: &str = "detcd-campaign";

/// The version of the format that this build writes and reads.
const VERSION: u64 = 1;

/// Identifies the commit that a build was made from. Commits are ordered by time, so newer ones compare greater.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Commit {
    /// The commit time in seconds since the Unix epoch, or 0 if it is unknown.
    pub at_s: u64,
    /// The commit hash, or the label given with `--commit`.
    pub name: String,
}

impl FromStr for Commit {
    type Err = std::convert::Infallible;

    /// Parses `SECONDS NAME`, or a name alone.
    fn from_str(text: &str) -> Result<Commit, Self::Err> {
        let timed = text.split_once(' ').and_then(|(at_s, name)| Some((at_s.parse().ok()?, name)));
        let (at_s, name) = timed.unwrap_or((0, text));
        Ok(Commit { at_s, name: name.to_string() })
    }
}

impl fmt::Display for Commit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.name.as_str(), self.at_s) {
            ("", _) => f.write_str("unknown commit"),
            (name, 0) => f.write_str(name),
            (name, at_s) => write!(f, "{at_s} {name}"),
        }
    }
}

static STAMP: OnceLock<&str> = OnceLock::new();

impl Commit {
    /// Sets the commit of the running build, to the result of `detcd_commit::commit!()` in the program's `main`.
    pub fn stamp(text: &'static str) {
        STAMP.get_or_init(|| text);
    }

    /// Returns the commit of the running build. It is empty unless the program has called [`Commit::stamp`], and its
    /// build had a Git repository or `DETCD_COMMIT`.
    pub fn of_this_build() -> Commit {
        STAMP.get().and_then(|text| text.parse().ok()).unwrap_or_default()
    }
}

/// The line that starts each session of a campaign. It records the build, the scenarios and the seeds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SessionHeader {
    format: String,
    version: u64,
    /// The commit of the build, in the text form of [`Commit`].
    pub commit: String,
    /// The build that ran the session.
    pub build: Build,
    /// The names of the scenarios, in the order in which they are run on each seed.
    pub scenarios: Vec<String>,
    /// A checksum of each scenario file. Empty in results that older builds wrote.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub texts: Vec<String>,
    /// The first seed.
    pub first_seed: u64,
    /// The end of the seed range (exclusive), or `None` if the seeds are unbounded.
    pub end_seed: Option<u64>,
    /// The shard, as `I/N`.
    pub shard: String,
}

impl SessionHeader {
    /// Creates the header for a session of the running build.
    pub fn new(commit: &Commit, sources: &[Source], seeds: Seeds, shard: String) -> SessionHeader {
        let scenarios = sources.iter().map(|source| source.scenario.name.clone()).collect();
        let texts = sources.iter().map(Source::checksum).collect();
        let (first_seed, end_seed) = match seeds {
            Seeds::Range(SeedRange { start, end }) => (start, Some(end)),
            Seeds::From(start) => (start, None),
        };
        let format = FORMAT.to_string();
        let commit = commit.to_string();
        let build = Build::for_scenarios(sources.iter().map(|source| &source.scenario));
        SessionHeader { format, version: VERSION, commit, build, scenarios, texts, first_seed, end_seed, shard }
    }

    /// Returns whether this session resumes the campaign that began with `first`: same seeds, scenarios and shard.
    pub fn continues(&self, first: &SessionHeader) -> bool {
        let campaign = |head: &SessionHeader| (head.first_seed, head.end_seed);
        campaign(self) == campaign(first) && self.scenarios == first.scenarios && self.shard == first.shard
    }

    /// Returns the seeds of the whole campaign.
    pub fn seeds(&self) -> Seeds {
        match self.end_seed {
            Some(end) => Seeds::Range(SeedRange { start: self.first_seed, end }),
            None => Seeds::From(self.first_seed),
        }
    }
}

/// The record of one run, as `run --json` prints it and a campaign stores it. It has all that a summary needs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunRecord {
    /// The statistics and the verdict of the run.
    #[serde(flatten)]
    pub row: RunResult,
    /// The requirements of the scenario's `[expect]` section that the run did not meet.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub shortfalls: Vec<String>,
    /// The number of times that each coverage mark was hit.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub marks: BTreeMap<String, u64>,
    /// The failure signature, if the run failed: the verdict, the checker and the message without its numbers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signature: Option<String>,
    /// Set only for the canary run: whether its failure was reported correctly.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub planted: Option<bool>,
    /// The impact, the costs and the knobs. `None` if the run did not end, and in results that older builds wrote.
    #[serde(flatten)]
    pub measured: Option<Measurements>,
}

impl RunRecord {
    /// Creates the record of a finished run.
    pub fn of(outcome: &RunOutcome) -> RunRecord {
        let row = outcome.row.clone();
        let shortfalls = outcome.shortfalls.clone();
        let marks = outcome.marks.iter().map(|(mark, count)| (mark.to_string(), *count)).collect();
        // A timeout, or a panic of the simulator, leaves no report.
        let has_figures = row.events > 0 || outcome.measured != Measurements::default();
        RunRecord {
            signature: signature_of(&row),
            row,
            shortfalls,
            marks,
            planted: None,
            measured: has_figures.then(|| outcome.measured.clone()),
        }
    }

    /// Returns whether the run has tested something, has met the minimums of `[expect]`, and has tested its bounds.
    pub fn is_valid(&self) -> bool {
        self.lack().is_none()
    }

    /// Returns why the run has tested too little. Older builds stored the facts for that, but not the reason.
    fn lack(&self) -> Option<String> {
        let measured = self.measured.as_ref();
        let untested_bounds = measured.map(|it| it.untested.clone()).unwrap_or_default();
        let stored =
            Tested { has_calls: true, shortfalls: self.shortfalls.clone(), untested_bounds, ..Tested::default() };
        measured.and_then(|it| it.inconclusive.clone()).or_else(|| stored.why_inconclusive())
    }

    /// Returns why a run that has not failed is inconclusive, if it is.
    pub(crate) fn why_inconclusive(&self) -> Option<String> {
        if self.row.verdict == Verdict::Ok { self.lack() } else { None }
    }

    /// Returns the figures that a comparison of runs may use. Those of a run that has met none of its faults flatter.
    pub(crate) fn comparable(&self) -> Option<&Measurements> {
        self.measured.as_ref().filter(|measured| measured.inconclusive.as_deref() != Some(NO_EFFECT))
    }

    /// Returns the lines that qualify the verdict: what was not tested, and the other warnings.
    pub(crate) fn remarks(&self) -> Vec<(&'static str, &str)> {
        let Some(Measurements { warnings, not_tested, .. }) = &self.measured else { return Vec::new() };
        let warnings = warnings.iter().filter(|what| !not_tested.contains(what)).map(|what| ("warning", &**what));
        not_tested.iter().map(|what| ("not tested", &**what)).chain(warnings).collect()
    }

    /// Returns the failure signature, or `None` if the run passed. It is computed for older records that have none.
    pub fn signature(&self) -> Option<String> {
        self.signature.clone().or_else(|| signature_of(&self.row))
    }
}

/// Returns a warning without the numbers that differ from seed to seed. The number of a fault stays.
pub(crate) fn kind_of_reason(text: &str) -> String {
    let (fault, rest) = text.split_once(" (`").unwrap_or(("", text));
    format!("{fault}{}", rest.replace(char::is_numeric, ""))
}

/// Returns the failure signature of a run, or `None` if the run passed.
pub fn signature_of(row: &RunResult) -> Option<String> {
    if row.verdict == Verdict::Ok {
        return None;
    }
    let text = |field: &Option<String>| field.clone().unwrap_or_default();
    Some(signature(row.verdict, &text(&row.checker), &text(&row.detail)))
}

/// A line of a results file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Line {
    /// The start of a session.
    Head(Box<SessionHeader>),
    /// The record of one run.
    Run(Box<RunRecord>),
}

/// Returns whether `line` marks the end of a results file: it is empty, or a partial line left by a killed process.
pub fn is_torn(line: &[u8]) -> bool {
    !line.ends_with(b"\n") && matches!(line.first(), None | Some(b'{' | 0))
}

impl Line {
    /// Parses a line of a campaign's results file, or of the output of `run --json`.
    ///
    /// # Errors
    /// Fails if the line is neither a session header of a supported version nor a run record.
    pub fn parse(text: &str) -> Result<Line, String> {
        let neither = |error: serde_json::Error| format!("neither a session header nor a run record: {error}");
        let value: Value = serde_json::from_str(text).map_err(neither)?;
        if value.get("format").is_none() {
            return serde_json::from_value(value).map(|record| Line::Run(Box::new(record))).map_err(neither);
        }
        if value["format"] != FORMAT {
            return Err(format!("the format is {}, not \"{FORMAT}\"", value["format"]));
        }
        if value["version"] != VERSION {
            let version = &value["version"];
            return Err(format!("unsupported results format version {version}; this build reads version {VERSION}"));
        }
        serde_json::from_value(value).map(|head| Line::Head(Box::new(head))).map_err(neither)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalogue;

    #[test]
    fn lines_come_back_as_they_were_written() {
        let calm = catalogue::one("calm").expect("there is one");
        let head = SessionHeader::new(&Commit::of_this_build(), &[calm], Seeds::From(u64::MAX), "1/1".into());
        let line = serde_json::to_string(&head).expect("JSON");
        assert_eq!(Line::parse(&line), Ok(Line::Head(Box::new(head))));
        let row = RunResult {
            seed: u64::MAX,
            verdict: Verdict::Crash,
            checker: Some("no-panic".into()),
            detail: Some("m1 panicked".into()),
            ..RunResult::default()
        };
        let marks = BTreeMap::from([("log: rotated".to_string(), 3)]);
        let record = RunRecord { signature: signature_of(&row), row: row.clone(), marks, ..RunRecord::default() };
        let line = serde_json::to_string(&record).expect("JSON");
        assert_eq!(Line::parse(&line), Ok(Line::Run(Box::new(record))));
        // Older output of `run --json` has only the row.
        let line = serde_json::to_string(&row).expect("JSON");
        let Ok(Line::Run(record)) = Line::parse(&line) else { panic!("it is a run") };
        assert_eq!(record.signature().as_deref(), Some("crash no-panic: m# panicked"));
    }

    #[test]
    fn other_lines_are_refused() {
        assert!(Line::parse("{}").expect_err("it is empty").starts_with("neither"));
        assert!(Line::parse("{\"format\":\"x\"}").expect_err("it is something else").contains("\"x\""));
        assert!(Line::parse("{\"format\":\"detcd-campaign\",\"version\":2}").expect_err("newer").contains("version 2"));
    }

    #[test]
    fn newer_commits_are_greater() {
        let commit = |text: &str| text.parse::<Commit>().expect("any text is a commit");
        assert!(commit("1790000000 abc") > commit("999999999 def"));
        assert!(commit("1 abc") > commit("abc") && commit("abc") > commit(""));
        assert_eq!(commit("12 abc").to_string(), "12 abc");
        assert_eq!(commit("my build").to_string(), "my build");
    }
}
