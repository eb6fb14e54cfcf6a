//! Loads scenarios from the built-in catalogue or from TOML files. The catalogue is embedded in the binary, so an
//! installed `detcd-sim` needs no source checkout.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Write as _};
use std::path::Path;

use detcd_core::digest::Digest;
use detcd_sim::scenario::{Scenario, closest, nearest};

use crate::coverage_marks;
use crate::extension::{Extension, Level};
use crate::usage::UsageError;

/// A parsed scenario together with its TOML text, which is copied into failure files.
#[derive(Clone, Debug)]
pub struct Source {
    /// The parsed scenario.
    pub scenario: Scenario,
    /// The complete text of the scenario file.
    pub toml: String,
}

impl Source {
    /// Returns whether this is a built-in scenario.
    pub fn is_of_catalogue(&self) -> bool {
        self.must_fail() || built_in().any(|(_, text)| *text == self.toml)
    }

    /// Returns a checksum of the TOML text.
    pub fn checksum(&self) -> String {
        Digest::of(self.toml.as_bytes()).to_string()
    }

    /// Returns whether this is the canary scenario [`MUST_FAIL`]. Both its `name` and its `why` must match, so that a
    /// user's scenario of the same name does not get the injected failure.
    pub fn must_fail(&self) -> bool {
        let Scenario { name, why, .. } = &self.scenario;
        MUST_FAIL_TEXT.starts_with(&format!("name = {name:?}\nwhy = {why:?}\n"))
    }
}

/// The scenario of the tutorial. It runs only on request.
pub(crate) const FAILS_BY_DESIGN: &str = "ignored-fsync";

/// The name of the canary scenario, which always fails by design. `detcd-sim list` does not show it.
pub const MUST_FAIL: &str = "must-fail";

const MUST_FAIL_TEXT: &str = "name = \"must-fail\"
why = \"A campaign that does not report this failure reports none.\"
nodes = 3

[phases]
warmup_ms = 1_000
faults_ms = 2_000
";

macro_rules! embedded {
    ($($name:literal)*) => {
        /// Name and text of each file in `scenarios/catalogue`, in the order in which they are listed and run.
        const EMBEDDED: &[(&str, &str)] =
            &[$(($name, include_str!(concat!("../catalogue/", $name, ".toml")))),*];
    };
}

embedded! {
    "calm"
    "leader-partition"
    "lost-tails"
    "one-way-cut"
    "crash-storm"
    "power-loss-all"
    "slow-disk"
    "sluggish-disks"
    "disk-errors"
    "rotten-disks"
    "key-changes"
    "emptied-disks"
    "changing-members"
    "interrupted-changes"
    "interrupted-snapshots"
    "small-members"
    "large-stores"
    "full-disk"
    "late-clocks"
    "partial-partitions"
    "clock-skew"
    "client-churn"
    "locks"
    "alarms"
    "users"
    "archive"
    "lossy-link"
    "stalled-fsync"
    "three-regions"
    "slow-snapshot"
    "replace-dead-member"
    "quota-exceeded"
    "quota-raised"
    "unstarted-member"
    "compacted-delete"
    "lease-after-failover"
    "lone-learner"
    "two-of-five-down"
    "leader-killed"
    "leader-deaf"
    "stranded-member"
    "preferred-leader"
    "drills"
    "swarm"
    "ignored-fsync"
    "server-drills"
    "server-swarm"
    "operator-swarm"
    "operator-sequences"
    "replace-member"
    "restore-backup"
    "force-new-cluster"
    "overload-swarm"
    "mixed-swarm"
    "clients"
    "healthy"
}

/// Returns the name and text of each built-in scenario.
fn built_in() -> impl Iterator<Item = &'static (&'static str, &'static str)> {
    EMBEDDED.iter().chain(Extension::installed().map_or(&[][..], |extension| extension.catalogue))
}

/// Returns whether a built-in scenario has this name.
pub(crate) fn has(name: &str) -> bool {
    built_in().any(|(known, _)| *known == name)
}

/// Returns the built-in scenarios of all levels, including those that another program must run.
pub(crate) fn of_all_levels() -> Result<Vec<Source>, UsageError> {
    built_in().map(|(name, text)| parse_any_level(&format!("{name}.toml"), text)).collect()
}

/// Returns the built-in scenarios that this process can run, and that should pass.
///
/// # Errors
/// Fails if a built-in scenario does not parse, which a test rules out.
pub fn all() -> Result<Vec<Source>, UsageError> {
    let mut sources = of_all_levels()?;
    sources.retain(|source| Level::missing_for(&source.scenario).is_none() && source.scenario.name != FAILS_BY_DESIGN);
    Ok(sources)
}

/// Loads the scenarios in `wanted`, each given as a built-in name or a file path. Returns all built-in scenarios if
/// `wanted` is empty.
///
/// # Errors
/// Fails if a name is unknown, a file is unreadable or invalid, or two scenarios have the same name.
pub fn select(wanted: &[String]) -> Result<Vec<Source>, UsageError> {
    if wanted.is_empty() {
        return all();
    }
    let mut by_name: BTreeMap<String, &str> = BTreeMap::new();
    let mut sources = Vec::new();
    for argument in wanted {
        let source = one(argument)?;
        if let Some(other) = by_name.insert(source.scenario.name.clone(), argument) {
            let name = &source.scenario.name;
            return Err(UsageError(format!("'{other}' and '{argument}' both name the scenario '{name}'")));
        }
        sources.push(source);
    }
    Ok(sources)
}

/// Loads one scenario, given as a built-in name or as the path of a `.toml` file.
///
/// # Errors
/// Fails if the name is unknown, or if the file is unreadable or invalid.
pub fn one(argument: &str) -> Result<Source, UsageError> {
    runnable(argument, one_of_any_level(argument)?)
}

/// Loads one scenario like [`one`], even if another program must run it.
#[doc(hidden)]
pub fn one_of_any_level(argument: &str) -> Result<Source, UsageError> {
    if argument == MUST_FAIL {
        return parse_any_level(argument, MUST_FAIL_TEXT);
    }
    if let Some((name, text)) = built_in().find(|(name, _)| name.eq_ignore_ascii_case(argument)) {
        return parse_any_level(&format!("{name}.toml"), text);
    }
    if Path::new(argument).extension().is_some_and(|extension| extension == "toml") {
        let text = fs::File::open(argument)
            .and_then(detcd_history::input::text)
            .map_err(|error| UsageError(format!("{argument}: {error}")))?;
        let source = parse_any_level(argument, &text)?;
        // This is not part of `parse`, because a failure file from another build may name a mark that no longer exists.
        check_marks(argument, &source).map_err(UsageError)?;
        return Ok(source);
    }
    let names: Vec<&str> = built_in().map(|(name, _)| *name).collect();
    let hint = match closest(argument, names.iter().copied()) {
        Some(name) => format!("did you mean `{name}`?"),
        None => format!("the nearest are `{}`", nearest(argument, names).join("`, `")),
    };
    Err(UsageError(format!(
        "no scenario '{argument}' is built in; expected a .toml file or a name from `list`; {hint}"
    )))
}

/// Loads one scenario like [`one`], for a command that only the core level has.
///
/// # Errors
/// Also fails if the scenario has a `[server]` or `[releases]` section.
pub fn one_of_core_level(argument: &str) -> Result<Source, UsageError> {
    let source = one_of_any_level(argument)?;
    match Level::of(&source.scenario) {
        Some(Level { section, .. }) => {
            let what = format!("this command does not support a `[{section}]` section, nor the faults that need one");
            Err(UsageError(format!("{argument}: {what}")))
        }
        None => Ok(source),
    }
}

/// Prints the warnings about a user's scenario to stderr. A shrunk scenario only repeats those of its original.
pub fn warn_about(source: &Source) {
    let Source { scenario, toml } = source;
    let warnings = match scenario.only {
        _ if source.is_of_catalogue() => Vec::new(),
        // The shrinker leaves fields without an effect. But 0.4.0 placed no members, so its runs differ.
        Some(_) => Vec::from_iter(scenario.placement_warning()),
        None => [scenario.warnings(), scenario.warnings_about_places(toml)].concat(),
    };
    for warning in warnings {
        let _ = writeln!(io::stderr(), "warning: {}: {warning}", scenario.name);
    }
}

/// Checks that every coverage mark that `source` expects exists. The error names the offending line of `file_name`.
fn check_marks(file_name: &str, source: &Source) -> Result<(), String> {
    source.scenario.expect.marks.iter().try_for_each(|mark| {
        let line = source.toml.lines().position(|line| line.contains(mark.as_str()));
        let location = line.map_or(String::new(), |line| format!(":{}", line + 1));
        coverage_marks::check(mark).map_err(|what| format!("{file_name}{location}: expect.marks: {what}"))
    })
}

/// Parses a scenario from TOML text. `file_name` is only used in error messages.
///
/// # Errors
/// Returns a line for each error, with the file name, the line number and the allowed values.
pub fn parse(file_name: &str, text: &str) -> Result<Source, UsageError> {
    runnable(file_name, parse_any_level(file_name, text)?)
}

/// Parses a scenario like [`parse`], even if another program must run it.
#[doc(hidden)]
pub fn parse_any_level(file_name: &str, text: &str) -> Result<Source, UsageError> {
    let scenario = Scenario::parse_with_all_errors(file_name, text)
        .map_err(|errors| UsageError(Vec::from_iter(errors.iter().map(ToString::to_string)).join("\n")))?;
    Ok(Source { scenario, toml: text.to_string() })
}

/// Returns `source` if this process can run it.
fn runnable(file_name: &str, source: Source) -> Result<Source, UsageError> {
    match Level::missing_for(&source.scenario) {
        Some(Level { section, advice, .. }) => {
            let is_for_program = Extension::installed().is_some_and(|extension| extension.section == "program");
            if is_for_program {
                check_steps_beside_program(file_name, source.scenario)?;
            }
            let advice = if is_for_program { "to test a program, replace it with `[program]`" } else { advice };
            Err(UsageError(format!("{file_name}: the scenario has a `[{section}]` section; {advice}")))
        }
        None => Ok(source),
    }
}

/// Names a step that `[program]` would refuse. An operator's step implies `[server]`, so the file may not have one.
fn check_steps_beside_program(file_name: &str, mut scenario: Scenario) -> Result<(), UsageError> {
    scenario.server = None;
    scenario.program.get_or_insert_default();
    scenario.first_step_problem().map_or(Ok(()), |(line, what)| {
        Err(UsageError(format!("{file_name}:{line}: this step cannot run beside a program: {what}")))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_file_of_the_folder_is_embedded() {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("catalogue");
        let files = fs::read_dir(folder).expect("the folder is there");
        let mut files: Vec<String> =
            files.map(|file| file.expect("it can be read").file_name().to_string_lossy().into_owned()).collect();
        files.sort();
        let mut embedded: Vec<String> = EMBEDDED.iter().map(|(name, _)| format!("{name}.toml")).collect();
        embedded.sort();
        assert_eq!(files, embedded);
    }

    #[test]
    fn every_scenario_is_named_as_its_file_and_says_why() {
        for ((name, _), source) in EMBEDDED.iter().zip(of_all_levels().expect("the catalogue is right")) {
            assert_eq!(source.scenario.name, *name);
            assert!(source.scenario.why.ends_with('.'), "{name}: {:?} is a sentence", source.scenario.why);
            // The work of a program under test is its own, and steps have their own expectations.
            let Scenario { expect, program, steps, .. } = &source.scenario;
            assert!(
                expect.ops > 0 || program.is_some() || steps.iter().any(|step| step.expect.is_some()),
                "{name} expects some work"
            );
            assert_eq!(check_marks(name, &source), Ok(()));
        }
    }

    #[test]
    fn a_scenario_can_be_loaded_from_a_file() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("mine.toml");
        fs::write(&path, "name = \"mine\"\nwhy = \"To see.\"\nnodes = 3\n").expect("written");
        let path = path.to_string_lossy().into_owned();
        let names = |wanted: &[String]| -> Vec<String> {
            select(wanted).expect("they are right").into_iter().map(|source| source.scenario.name).collect()
        };
        assert_eq!(names(&["swarm".to_string(), path.clone()]), ["swarm", "mine"]);
        assert_eq!(names(&[]).last().map(String::as_str), Some("swarm"), "other levels run only on request");
        let error = select(&[path.clone(), path]).expect_err("twice the same");
        assert!(error.0.contains("both name the scenario 'mine'"), "{error}");
    }

    #[test]
    fn the_error_for_an_unknown_name_has_the_nearest_one() {
        let error = one("clam").expect_err("there is no such scenario");
        assert!(
            error.0.starts_with(
                "no scenario 'clam' is built in; expected a .toml file or a name from `list`; did you mean `calm`?"
            ),
            "{error}"
        );
    }
}
