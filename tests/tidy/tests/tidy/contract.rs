//! Checks that `docs/reference/contract.md` has every section that the sources cite, and lists each error under its
//! code, and that `scenarios/contract.toml` names tests that exist.

use std::collections::BTreeSet;

use detcd_core::api::{Code, Status};

use crate::expect_none;
use crate::source::{Source, tree};

const PAGE: &str = "docs/reference/contract.md";

/// A citation ends at most this many words after the word "contract".
const WORDS_MAX: usize = 10;

fn page(tree: &[Source]) -> &Source {
    tree.iter().find(|source| source.path == PAGE).expect("there is a contract")
}

/// The numbers of a page's headings: `1.3` of `### 1.3 Lease`.
fn sections(page: &Source) -> BTreeSet<&str> {
    let headings = page.text.lines().filter(|line| line.starts_with("##"));
    headings.filter_map(|line| line.trim_start_matches('#').split_whitespace().next()).map(trimmed).collect()
}

/// The sections that a text cites, each with the place of the word "contract": `contract, section 1.3`, `contract 1.1`,
/// `contract (sections 1.1 and 1.3)`, also if the words stand on two lines of a comment.
fn cited(text: &str) -> Vec<(usize, &str)> {
    let mut all = Vec::new();
    for (at, word) in text.match_indices("ontract") {
        let words = text[at + word.len()..].split_whitespace().filter(|word| !["//", "///", "//!", ","].contains(word));
        let near: Vec<&str> = words.take(WORDS_MAX).collect();
        let sentence = near.iter().position(|word| word.ends_with('.')).unwrap_or(near.len());
        let introduced = near[..sentence].iter().position(|word| word.trim_start_matches('(').starts_with("section"));
        for word in &near[introduced.map_or(0, |place| place + 1)..] {
            let number = trimmed(word);
            if !number.is_empty() {
                all.push((at, number));
            }
            if *word != "and"
                && (number.is_empty() || !word.ends_with(|last: char| last == ',' || last.is_ascii_digit()))
            {
                break;
            }
        }
    }
    all
}

/// A number without the punctuation around it.
fn trimmed(token: &str) -> &str {
    token.trim_matches(|letter: char| !letter.is_ascii_digit())
}

/// Citations of sections that the page does not have.
fn lost_citations(tree: &[Source]) -> Vec<String> {
    let sections = sections(page(tree));
    let mut offences = Vec::new();
    for source in tree.iter().filter(|source| source.is_rust()) {
        for (at, number) in cited(&source.text).into_iter().filter(|(_, number)| !sections.contains(number)) {
            offences.push(format!("{}:{}: {PAGE} has no section {number}", source.path, source.line_of(at)));
        }
    }
    offences
}

/// Returns the errors whose text is missing from the table row of their code.
fn unnamed_errors(page: &Source, errors: &[(Code, &str)]) -> Vec<String> {
    let row = |code: &Code| page.text.lines().find(|line| line.starts_with(&format!("| {code:?} |")));
    let is_named = |(code, text): &&(Code, &str)| {
        let text = text.trim_start_matches("etcdserver: ");
        row(code).is_some_and(|row| row.split(['|', '·']).any(|cell| cell.trim().trim_matches('`') == text))
    };
    errors.iter().filter(|error| !is_named(error)).map(|(code, text)| format!("{PAGE}: {code:?}: {text}")).collect()
}

#[test]
fn every_section_that_is_cited_exists() {
    let tree = tree();
    expect_none("citations that lead nowhere", &lost_citations(&tree));
    let citations = tree.iter().filter(|source| source.is_rust()).map(|source| cited(&source.text).len());
    assert!(citations.sum::<usize>() > 100, "citations are recognised");
}

#[test]
fn every_error_is_in_the_contract() {
    let errors: Vec<(Code, &str)> = Status::ALL.iter().map(|status| (status.code(), status.message())).collect();
    expect_none("errors that the contract does not name", &unnamed_errors(page(&tree()), &errors));
}

#[test]
fn what_the_contract_lacks_is_found() {
    let page = "# The contract\n## 1. All\n### 1.2 Watch\n| NotFound | no key · `no lock` | member not found |\n";
    let comments = "/// Fine (contract, section 1.2).\n/// So is this (contract, sections 1 and\n/// 1.2).\n\
                    /// The contract refuses it (section 1.3). Section 9 is of a thesis.\n// contract 7 Put\n\
                    // A contract. 8 is no section.\n";
    let tree = [Source::new(PAGE, page), Source::new("core/src/a.rs", comments)];
    let expected = [
        "core/src/a.rs:4: docs/reference/contract.md has no section 1.3",
        "core/src/a.rs:5: docs/reference/contract.md has no section 7",
    ];
    assert_eq!(lost_citations(&tree), expected);
    let errors = [(Code::NotFound, "etcdserver: no key"), (Code::NotFound, "no lock"), (Code::Unknown, "no key")];
    assert_eq!(unnamed_errors(&tree[0], &errors), ["docs/reference/contract.md: Unknown: no key"]);
}

/// Returns the tests that `scenarios/contract.toml` names, and that do not exist.
fn unknown_tests(tree: &[Source]) -> Vec<String> {
    let all: String = tree.iter().filter(|it| it.is_rust()).map(|it| &*it.text).collect();
    let table = tree.iter().find(|source| source.path == "scenarios/contract.toml").expect("there is a table");
    let table: toml::Table = table.text.parse().expect("it is TOML");
    let rules = table["section"].as_array().into_iter().flatten().flat_map(|section| section["rules"].as_array());
    let tests = rules.flatten().filter_map(|rule| rule.get(2)?.as_str());
    tests.filter(|name| !all.contains(&format!("fn {name}("))).map(String::from).collect()
}

#[test]
fn the_table_of_rules_names_tests_that_exist() {
    let table = "[[section]]\nrules = [['a'], ['b', 'gap', 'no_test'], ['c', 'gap', 'a_test']]";
    let sample = [Source::new("scenarios/contract.toml", table), Source::new("tests/a.rs", "fn a_test() {}\n")];
    assert_eq!(unknown_tests(&sample), ["no_test"]);
    expect_none("tests in scenarios/contract.toml that do not exist", &unknown_tests(&tree()));
}
