//! The table of results in the manual, which `cargo zoo --table` updates.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::path::Path;

use crate::doc_tables;
use crate::zoo::table::Line;

/// The page, relative to the workspace.
pub const PAGE: &str = "docs/reference/planted-bugs.md";
const HEADING: &str = "## Results";

/// Checks that the page in `workspace` can be updated.
///
/// # Errors
/// Fails if it cannot be written, or has no table of results.
pub fn check(workspace: &Path) -> io::Result<()> {
    let page = io::read_to_string(File::options().read(true).write(true).open(workspace.join(PAGE))?)?;
    doc_tables::split(&page, HEADING).map(drop).ok_or_else(|| io::Error::other("the table of results is missing"))
}

/// Returns the rows of `page` by their bugs.
fn rows(page: &str) -> BTreeMap<&str, String> {
    let rows = doc_tables::split(page, HEADING).map_or("", |[_, rows, _]| rows);
    rows.lines().filter_map(|row| Some((row.split('`').nth(1)?, format!("{row}\n")))).collect()
}

/// Returns `page` with the row of `line` added or replaced, and with only the rows of the bugs `known`.
pub fn update(page: &str, line: &Line, known: &[&str]) -> Option<String> {
    let [before, _, after] = doc_tables::split(page, HEADING)?;
    let checker = line.checker.as_deref().unwrap_or_default();
    let result = match &line.problem {
        None => format!("`{checker}`"),
        Some(_) if line.checker.is_none() => "**missed**".to_string(),
        Some(problem) => format!("**`{checker}`: {problem}**"),
    };
    let cpu_seconds = line.cpu_seconds.map_or("?".to_string(), |seconds| format!("{seconds:.1}"));
    let mut rows = rows(page);
    let Line { slug, scenario, seeds, .. } = line;
    rows.insert(slug, format!("| `{slug}` | `{scenario}` | {result} | {seeds} | {cpu_seconds} |\n"));
    rows.retain(|slug, _| known.contains(slug));
    Some([before, &rows.into_values().collect::<String>(), after].concat())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::zoo::hunt::HuntResult;
    use crate::zoo::planted_bug::{Level, PlantedBug};

    #[test]
    fn a_result_replaces_its_row_and_keeps_those_of_other_known_bugs() {
        let page = |rows: &str| format!("# Bugs\n\n## Results\n\n| Bug |\n|---|\n{rows}\nMore.\n");
        let bug =
            PlantedBug { slug: "b".into(), patch: String::new(), what: String::new(), expect: vec![], hard: None };
        let result = HuntResult { seeds: 9, cpu_ms: Some(1_240), scenario: "swarm".into(), ..HuntResult::default() };
        let line = Line::of_plant(&bug, Ok(result));
        let updated = update(&page("| `a` | 1 |\n| `b` | 2 |\n| `gone` | 3 |\n"), &line, &["a", "b"]);
        assert_eq!(updated, Some(page("| `a` | 1 |\n| `b` | `swarm` | **missed** | 9 | 1.2 |\n")));
    }

    fn is_caught(row: &str) -> bool {
        !row.contains("**")
    }

    /// Returns the Markdown files below `path`, but not the table.
    fn pages(path: &Path) -> Vec<String> {
        match path.read_dir() {
            Ok(entries) => entries.flat_map(|entry| pages(&entry.expect("it is listed").path())).collect(),
            Err(_) if path.ends_with(PAGE) || path.extension().is_none_or(|extension| extension != "md") => Vec::new(),
            Err(_) => vec![std::fs::read_to_string(path).expect("a page is text")],
        }
    }

    #[test]
    fn the_manual_names_no_bug_that_was_missed() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        let manual = ["README.md", "docs"].map(|path| pages(&root.join(path))).concat().concat();
        let page = doc_tables::read(PAGE);
        let named = Vec::from_iter(rows(&page).into_iter().filter(|(slug, _)| manual.contains(slug)));
        assert!(named.iter().any(|(slug, _)| *slug == "torn-tail-unbootable"), "the tour names it");
        assert_eq!(Vec::from_iter(named.iter().filter(|(_, row)| !is_caught(row))), [] as [&(&str, String); 0]);
    }

    #[test]
    fn the_readme_states_the_total() {
        let page = doc_tables::read(PAGE);
        let rows = rows(&page);
        let total = format!("{} of {} planted bugs", rows.values().filter(|row| is_caught(row)).count(), rows.len());
        assert!(doc_tables::read("README.md").contains(&total), "README.md should say: {total}");
    }

    #[test]
    fn every_planted_bug_has_been_hunted() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        let page = doc_tables::read(PAGE);
        let rows = rows(&page);
        for level in Level::ALL {
            for bug in PlantedBug::all(&root.join(level.directory()), &[]).expect("they load") {
                assert!(rows.contains_key(&*bug.slug), "run `cargo zoo --table {}`", bug.slug);
            }
        }
    }
}
