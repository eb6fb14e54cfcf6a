//! Loads planted bugs. Each is a patch, `scenarios/bugs/SLUG.patch`, with a description in `SLUG.toml`.

use std::fs;
use std::path::{Path, PathBuf};

use detcd_sim::check::drills;
use serde::{Deserialize, Serialize};

use crate::usage::UsageError;

/// A planted bug: a patch that introduces a known defect, and the checkers that are expected to catch it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlantedBug {
    /// The name of the bug, which is also the stem of its file names.
    pub slug: String,
    /// The unified diff, relative to the workspace root. Paths under `raft/` refer to raft-rs.
    pub patch: String,
    /// A description of the defect. Empty for a patch that has no description file.
    pub what: String,
    /// The checkers that may catch the bug; any one of them suffices. If empty, every checker is accepted.
    pub expect: Vec<String>,
    /// For a bug that is hard to find, the conditions that must coincide to trigger it.
    pub hard: Option<String>,
}

/// The scenarios that together have all checkers of the core level. Only the second has the drills.
pub const SCENARIOS: [&str; 2] = ["swarm", "drills"];
/// The same at the server level. Each of the later ones has checkers of its own.
pub const SERVER_SCENARIOS: [&str; 5] =
    ["server-swarm", "operator-swarm", "operator-sequences", "overload-swarm", "server-drills"];
const OPERATOR_CHECKERS: &[&str] = &["promised-data", "split-brain", "procedures", "identity"];
const OVERLOAD_CHECKERS: &[&str] = &["fairness", "backlog", "refusals", "alarm-exit", "goodput"];

/// The simulator that searches for a bug.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    /// `detcd-sim`.
    #[default]
    Core,
    /// `detcd-server-sim`.
    Server,
}

impl Level {
    /// Both levels.
    pub const ALL: [Level; 2] = [Level::Core, Level::Server];

    /// Returns the directory of the level's bugs, relative to the workspace.
    pub fn directory(self) -> &'static str {
        match self {
            Level::Core => "scenarios/bugs",
            Level::Server => "testbed/server-sim/bugs",
        }
    }
}

/// The contents of `SLUG.toml`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Description {
    what: String,
    /// The real system or paper in which this bug occurred. It is only documentation.
    #[serde(rename = "source")]
    _source: String,
    expect: Vec<String>,
    hard: Option<String>,
}

impl PlantedBug {
    /// Loads the planted bugs named in `slugs` from `directory`, sorted by name. Loads all of them if `slugs` is empty.
    ///
    /// # Errors
    /// Fails if a name is unknown, or if a patch or description is unreadable or invalid.
    pub fn all(directory: &Path, slugs: &[String]) -> Result<Vec<PlantedBug>, UsageError> {
        let entries =
            fs::read_dir(directory).map_err(|error| UsageError(format!("{}: {error}", directory.display())))?;
        let patches = entries.filter_map(|entry| Some(entry.ok()?.path()));
        let mut patches: Vec<PathBuf> = patches.filter(|path| path.extension().is_some_and(|e| e == "patch")).collect();
        patches.sort();
        let known: Vec<String> = patches.iter().map(|patch| stem(patch)).collect();
        if let Some(unknown) = slugs.iter().find(|slug| !known.contains(slug)) {
            return Err(UsageError(format!("unknown planted bug '{unknown}'; expected one of: {}", known.join(", "))));
        }
        let wanted = patches.into_iter().filter(|patch| slugs.is_empty() || slugs.contains(&stem(patch)));
        wanted.map(PlantedBug::described).collect()
    }

    /// Loads a patch file that has no description. Any checker is accepted as catching it.
    ///
    /// # Errors
    /// Fails if the file cannot be read.
    pub fn undescribed(patch: &Path) -> Result<PlantedBug, UsageError> {
        Ok(PlantedBug { slug: stem(patch), patch: read(patch)?, what: String::new(), expect: Vec::new(), hard: None })
    }

    fn described(patch: PathBuf) -> Result<PlantedBug, UsageError> {
        let path = patch.with_extension("toml");
        let wrong = |why: String| UsageError(format!("{}: {}", path.display(), why.lines().next().unwrap_or_default()));
        let text = fs::read_to_string(&path).map_err(|error| wrong(error.to_string()))?;
        let description: Description = toml::from_str(&text).map_err(|error| wrong(error.message().to_string()))?;
        if description.expect.is_empty() {
            return Err(wrong("`expect` names no checker".to_string()));
        }
        let Description { what, expect, hard, .. } = description;
        Ok(PlantedBug { slug: stem(&patch), patch: read(&patch)?, what, expect, hard })
    }

    /// Returns whether `checker` is one of the checkers that are expected to catch this bug.
    pub fn expects(&self, checker: &str) -> bool {
        self.expect.is_empty() || self.expect.iter().any(|expected| expected == checker)
    }

    /// Returns those of [`SCENARIOS`] that have a checker that is expected to catch this bug. A bug that only
    /// `archive` or `latency` catches gets a scenario of its own, because few runs of `swarm` have these checkers.
    pub fn scenarios(&self) -> &'static [&'static str] {
        match &self.expect[..] {
            [only] if only == "archive" => &["archive"],
            [only] if only == "latency" => &["calm"],
            _ => self.scenarios_of(&SCENARIOS, &[&[drills::NAME]]),
        }
    }

    /// Returns those of [`SERVER_SCENARIOS`] that have a checker that is expected to catch this bug.
    pub fn server_scenarios(&self) -> &'static [&'static str] {
        self.scenarios_of(
            &SERVER_SCENARIOS,
            &[OPERATOR_CHECKERS, OPERATOR_CHECKERS, OVERLOAD_CHECKERS, &["server-drills"]],
        )
    }

    /// `own_checkers` lists, for each scenario after the first, the checkers that the first lacks.
    fn scenarios_of(&self, scenarios: &'static [&'static str], own_checkers: &[&[&str]]) -> &'static [&'static str] {
        let places = self.expect.iter().flat_map(|checker| {
            let has_it = |own: &&[&str]| own.contains(&checker.as_str());
            [own_checkers.iter().position(has_it), own_checkers.iter().rposition(has_it)]
                .map(|at| at.map_or(0, |at| at + 1))
        });
        places.clone().min().zip(places.max()).map_or(scenarios, |(first, last)| &scenarios[first..=last])
    }
}

fn read(path: &Path) -> Result<String, UsageError> {
    fs::read_to_string(path).map_err(|error| UsageError(format!("{}: {error}", path.display())))
}

fn stem(path: &Path) -> String {
    path.file_stem().map(|stem| stem.to_string_lossy().into_owned()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::zoo::tree::Tree;

    fn folder_with(files: &[(&str, &str)]) -> tempfile::TempDir {
        let directory = tempfile::tempdir().expect("a folder");
        for (name, text) in files {
            fs::write(directory.path().join(name), text).expect("it is written");
        }
        directory
    }

    const GOOD: &str = "what = \"w\"\nsource = \"s\"\nexpect = [\"a\", \"b\"]\n";

    #[test]
    fn plants_are_found_by_name_in_order() {
        let directory = folder_with(&[("b.patch", ""), ("b.toml", GOOD), ("a.patch", ""), ("a.toml", GOOD)]);
        let slugs = |wanted: &[String]| -> Vec<String> {
            PlantedBug::all(directory.path(), wanted)
                .expect("they are fine")
                .into_iter()
                .map(|plant| plant.slug)
                .collect()
        };
        assert_eq!(slugs(&[]), ["a", "b"]);
        assert_eq!(slugs(&["b".to_string()]), ["b"]);
        let error = PlantedBug::all(directory.path(), &["c".to_string()]).expect_err("there is no c");
        assert_eq!(error.0, "unknown planted bug 'c'; expected one of: a, b");
    }

    #[test]
    fn a_bug_is_searched_for_in_the_scenarios_that_have_its_checkers() {
        let bug = |expect: &[&str]| {
            let expect = expect.iter().map(ToString::to_string).collect();
            PlantedBug { slug: "a".into(), patch: String::new(), what: String::new(), expect, hard: None }
        };
        assert_eq!(bug(&["readiness"]).server_scenarios(), ["server-swarm"]);
        assert_eq!(bug(&["split-brain", "procedures"]).server_scenarios(), ["operator-swarm", "operator-sequences"]);
        assert_eq!(bug(&["backlog"]).server_scenarios(), ["overload-swarm"]);
        let scenarios = |expect: &[&str]| bug(expect).scenarios();
        assert_eq!(scenarios(&["leases"]), ["swarm"]);
        assert_eq!(scenarios(&["drills"]), ["drills"]);
        assert_eq!(scenarios(&["drills", "work"]), ["swarm", "drills"]);
        assert_eq!(scenarios(&["archive"]), ["archive"]);
        assert_eq!(scenarios(&[]), ["swarm", "drills"]);
        let has_drills = |name| crate::catalogue::one(name).expect("it is built in").scenario.drills;
        assert_eq!(SCENARIOS.map(has_drills), [false, true]);
    }

    #[test]
    fn a_description_may_say_why_the_bug_is_hard_to_find() {
        let hard = format!("{GOOD}hard = \"h\"\n");
        let directory = folder_with(&[("a.patch", ""), ("a.toml", &hard), ("b.patch", ""), ("b.toml", GOOD)]);
        let plants = PlantedBug::all(directory.path(), &[]).expect("they are fine");
        assert_eq!(plants.into_iter().map(|plant| plant.hard).collect::<Vec<_>>(), [Some("h".to_string()), None]);
    }

    #[test]
    fn a_description_needs_its_three_fields_and_no_unknown_one() {
        for wrong in ["what = \"w\"\nsource = \"s\"\nexpect = []\n", "what = \"w\"\n", &format!("{GOOD}more = 1\n")] {
            let directory = folder_with(&[("a.patch", ""), ("a.toml", wrong)]);
            let error = PlantedBug::all(directory.path(), &[]).expect_err("it is wrong");
            assert!(error.0.contains("a.toml") && !error.0.contains('\n'), "{error}");
        }
    }

    #[test]
    fn every_planted_bug_of_the_project_is_described() {
        let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("bugs");
        let plants = PlantedBug::all(&directory, &[]).expect("they are fine");
        assert!(plants.iter().all(|plant| !plant.what.is_empty()));
        let described = fs::read_dir(&directory).expect("the folder is there");
        let described =
            described.filter(|e| e.as_ref().is_ok_and(|e| e.path().extension().is_some_and(|x| x == "toml")));
        assert_eq!(described.count(), plants.len(), "each description has a patch");
    }

    #[test]
    fn every_planted_bug_of_the_project_still_fits_the_tree_and_gets_a_switch() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        let tree = Tree::of(&root).expect("raft-rs is where cargo put it");
        let all = |level: Level| PlantedBug::all(&root.join(level.directory()), &[]).expect("they are fine");
        let plants: Vec<_> = Level::ALL.into_iter().flat_map(all).collect();
        let (_, switched) = tree.switches(&plants);
        assert_eq!(plants.iter().filter(|plant| switched.contains(&plant.slug)).count(), switched.len(), "same slug");
        for plant in plants {
            let fits = tree.patched(&plant.patch);
            assert!(fits.is_ok(), "{}: {}", plant.slug, fits.expect_err("looked at"));
            assert!(switched.contains(&plant.slug), "{}: only change the bodies of functions, or add some", plant.slug);
        }
    }

    #[test]
    fn every_expected_checker_of_the_project_exists() {
        let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("bugs");
        let known = detcd_sim::check::names();
        for plant in PlantedBug::all(&directory, &[]).expect("they are fine") {
            let unknown = plant.expect.iter().find(|expected| !known.contains(&expected.as_str()));
            assert_eq!(unknown, None, "{}: there are {}", plant.slug, known.join(", "));
        }
    }
}
