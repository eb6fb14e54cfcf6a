//! Short names for the long IDs of a simulated run: `o1` for an operation, `w1` for a watcher, `L1` for a lease.
//!
//! They are numbered in order of appearance, so all views of a run agree. The IDs themselves are part of its digest.

use std::collections::{BTreeMap, BTreeSet};

use detcd_sim::report::TraceLine;

use crate::subjects::Subject;

/// IDs below this are not shortened, because other numbers in a text may equal them.
const LONG: u64 = 1_000_000;

/// An operation, watcher or lease on the command line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Id {
    /// By its full ID.
    Full(Subject),
    /// By its short name.
    Short(String),
}

impl Id {
    /// Parses a short name that begins with `letter`.
    pub(crate) fn short(letter: char, text: &str) -> Option<Id> {
        text.strip_prefix(letter)?.parse::<u64>().ok().map(|_| Id::Short(text.into()))
    }
}

/// The short names of a run.
#[derive(Debug, Default)]
pub(crate) struct ShortIds {
    /// Whether IDs are shortened. Those of real clusters are not, because their users search logs for them.
    is_on: bool,
    counts: BTreeMap<char, u64>,
    /// The short name of each spelling of an ID.
    names: BTreeMap<String, String>,
    pub subjects: BTreeMap<String, Subject>,
}

impl ShortIds {
    pub fn new(is_simulated: bool) -> ShortIds {
        ShortIds { is_on: is_simulated, ..ShortIds::default() }
    }

    /// Names the subjects of the next event, and its call of the Lock or Election service.
    pub fn learn(&mut self, about: &BTreeSet<Subject>, conversation: Option<u64>) {
        for subject in about {
            let name = match *subject {
                Subject::Op(id) => self.add('o', id),
                Subject::Watcher(id) => self.add('w', id),
                Subject::Lease(id) => self.add('L', id).inspect(|name| {
                    self.names.insert(format!("{id:x}"), name.clone());
                }),
                Subject::Keys(..) => None,
            };
            self.subjects.extend(name.map(|name| (name, subject.clone())));
        }
        conversation.and_then(|id| self.add('s', id));
    }

    /// Returns a new name, if `id` needs one.
    fn add(&mut self, letter: char, id: impl Into<i128>) -> Option<String> {
        let id: i128 = id.into();
        let decimal = (self.is_on && id.abs() >= i128::from(LONG))
            .then(|| id.to_string())
            .filter(|it| !self.names.contains_key(it))?;
        let name = format!("{letter}{}", self.counts.entry(letter).and_modify(|it| *it += 1).or_insert(1));
        self.names.insert(decimal, name.clone());
        Some(name)
    }

    /// Replaces the long IDs in `text`, and drops the padding of file names and of values.
    pub fn shorten(&self, text: &str) -> String {
        if !self.is_on {
            return text.into();
        }
        let (mut short, ends_word) = (String::with_capacity(text.len()), |c: char| !c.is_ascii_alphanumeric());
        for piece in text.split_inclusive(ends_word) {
            if piece == "." && short.ends_with("..") {
                continue;
            }
            let (word, end) = piece.split_at(piece.trim_end_matches(ends_word).len());
            // A fault's number has the index of its `[[faults]]` entry in the upper 32 bits. Show the two halves
            // separately.
            if short.ends_with("(number ")
                && let Ok(fault @ LONG..) = word.parse::<u64>()
            {
                short += &format!("{}.{}{end}", fault >> 32, fault as u32);
                continue;
            }
            if short.ends_with('-')
                && let Some(name) = self.names.get(&format!("-{word}"))
            {
                short.pop();
                short.extend([name.as_str(), end]);
                continue;
            }
            short += match word.len() {
                0..7 => word,
                _ if let Some(name) = self.names.get(word) => name,
                16 if matches!(end, "-" | ".") => &word[word.find(|c| c != '0').unwrap_or(15)..],
                _ => word,
            };
            short += end;
        }
        short
    }

    /// Returns `line` with a shortened text.
    pub fn line(&self, line: &TraceLine) -> TraceLine {
        TraceLine { text: self.shorten(&line.text), ..line.clone() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_ids_get_names_in_both_spellings_and_other_numbers_stay() {
        let mut ids = ShortIds { is_on: true, ..ShortIds::default() };
        ids.learn(&[Subject::Op(64), Subject::Op(1 << 40), Subject::Lease(1 << 32)].into(), None);
        let text =
            "op 64, op 1099511627776: lease=4294967296 (lease 100000000) 64000000 \"a.....…\" 0000000000000000.tmp";
        assert_eq!(ids.shorten(text), "op 64, op o1: lease=L1 (lease L1) 64000000 \"a..…\" 0.tmp");
        assert_eq!(ids.shorten("crash (number 4294967298)"), "crash (number 1.2)");
        ids.learn(&[Subject::Lease(-(1 << 32)), Subject::Lease(-5)].into(), None);
        assert_eq!(ids.shorten("lease=-4294967296 (lease ffffffff00000000) -5"), "lease=L2 (lease L2) -5");
        assert_eq!(ShortIds::default().shorten(text), text);
    }
}
