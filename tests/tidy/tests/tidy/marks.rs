//! Checks that some code reaches every coverage mark. The compiler does not warn about an unused public enum variant.

use crate::expect_none;
use crate::source::{Source, tree};

/// Returns those of `marks` that no product code of the crate in `folder` records.
fn never_made<'a>(folder: &str, marks: impl IntoIterator<Item = &'a str>, tree: &[Source]) -> Vec<String> {
    let is_of_it = |source: &&Source| source.is_rust() && source.path.starts_with(&format!("{folder}/src/"));
    let code: String = tree.iter().filter(is_of_it).map(Source::code_without_tests).collect();
    let is_made = |mark: &str| {
        let path = format!("Mark::{mark}");
        let ends = |rest: &str| !rest.starts_with(|next: char| next.is_ascii_alphanumeric());
        code.match_indices(&path).any(|(at, _)| ends(&code[at + path.len()..]))
    };
    let unmade = marks.into_iter().filter(|mark| !is_made(mark));
    unmade.map(|mark| format!("{folder}/src/mark.rs: nobody makes {mark}")).collect()
}

#[test]
fn every_mark_is_made_by_some_code() {
    let tree = tree();
    let members = never_made("core", detcd_core::Mark::ALL.iter().map(|mark| mark.name()), &tree);
    let simulators = never_made("sim", detcd_sim::mark::Mark::ALL.iter().map(|mark| mark.name()), &tree);
    expect_none("marks that nobody makes", &[members, simulators].concat());
}

#[test]
fn a_mark_that_only_tests_and_comments_name_is_found() {
    let tree = [
        Source::new(
            "core/src/a.rs",
            "out.mark(Mark::Made);\n// Mark::Said\n#[cfg(test)]\nmod tests {\nMark::Asked }\n",
        ),
        Source::new("core/src/a/tests.rs", "marked(Mark::Asked)\n"),
        Source::new("sim/src/b.rs", "self.mark(Mark::Elsewhere);\n"),
        Source::new("core/src/c.rs", "self.mark(Mark::MadeToo);\n"),
    ];
    let unmade = never_made("core", ["Made", "MadeToo", "MadeT", "Said", "Asked", "Elsewhere"], &tree);
    let names: Vec<&str> =
        unmade.iter().filter_map(|line| line.strip_prefix("core/src/mark.rs: nobody makes ")).collect();
    assert_eq!(names, ["MadeT", "Said", "Asked", "Elsewhere"]);
}
