//! Finds several violations in one history, so that one bug does not hide the others.
//!
//! A wrong response to a watcher or a read leaves the checkers' model intact, so the check continues. After a wrong
//! write or revision, the model no longer describes the cluster, and the check ends.

use detcd_sim::check::{Subject, Violation, has_effect, serializability, watches};
use detcd_sim::history::{HistoryEvent, OpId, Outcome};
use detcd_sim::sorted::SortedSet;

use crate::format::{Gaps, Header, Line, What};
use crate::streaming::StreamingChecker;

/// The violations of a history.
#[derive(Debug, Default)]
pub struct Survey {
    /// In the order in which they were found.
    pub violations: Vec<Violation>,
    /// Whether the last violation has ended the check.
    pub is_cut_short: bool,
}

/// Checks a history that has a reference watcher and all revision numbers.
pub fn survey(header: &Header, lines: impl Iterator<Item = Line>) -> Survey {
    let mut checker = StreamingChecker::new(header);
    let mut survey = Survey::default();
    let mut gaps = Gaps::default();
    let mut without_effect = SortedSet::new();
    let mut last_reported = 1;
    for line in lines {
        if let What::History(event) = &line.what {
            gaps.find(event);
            match event {
                HistoryEvent::Revision { revision, .. } => last_reported = *revision,
                HistoryEvent::Return { op, outcome } if had_no_effect(outcome) => _ = without_effect.insert(*op),
                _ => {}
            }
        }
        for violation in checker.take_each(&line) {
            if !is_local(&violation, &without_effect) {
                survey.is_cut_short |= [serializability::NAME, watches::NAME].contains(&violation.checker);
                checker.retire(violation.checker);
            }
            survey.violations.push(violation);
            if survey.is_cut_short {
                return survey;
            }
        }
    }
    // The final checks would object to the revisions that the reference watcher has not reached.
    if gaps.newest <= last_reported {
        survey.violations.extend(checker.end_each());
    }
    survey
}

fn had_no_effect(outcome: &Outcome) -> bool {
    match outcome {
        Outcome::Ok(response) => !has_effect(response),
        Outcome::Failed(_) => true,
        Outcome::Unknown => false,
    }
}

/// Returns whether a violation is that of one watcher, or of an operation that has changed no key.
fn is_local(violation: &Violation, without_effect: &SortedSet<OpId>) -> bool {
    let subjects = &violation.finding.subjects;
    let is_about = |op: &OpId| violation.detail.starts_with(&format!("operation {} ", op.0));
    subjects.iter().any(|subject| match (violation.checker, subject) {
        (watches::NAME, Subject::Watcher(_)) => true,
        (serializability::NAME, Subject::Operation(op)) => without_effect.contains(op) && is_about(op),
        _ => false,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::Reader;

    /// Returns the lines of a put of `a` that claims `revision`.
    fn put(op: u64, value: &str, revision: i64) -> String {
        format!(
            r#"{{"at_ns":1,"event":"invoke","op":{op},"client":1,"request":{{"put":{{"key":"a","value":"{value}"}}}}}}
            {{"at_ns":1,"event":"return","op":{op},"response":{{"put":{{"header":{{"revision":{revision}}}}}}}}}
            "#
        )
    }

    /// Returns the lines of a read that does not find `a` at revision 2.
    fn wrong_read(op: u64) -> String {
        format!(
            r#"{{"at_ns":1,"event":"invoke","op":{op},"client":{op},"request":{{"range":{{"key":"a"}}}}}}
            {{"at_ns":1,"event":"return","op":{op},"response":{{"range":{{"header":{{"revision":2}}}}}}}}
            "#
        )
    }

    const REVISION: &str = concat!(
        r#"{"at_ns":1,"event":"revision","revision":2,"events":"#,
        r#"[{"kv":{"key":"a","value":"1","create_revision":2,"mod_revision":2,"version":1}}]}"#,
        "\n"
    );
    const TWO_EARLY_BOOKMARKS: &str = r#"
        {"at_ns":1,"event":"watch","watcher":1,"client":1,"request":{"key":"a","start_revision":9}}
        {"at_ns":1,"event":"receive","watcher":1,"response":{"header":{"revision":2},"created":true}}
        {"at_ns":1,"event":"receive","watcher":1,"response":{"header":{"revision":2}}}
        {"at_ns":1,"event":"receive","watcher":1,"response":{"header":{"revision":2}}}
        "#;

    fn checkers(parts: &[&str]) -> (Vec<&'static str>, bool) {
        let text = format!("{{\"format\":\"detcd-history\",\"version\":1,\"members\":[1]}}\n{}", parts.concat());
        let reader = Reader::begin(text.as_bytes()).expect("a header");
        let header = reader.header().clone();
        let found = survey(&header, reader.map(|line| line.expect("a valid line")));
        (found.violations.iter().map(|it| it.checker).collect(), found.is_cut_short)
    }

    #[test]
    fn a_wrong_watcher_or_read_is_reported_once_and_the_check_goes_on() {
        // The first read is judged only with the revision, and before the put.
        let write = put(1, "1", 2);
        let (invocation, response) = write.split_at(write.find('\n').expect("two lines") + 1);
        let found = checkers(&[invocation, &wrong_read(9), response, TWO_EARLY_BOOKMARKS, REVISION, &wrong_read(2)]);
        assert_eq!(found, (vec!["serializability", "watches", "serializability"], false));
        assert_eq!(checkers(&[&put(1, "1", 2), REVISION]), (vec![], false));
    }

    #[test]
    fn a_wrong_write_ends_the_check() {
        let found = checkers(&[&put(1, "1", 2), REVISION, &put(2, "2", 2), TWO_EARLY_BOOKMARKS]);
        assert_eq!(found, (vec!["serializability"], true));
    }
}
