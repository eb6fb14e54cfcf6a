//! The `results.jsonl` file in a campaign's directory, from which an interrupted campaign resumes.
//!
//! Each run is appended with a single write, in plan order, so the number of stored runs is the index of the next one.
//! A last line that was torn by a crash is truncated when the file is opened.

use std::fs::{self, File, TryLockError};
use std::io::{self, Seek, SeekFrom, Write};
use std::path::Path;

use detcd_history::input;
use serde::Serialize;

use crate::campaign::results::{Line, RunRecord, SessionHeader, is_torn};
use crate::usage::UsageError;

const NAME: &str = "results.jsonl";

/// A campaign's results file, open for appending and locked against other processes.
#[derive(Debug)]
pub struct ResultsFile {
    results: File,
}

/// The results that earlier sessions of a campaign have stored. A session is one invocation of `detcd-sim run`.
#[derive(Debug, Default)]
pub struct PastResults {
    /// The session headers and runs, in file order.
    pub lines: Vec<Line>,
}

impl PastResults {
    /// Returns the header of the first session, which defines the campaign's scenarios and seeds.
    pub fn head(&self) -> Option<&SessionHeader> {
        self.heads().next()
    }

    /// Returns the checksums of the scenario files, in scenario order. The list is empty if all sessions were run by
    /// older builds, which stored no checksums.
    pub fn texts(&self) -> &[String] {
        self.heads().map(|head| &head.texts[..]).find(|texts| !texts.is_empty()).unwrap_or_default()
    }

    fn heads(&self) -> impl Iterator<Item = &SessionHeader> {
        self.lines.iter().filter_map(|line| match line {
            Line::Head(head) => Some(&**head),
            Line::Run(_) => None,
        })
    }

    /// Returns the stored runs, excluding the canary run.
    pub fn runs(&self) -> impl Iterator<Item = &RunRecord> {
        self.lines.iter().filter_map(|line| match line {
            Line::Run(record) if record.planted.is_none() => Some(&**record),
            _ => None,
        })
    }

    /// Returns whether an earlier session has reported the canary failure correctly.
    pub fn planted(&self) -> bool {
        self.lines.iter().any(|line| matches!(line, Line::Run(record) if record.planted == Some(true)))
    }
}

impl ResultsFile {
    /// Returns whether `directory` holds a campaign.
    pub(crate) fn is_in(directory: &Path) -> bool {
        directory.join(NAME).is_file()
    }

    /// Opens and locks the results file in `directory`, creating both if necessary, and reads the stored results.
    ///
    /// # Errors
    /// Fails on an I/O error, if another process holds the lock, or if a line of the file is invalid.
    pub fn open(directory: &Path) -> Result<(ResultsFile, PastResults), UsageError> {
        let path = directory.join(NAME);
        let wrong = |what: &dyn std::fmt::Display| UsageError(format!("--campaign {}: {what}", directory.display()));
        let opened = fs::create_dir_all(directory)
            .and_then(|()| File::options().create(true).read(true).write(true).truncate(false).open(&path));
        let mut results = opened.map_err(|error| wrong(&error))?;
        match results.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Err(wrong(&"in use by another process")),
            Err(TryLockError::Error(error)) => return Err(wrong(&error)),
        }
        let lines = whole_lines(&mut results).map_err(|error| wrong(&error))?;
        Ok((ResultsFile { results }, PastResults { lines }))
    }

    /// Appends `line` to the file as one line of JSON.
    ///
    /// # Errors
    /// Returns any I/O error.
    pub fn keep(&mut self, line: &impl Serialize) -> io::Result<()> {
        let mut text = serde_json::to_string(line).expect("a line is JSON");
        text.push('\n');
        self.results.write_all(text.as_bytes())
    }
}

/// Parses all complete lines of the file. Truncates a torn last line, but only after all others proved to be results.
fn whole_lines(file: &mut File) -> io::Result<Vec<Line>> {
    let (mut from, mut text, mut lines, mut whole) = (io::BufReader::new(&*file), Vec::new(), Vec::new(), 0);
    while input::line(&mut from, &mut text)? && !is_torn(&text) {
        let line = std::str::from_utf8(&text).map_err(io::Error::other)?.trim_end();
        let wrong = |what| io::Error::other(format!("results.jsonl: line {}: {what}", lines.len() + 1));
        lines.push(Line::parse(line).map_err(wrong)?);
        whole += text.len() as u64;
    }
    file.set_len(whole)?;
    file.seek(SeekFrom::End(0))?;
    Ok(lines)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::campaign::run_result::RunResult;

    fn record(seed: u64) -> RunRecord {
        RunRecord { row: RunResult { seed, ..RunResult::default() }, ..RunRecord::default() }
    }

    #[test]
    fn a_torn_line_is_cut_and_what_was_whole_stays() {
        let directory = tempfile::tempdir().expect("a folder");
        let directory = directory.path().join("a/campaign");
        let (mut results_file, past) = ResultsFile::open(&directory).expect("it is made");
        assert!(past.lines.is_empty() && past.head().is_none());
        assert!(ResultsFile::open(&directory).expect_err("it is taken").0.contains("in use by another process"));
        (1..4).try_for_each(|seed| results_file.keep(&record(seed))).expect("there is room");
        drop(results_file);
        let path = directory.join("results.jsonl");
        let text = fs::read_to_string(&path).expect("it is there");
        fs::write(&path, &text[..text.len() - 5]).expect("written");
        let (mut results_file, past) = ResultsFile::open(&directory).expect("it is whole enough");
        assert_eq!(past.runs().map(|record| record.row.seed).collect::<Vec<_>>(), [1, 2]);
        results_file.keep(&record(9)).expect("there is room");
        drop(results_file);
        let (_, past) = ResultsFile::open(&directory).expect("it is whole");
        assert_eq!(past.runs().map(|record| record.row.seed).collect::<Vec<_>>(), [1, 2, 9]);
    }

    #[test]
    fn a_wrong_line_is_named() {
        let directory = tempfile::tempdir().expect("a folder");
        fs::write(directory.path().join("results.jsonl"), "{\"seed\":\"x\"}\n").expect("written");
        let line = ResultsFile::open(directory.path()).expect_err("it is wrong").0;
        assert!(line.contains("results.jsonl: line 1: neither a session header nor a run record"), "{line}");
    }
}
