//! Failure files, which contain everything that another process needs to reproduce a failed run and to verify that it
//! fails in the same way. A file is a JSON object with a format name, a version, a checksum and a body.

use std::collections::BTreeSet;
use std::fmt;
use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};

use detcd_core::digest::Digest;
use detcd_history::{Verdict, input};
use detcd_sim::Scenario;
use detcd_sim::run::{CrashPoint, RunOptions};
use detcd_sim::trail::DigestTrail;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::extension::Extension;

/// The name of the format, which is the first field of every file.
const FORMAT: &str = "detcd-failure";

/// The format version that this build writes and reads.
pub const VERSION: u64 = 1;

/// The contents of a failure file: the inputs of a failed run, and its result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Failure {
    /// The name of the scenario.
    pub scenario: String,
    /// The complete TOML text of the scenario, so that a replay does not depend on the catalogue.
    pub scenario_toml: String,
    /// The seed of the run.
    pub seed: u64,
    /// The IDs of planned client operations that the run omits.
    pub removed_ops: BTreeSet<u64>,
    /// The IDs of planned faults that the run omits.
    pub removed_faults: BTreeSet<u64>,
    /// A crash that `detcd-sim crashpoints` injected in addition to the scenario's faults.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub crash: Option<CrashPoint>,
    /// The build of the simulator that found the failure.
    pub build: Build,
    /// The violation that ended the run.
    pub verdict: Ending,
    /// The digest of all events of the run.
    pub digest: String,
    /// The number of events in the run.
    pub events: u64,
    /// Intermediate digests at regular intervals, which locate the point where a replay diverges.
    pub trail: DigestTrail,
}

/// The violation that ended a run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Ending {
    /// The kind of violation: safety, liveness or crash.
    pub kind: Verdict,
    /// The name of the checker that detected it.
    pub checker: String,
    /// A one-line description of the violation.
    pub detail: String,
    /// The simulated time of the violation, in nanoseconds.
    pub at_ns: u64,
}

/// Identifies a build of the simulator. The same seed may run differently if the sources differ, but it must run
/// identically under every Cargo profile.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Build {
    /// The package version.
    pub version: String,
    /// A digest of the source files that determine the course of a run.
    pub source: String,
    /// The Cargo profile.
    pub profile: String,
    /// The operating system and CPU architecture.
    pub target: String,
}

impl Build {
    /// Returns the description of the running build, with the source digest of the core level.
    pub fn this() -> Build {
        Build {
            version: env!("CARGO_PKG_VERSION").to_string(),
            source: env!("DETCD_SOURCE").to_string(),
            profile: env!("DETCD_PROFILE").to_string(),
            target: format!("{}-{}", std::env::consts::OS, std::env::consts::ARCH),
        }
    }

    /// Returns the description of the running build, with a source digest that covers the runs of all `scenarios`.
    #[doc(hidden)]
    pub fn for_scenarios<'a>(scenarios: impl IntoIterator<Item = &'a Scenario>) -> Build {
        let mut build = Build::this();
        if let Some(source) = scenarios.into_iter().find_map(Extension::source_for) {
            build.source = source.to_string();
        }
        build
    }
}

/// An error in reading or writing a failure file. Each variant displays as one line.
#[derive(Debug)]
pub enum FailureError {
    /// The file cannot be read or written.
    Io(PathBuf, std::io::Error),
    /// The file is not valid JSON, is truncated, or has an invalid body.
    Unreadable(PathBuf, String),
    /// The file is JSON, but not a failure file.
    Foreign(PathBuf),
    /// The file has an unsupported format version.
    Version(PathBuf, String),
    /// The checksum does not match the body.
    Checksum(PathBuf),
}

impl fmt::Display for FailureError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            FailureError::Io(path, error) => write!(f, "{}: {error}", path.display()),
            FailureError::Unreadable(path, why) => {
                write!(f, "{}: not a whole failure file: {why}", path.display())
            }
            FailureError::Foreign(path) => write!(f, "{}: not a failure file of detcd-sim", path.display()),
            FailureError::Version(path, version) => {
                let path = path.display();
                write!(f, "{path}: failure file of format version {version}; this build reads version {VERSION}")
            }
            FailureError::Checksum(path) => {
                write!(f, "{}: checksum mismatch; the file was changed or damaged", path.display())
            }
        }
    }
}

impl std::error::Error for FailureError {}

/// The top-level object of a failure file. The version comes before the body, whose format depends on it.
#[derive(Serialize)]
struct Envelope<'a> {
    format: &'static str,
    version: u64,
    checksum: String,
    body: &'a Value,
}

impl Failure {
    /// Returns the options that reproduce this run, including the digests that the replay is expected to match.
    pub fn options(&self) -> RunOptions {
        RunOptions {
            removed_ops: self.removed_ops.clone(),
            removed_faults: self.removed_faults.clone(),
            crash: self.crash.clone(),
            expected: Some(self.trail.clone()),
            ..RunOptions::default()
        }
    }

    /// Returns the file name that [`Failure::write`] uses. It is made of the scenario, the seed and any injected crash.
    pub fn file_name(&self) -> String {
        let crash = self.crash.as_ref().map_or(String::new(), |CrashPoint { machine, moment, image }| {
            let image = Digest::of(format!("{image:?}").as_bytes()).0 & 0xffff;
            format!("-{machine}-{moment}-{image:04x}")
        });
        format!("{}-{}{crash}.json", self.scenario, self.seed)
    }

    /// Writes the failure file atomically into `directory`, which is created if necessary, and returns its path. An
    /// existing file for the same scenario and seed is replaced.
    ///
    /// # Errors
    /// Fails if the directory or the file cannot be written.
    pub fn write(&self, directory: &Path) -> Result<PathBuf, FailureError> {
        let path = directory.join(self.file_name());
        let written = (|| {
            fs::create_dir_all(directory)?;
            let half = directory.join(format!(".{}.{}", self.file_name(), std::process::id()));
            let mut file = fs::File::create(&half)?;
            file.write_all(self.to_text().as_bytes())?;
            fs::rename(&half, &path)
        })();
        written.map_err(|error| FailureError::Io(path.clone(), error))?;
        Ok(path)
    }

    /// Reads a failure file and verifies its checksum.
    ///
    /// # Errors
    /// Fails if the file is unreadable, truncated, modified, or of another format or version.
    pub fn read(path: &Path) -> Result<Failure, FailureError> {
        let text =
            fs::File::open(path).and_then(input::text).map_err(|error| FailureError::Io(path.to_path_buf(), error))?;
        Failure::from_text(&text, path)
    }

    /// Serializes the failure to the text of a failure file.
    pub fn to_text(&self) -> String {
        let body = serde_json::to_value(self).expect("a failure is JSON");
        let envelope = Envelope { format: FORMAT, version: VERSION, checksum: checksum(&body), body: &body };
        let mut text = serde_json::to_string(&envelope).expect("a failure is JSON");
        text.push('\n');
        text
    }

    /// Parses the text of a failure file and verifies its checksum. `path` is only used in error messages.
    ///
    /// # Errors
    /// Fails if the text is truncated, modified, or of another format or version.
    pub fn from_text(text: &str, path: &Path) -> Result<Failure, FailureError> {
        let unreadable = |error: serde_json::Error| FailureError::Unreadable(path.to_path_buf(), error.to_string());
        let mut envelope: Value = serde_json::from_str(text).map_err(unreadable)?;
        if envelope["format"] != FORMAT {
            return Err(FailureError::Foreign(path.to_path_buf()));
        }
        if envelope["version"] != VERSION {
            return Err(FailureError::Version(path.to_path_buf(), envelope["version"].to_string()));
        }
        let body = envelope["body"].take();
        if envelope["checksum"] != checksum(&body) {
            return Err(FailureError::Checksum(path.to_path_buf()));
        }
        serde_json::from_value(body).map_err(unreadable)
    }
}

/// Hashes the body as compact JSON with sorted keys, so that reformatting a file does not invalidate it.
fn checksum(body: &Value) -> String {
    Digest::of(body.to_string().as_bytes()).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failure() -> Failure {
        Failure {
            scenario: "swarm".to_string(),
            scenario_toml: "name = \"swarm\"\n".to_string(),
            seed: u64::MAX,
            removed_ops: BTreeSet::from([7]),
            removed_faults: BTreeSet::new(),
            crash: None,
            build: Build::this(),
            verdict: Ending {
                kind: Verdict::Safety,
                checker: "acknowledged-writes".to_string(),
                detail: "revision 7 is gone".to_string(),
                at_ns: 12,
            },
            digest: Digest(1).to_string(),
            events: 99,
            trail: DigestTrail { stride: 64, points: vec![(u64::MAX, 0)] },
        }
    }

    fn parse(text: &str) -> Result<Failure, FailureError> {
        Failure::from_text(text, Path::new("x.json"))
    }

    #[test]
    fn a_failure_comes_back_as_it_was_written() {
        let directory = tempfile::tempdir().expect("a folder");
        let path = failure().write(&directory.path().join("new/folder")).expect("it is written");
        assert_eq!(path.file_name().and_then(|name| name.to_str()), Some("swarm-18446744073709551615.json"));
        assert_eq!(Failure::read(&path).expect("it is whole"), failure());
    }

    #[test]
    fn another_layout_of_the_same_contents_is_the_same_failure() {
        let value: Value = serde_json::from_str(&failure().to_text()).expect("JSON");
        let pretty = serde_json::to_string_pretty(&value).expect("JSON");
        assert_eq!(parse(&pretty).expect("it is whole"), failure());
    }

    #[test]
    fn a_file_cut_anywhere_is_refused() {
        let text = failure().to_text();
        let whole = text.trim_end().len();
        for length in 0..whole {
            assert!(matches!(parse(&text[..length]), Err(FailureError::Unreadable(..))), "cut at {length}");
        }
    }

    #[test]
    fn a_file_of_another_version_names_both_versions() {
        let text = failure().to_text().replace("\"version\":1,", "\"version\":2,");
        let line = parse(&text).expect_err("version 2 is not ours").to_string();
        assert!(line.contains("version 2") && line.contains("version 1"), "{line}");
    }

    #[test]
    fn a_changed_body_is_refused() {
        let text = failure().to_text().replace("revision 7", "revision 8");
        assert!(matches!(parse(&text), Err(FailureError::Checksum(..))));
        let text = failure().to_text().replace("\"seed\":18446744073709551615", "\"seed\":1");
        assert!(matches!(parse(&text), Err(FailureError::Checksum(..))));
    }

    #[test]
    fn other_json_is_no_failure_file() {
        assert!(matches!(parse("{\"format\":\"other\"}"), Err(FailureError::Foreign(..))));
        assert!(matches!(parse("[]"), Err(FailureError::Foreign(..))));
    }
}
