//! Compares the table with the contract, and with the checkers that exist.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use detcd_sim::check;

use super::*;

const CONTRACT: &str = include_str!("../../../../docs/reference/contract.md");

/// Returns the heading of each section of the contract, with the names of its rules: the first cells of its tables,
/// and the emphasized words that start a paragraph or an item.
fn sections() -> Vec<(&'static str, Vec<String>)> {
    let mut sections: Vec<(&str, Vec<String>)> = Vec::new();
    for line in CONTRACT.lines() {
        if line.starts_with("##") {
            sections.push((line.trim_start_matches(['#', ' ']), Vec::new()));
        }
        let Some((_, names)) = sections.last_mut() else { continue };
        let item = line.trim_start_matches("- ");
        if line.starts_with("|---") {
            names.pop();
        } else if let Some(row) = line.strip_prefix("| ") {
            names.extend(row.split(" |").next().map(|name| name.replace('`', "")));
        } else if item.starts_with('*') {
            let name = item.trim_start_matches('*').split('*').next();
            names.extend(name.map(|name| name.trim_end_matches('.').to_string()));
        }
    }
    sections
}

#[test]
fn every_section_and_every_named_rule_of_the_contract_is_in_the_table() {
    let (table, sections) = (Table::built_in(), sections());
    let headings: Vec<&str> = table.sections.iter().map(|section| section.heading.as_str()).collect();
    assert_eq!(headings, sections.iter().map(|(heading, _)| *heading).collect::<Vec<_>>());
    assert!(sections.iter().any(|(_, names)| names.iter().any(|name| name == "Atomicity")));
    for (section, (heading, names)) in table.sections.iter().zip(sections) {
        let is_listed = |name: &&String| section.rules.iter().any(|rule| rule.name.starts_with(*name));
        let missing: Vec<&String> = names.iter().filter(|name| !is_listed(name)).collect();
        assert!(missing.is_empty(), "add these rules of {heading} to scenarios/contract.toml: {missing:?}");
    }
}

#[test]
fn every_named_checker_exists_and_every_checker_is_named() {
    let table = Table::built_in();
    let known = check::names();
    let rules = table.sections.iter().flat_map(|section| &section.rules);
    let excused = Excuse::in_use().map(|excuse| -> &str { excuse.checker() });
    let named: Vec<&str> =
        rules.flat_map(|rule| rule.checkers()).filter(|name| !name.starts_with("server:")).chain(excused).collect();
    assert_eq!(named.iter().find(|name| !known.contains(name)), None, "there is no such checker");
    assert_eq!(known.iter().find(|name| !named.contains(name)), None, "declare its rules in its source");
    let outside = table.sections.iter().filter(|section| !section.simulated).flat_map(|section| &section.rules);
    assert_eq!(outside.flat_map(|rule| rule.checkers()).next(), None);
}

const DIRECTIONS: [&str; 2] = ["requires", "forbids"];

/// The checkers and drills by rule, as `SECTION NAME`, and by direction.
type Claims = BTreeMap<(String, &'static str), BTreeSet<String>>;

/// Adds the claims in the sources at `path`, which are comments of the form "`NAME` requires: RULE; RULE".
fn read_claims(path: &Path, level: &str, claims: &mut Claims) {
    if let Ok(entries) = path.read_dir() {
        return entries.for_each(|entry| read_claims(&entry.expect("it is listed").path(), level, claims));
    }
    let text = std::fs::read_to_string(path).unwrap_or_default();
    for (line, direction) in text.lines().flat_map(|line| DIRECTIONS.map(|direction| (line, direction))) {
        let claim = line.strip_prefix("// `").and_then(|line| line.split_once(&format!("` {direction}: ")));
        let Some((name, rules)) = claim else { continue };
        let is_here = [format!("\"{name}\""), format!("fn {name}(")].iter().any(|it| text.contains(it));
        assert!(is_here || name == check::drills::NAME, "{} does not have {name}", path.display());
        for rule in rules.split("; ") {
            claims.entry((rule.into(), direction)).or_default().insert(format!("{level}{name}"));
        }
    }
}

/// Returns the checkers that have objected to a falsified observation. The tests of each level generate its file.
fn evidence() -> Claims {
    let mut evidence = Claims::new();
    for level in ["core", "server"] {
        let text = crate::doc_tables::read(&format!("scenarios/evidence/{level}.tsv"));
        for row in text.lines() {
            let cells: Vec<&str> = row.split('\t').collect();
            let direction = DIRECTIONS.into_iter().find(|it| *it == cells[1]).expect("a row has a direction");
            evidence.entry((cells[0].into(), direction)).or_default().insert(cells[2].into());
        }
    }
    evidence
}

/// Formats the checkers of a rule in one direction.
fn cell(proven: &BTreeSet<String>, claiming: &BTreeSet<String>) -> String {
    let list = |prefix: &str, names: Vec<String>| (!names.is_empty()).then(|| format!("{prefix}{}", names.join(" ")));
    let claimed = list(&format!("{} ", table::CLAIMED), claiming.difference(proven).cloned().collect());
    let parts = Vec::from_iter(list("", proven.iter().cloned().collect()).into_iter().chain(claimed));
    if parts.is_empty() { table::NONE.into() } else { parts.join(" ") }
}

#[test]
fn the_table_has_the_evidence_and_the_claims_of_both_levels() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let mut claims = Claims::new();
    let mut evidence = evidence();
    let mut rows = String::new();
    read_claims(&root.join("sim/src/check"), "", &mut claims);
    read_claims(&root.join("testbed/server-sim/src"), "server:", &mut claims);
    read_claims(&root.join("sim/history/src/operator"), "server:", &mut claims);
    for section in Table::built_in().sections {
        for rule in &section.rules {
            let [succeeds, refused] = DIRECTIONS.map(|direction| {
                let key = (format!("{} {}", section.number(), rule.name), direction);
                cell(&evidence.remove(&key).unwrap_or_default(), &claims.remove(&key).unwrap_or_default())
            });
            rows += &format!("{} {}\t{succeeds}\t{refused}\n", section.number(), rule.name);
        }
    }
    claims.append(&mut evidence);
    assert_eq!(claims, Claims::new(), "scenarios/contract.toml has no such rules");
    crate::doc_tables::check_file("scenarios/evidence/rules.tsv", &rows);
}

#[test]
fn a_rule_with_a_gap_names_a_test() {
    for rule in Table::built_in().sections.iter().flat_map(|section| &section.rules) {
        assert_eq!(rule.test.is_empty(), rule.gap.is_empty(), "{}", rule.name);
        assert!(rule.extent() != Extent::NotAtAll || !rule.gap.is_empty(), "{}", rule.name);
    }
}

#[test]
fn a_run_counts_the_excuses_that_it_uses() {
    let (mut counts, swarm) = (Excuses::default(), catalogue::one("swarm").expect("it is built in").scenario);
    let expected = [Excuse::ElectionOnPath, Excuse::StorageNotAtRest, Excuse::RequestDuringTransition];
    let is_complete = (0..20).any(|seed| {
        counts.merge(&run_counting_excuses(&swarm, seed, &RunOptions::default()).1);
        expected.iter().all(|excuse| counts.get(*excuse) > 0)
    });
    assert!(is_complete, "{:?}", Vec::from_iter(counts.iter()));
}

#[test]
fn the_command_prints_a_row_for_each_rule_and_each_excuse() {
    let (table, mut output) = (Table::built_in(), Vec::new());
    assert_eq!(contract(&ContractArgs { scenario: "swarm".into(), runs: 0 }, &mut output), Ok(0));
    let output = String::from_utf8(output).expect("it is text");
    assert!(table.sections.iter().flat_map(|section| &section.rules).all(|rule| output.contains(&rule.name)));
    assert!(Excuse::in_use().all(|excuse| output.contains(excuse.shows())));
}
