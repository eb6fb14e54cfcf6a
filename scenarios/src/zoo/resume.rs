//! The state file for `cargo zoo --resume`. Each finished result is appended as one line, so that an interrupted
//! invocation can continue after the last one.

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};

use detcd_core::digest::Digest;
use serde::{Deserialize, Serialize};

use crate::zoo::table::Line;

/// The results that are already finished, and the file that stores them.
#[derive(Debug)]
pub struct ResumeState {
    file: PathBuf,
    rows: Vec<SavedLine>,
}

#[derive(Debug, Serialize, Deserialize)]
struct SavedLine {
    key: String,
    line: Line,
}

/// Returns the key under which a result is saved. Equal keys mean the same source tree, patch, scenario and time limit.
pub fn key(slug: &str, tree: Digest, patch: &str, scenario: &str, seconds: u64) -> String {
    let parts = [slug, patch, scenario].map(|part| Digest::of(part.as_bytes()));
    let all = parts.into_iter().fold(tree, Digest::then).then(Digest::of(&seconds.to_le_bytes()));
    all.to_string()
}

impl ResumeState {
    /// Opens the state file. Loads its results if `resumes` is set, and otherwise empties it.
    ///
    /// # Errors
    /// Fails if the file or its directory cannot be written.
    pub fn begin(file: &Path, resumes: bool) -> Result<ResumeState, String> {
        let text = if resumes { fs::read_to_string(file).unwrap_or_default() } else { String::new() };
        // Skip a line that was torn when the previous invocation was interrupted.
        let rows = text.lines().filter_map(|line| serde_json::from_str(line).ok()).collect();
        let wrong = |error| format!("{}: {error}", file.display());
        fs::create_dir_all(file.parent().expect("a file is in a folder")).map_err(wrong)?;
        let done = ResumeState { file: file.to_path_buf(), rows };
        done.rewrite().map_err(wrong)?;
        Ok(done)
    }

    fn rewrite(&self) -> std::io::Result<()> {
        let lines = self.rows.iter().map(|row| serde_json::to_string(row).expect("a row is JSON") + "\n");
        fs::write(&self.file, lines.collect::<String>())
    }

    /// Returns the latest result that was saved under `key`.
    pub fn get(&self, key: &str) -> Option<&Line> {
        self.rows.iter().rev().find(|row| row.key == key).map(|row| &row.line)
    }

    /// Saves a result under `key` and appends it to the state file.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub fn add(&mut self, key: String, line: Line) -> Result<(), String> {
        let row = SavedLine { key, line };
        let text = serde_json::to_string(&row).expect("a row is JSON") + "\n";
        self.rows.push(row);
        let file = fs::File::options().append(true).open(&self.file);
        file.and_then(|mut file| file.write_all(text.as_bytes()))
            .map_err(|error| format!("{}: {error}", self.file.display()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::zoo::hunt::HuntResult;

    fn line(seeds: u64) -> Line {
        Line::of_clean(Ok(HuntResult { seeds, ..HuntResult::default() }))
    }

    #[test]
    fn a_resumed_run_continues_after_the_last_complete_row() {
        let folder = tempfile::tempdir().expect("a folder");
        let file = folder.path().join("zoo").join("done.jsonl");
        let mut done = ResumeState::begin(&file, true).expect("nothing is done yet");
        done.add("a".to_string(), line(1)).expect("written");
        done.add("b".to_string(), line(2)).expect("written");
        let cut = fs::read_to_string(&file).expect("it is there");
        fs::write(&file, &cut[..cut.len() - 9]).expect("cut");

        let mut done = ResumeState::begin(&file, true).expect("it goes on");
        assert_eq!((done.get("a"), done.get("b")), (Some(&line(1)), None));
        done.add("b".to_string(), line(3)).expect("written");
        let done = ResumeState::begin(&file, true).expect("it goes on");
        assert_eq!(done.get("b"), Some(&line(3)), "behind a line that was cut");
        let done = ResumeState::begin(&file, false).expect("it begins anew");
        assert_eq!(done.get("a"), None);
    }

    #[test]
    fn the_key_of_a_row_covers_all_its_inputs() {
        let tree = Digest::of(b"tree");
        let name = key("slug", tree, "patch", "swarm", 60);
        assert_eq!(name, key("slug", tree, "patch", "swarm", 60));
        let others = [
            key("other", tree, "patch", "swarm", 60),
            key("slug", Digest::of(b"other"), "patch", "swarm", 60),
            key("slug", tree, "other", "swarm", 60),
            key("slug", tree, "patch", "calm", 60),
            key("slug", tree, "patch", "swarm", 61),
        ];
        assert!(others.iter().all(|other| *other != name));
    }
}
