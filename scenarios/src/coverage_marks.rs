//! Looks up coverage marks by name, so that a misspelled name is rejected before any run starts. A coverage mark is a
//! counter on a rarely reached code path; `docs/reference/coverage-marks.md` lists them.

/// Returns the names of all coverage marks, both of the node and of the simulator.
pub fn known() -> impl Iterator<Item = &'static str> {
    let members = detcd_core::Mark::ALL.iter().map(|mark| mark.text());
    members.chain(detcd_sim::mark::Mark::ALL.iter().map(|mark| mark.text()))
}

/// Returns the names of the marks that a simulation can reach, which excludes those that only tests bring about.
pub fn reachable() -> impl Iterator<Item = &'static str> {
    known().filter(|name| !detcd_core::Mark::ALL.iter().any(|mark| mark.is_only_in_tests() && mark.text() == *name))
}

/// Checks that a coverage mark with this name exists.
///
/// # Errors
/// Returns a message that suggests the most similar existing name.
pub fn check(name: &str) -> Result<(), String> {
    if known().any(|mark| mark == name) {
        return Ok(());
    }
    // Prefer a mark that contains `name`, whatever its edit distance.
    let nearest = known().min_by_key(|mark| (!mark.contains(name), strsim::levenshtein(name, mark)));
    let nearest = nearest.expect("there are marks");
    Err(format!("unknown coverage mark '{name}'; did you mean '{nearest}'? See docs/reference/coverage-marks.md"))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::doc_tables;

    #[test]
    fn the_error_for_a_misspelt_mark_suggests_the_nearest() {
        assert_eq!(check("snapshot: installed"), Ok(()));
        let nearest = |name: &str| check(name).expect_err("there is none").split('\'').nth(3).map(str::to_string);
        assert_eq!(nearest("wal: a torn tial was cut").as_deref(), Some("wal: a torn tail was cut"));
        assert_eq!(nearest("rotated").as_deref(), Some("wal: a segment was rotated"));
    }

    #[test]
    fn no_two_marks_have_the_same_text() {
        assert_eq!(known().collect::<BTreeSet<_>>().len(), known().count());
    }

    /// Generates a table row for each variant of an enum of marks.
    macro_rules! rows {
        ($who:literal, $marks:expr) => {
            $marks.iter().map(|mark| {
                let only_in_tests = if mark.is_only_in_tests() { " Only tests bring it about." } else { "" };
                format!("| `{mark}` | {} | {}{only_in_tests} |\n", $who, mark.shows())
            })
        };
    }

    #[test]
    fn the_list_of_marks_is_that_of_the_code() {
        let rows: String =
            rows!("member", detcd_core::Mark::ALL).chain(rows!("simulator", detcd_sim::mark::Mark::ALL)).collect();
        doc_tables::check("docs/reference/coverage-marks.md", "# Marks: rare places that runs have to reach", &rows);
    }
}
