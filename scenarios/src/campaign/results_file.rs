//! The folder of a campaign: its results so far, from which an interrupted one goes on.
//!
//! `results.jsonl` gets each run in one write, in the order of the plan, so the number of its runs is the place of the
//! next one; a line that was torn when the machine went down is cut.

use std::fs::{self, File, TryLockError};
use std::io::{self, Seek, SeekFrom, Write};
use std::path::Path;

use detcd_history::input;
use serde::Serialize;

use crate::campaign::results::{Head, Line, Told, is_torn};
use crate::usage::UsageError;

/// The folder of a campaign, while somebody works on it.
#[derive(Debug)]
pub struct Ledger {
    results: File,
}

/// What earlier sittings left.
#[derive(Debug, Default)]
pub struct Past {
    /// The heads and runs, in order.
    pub lines: Vec<Line>,
}

impl Past {
    /// What the first sitting set out to do.
    pub fn head(&self) -> Option<&Head> {
        self.heads().next()
    }

    /// The checksums of the scenarios' texts, in their order; none if only older builds worked on it, which wrote none.
    pub fn texts(&self) -> &[String] {
        self.heads().map(|head| &head.texts[..]).find(|texts| !texts.is_empty()).unwrap_or_default()
    }

    fn heads(&self) -> impl Iterator<Item = &Head> {
        self.lines.iter().filter_map(|line| match line {
            Line::Head(head) => Some(&**head),
            Line::Run(_) => None,
        })
    }

    /// The runs, without the planted one.
    pub fn runs(&self) -> impl Iterator<Item = &Told> {
        self.lines.iter().filter_map(|line| match line {
            Line::Run(told) if told.planted.is_none() => Some(&**told),
            _ => None,
        })
    }

    /// Whether the planted failure was reported as it has to be.
    pub fn planted(&self) -> bool {
        self.lines.iter().any(|line| matches!(line, Line::Run(told) if told.planted == Some(true)))
    }
}

impl Ledger {
    /// Opens a campaign's folder, which is made if it is not there.
    ///
    /// # Errors
    /// The folder cannot be had, somebody else works on it, or a line of its results is wrong.
    pub fn open(folder: &Path) -> Result<(Ledger, Past), UsageError> {
        let path = folder.join("results.jsonl");
        let wrong = |what: &dyn std::fmt::Display| UsageError(format!("--campaign {}: {what}", folder.display()));
        let opened = fs::create_dir_all(folder)
            .and_then(|()| File::options().create(true).read(true).write(true).truncate(false).open(&path));
        let mut results = opened.map_err(|error| wrong(&error))?;
        match results.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Err(wrong(&"another process works on it")),
            Err(TryLockError::Error(error)) => return Err(wrong(&error)),
        }
        let lines = whole_lines(&mut results).map_err(|error| wrong(&error))?;
        Ok((Ledger { results }, Past { lines }))
    }

    /// Keeps a line for good.
    ///
    /// # Errors
    /// Whatever the file system says.
    pub fn keep(&mut self, line: &impl Serialize) -> io::Result<()> {
        let mut text = serde_json::to_string(line).expect("a line is JSON");
        text.push('\n');
        self.results.write_all(text.as_bytes())
    }
}

/// The lines of a file. What follows the last is cut off, but only once all have proved to be results.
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
    use crate::campaign::run_result::Row;

    fn told(seed: u64) -> Told {
        Told { row: Row { seed, ..Row::default() }, ..Told::default() }
    }

    #[test]
    fn a_torn_line_is_cut_and_what_was_whole_stays() {
        let folder = tempfile::tempdir().expect("a folder");
        let folder = folder.path().join("a/campaign");
        let (mut ledger, past) = Ledger::open(&folder).expect("it is made");
        assert!(past.lines.is_empty() && past.head().is_none());
        assert!(Ledger::open(&folder).expect_err("it is taken").0.contains("another process works on it"));
        (1..4).try_for_each(|seed| ledger.keep(&told(seed))).expect("there is room");
        drop(ledger);
        let path = folder.join("results.jsonl");
        let text = fs::read_to_string(&path).expect("it is there");
        fs::write(&path, &text[..text.len() - 5]).expect("written");
        let (mut ledger, past) = Ledger::open(&folder).expect("it is whole enough");
        assert_eq!(past.runs().map(|told| told.row.seed).collect::<Vec<_>>(), [1, 2]);
        ledger.keep(&told(9)).expect("there is room");
        drop(ledger);
        let (_, past) = Ledger::open(&folder).expect("it is whole");
        assert_eq!(past.runs().map(|told| told.row.seed).collect::<Vec<_>>(), [1, 2, 9]);
    }

    #[test]
    fn a_wrong_line_is_named() {
        let folder = tempfile::tempdir().expect("a folder");
        fs::write(folder.path().join("results.jsonl"), "{\"seed\":\"x\"}\n").expect("written");
        let line = Ledger::open(folder.path()).expect_err("it is wrong").0;
        assert!(line.contains("results.jsonl: line 1: neither a head nor a run"), "{line}");
    }
}
