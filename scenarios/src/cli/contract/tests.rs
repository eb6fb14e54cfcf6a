//! Compares the table with the contract, and with the checkers and counters that exist.

use detcd_core::api::Status;
use detcd_sim::check::{self, CheckConfig, Excuse};

use super::tally::UNKNOWN_OUTCOMES;
use super::*;
use crate::coverage_marks;

const CONTRACT: &str = include_str!("../../../../docs/reference/contract.md");

fn checkers() -> Vec<Box<dyn check::Checker>> {
    check::all(&CheckConfig { token_ttl: Some(1), ..CheckConfig::new(3) })
}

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
    let excused = table.excuses.iter().map(|excuse| excuse.checker.as_str());
    let named: Vec<&str> = rules.flat_map(|rule| rule.checkers()).chain(excused).collect();
    assert_eq!(named.iter().find(|name| !known.contains(name)), None, "there is no such checker");
    assert_eq!(known.iter().find(|name| !named.contains(name)), None, "add it to scenarios/contract.toml");
    let outside = table.sections.iter().filter(|section| !section.simulated).flat_map(|section| &section.rules);
    assert_eq!(outside.flat_map(|rule| rule.checkers()).next(), None);
}

#[test]
fn every_named_counter_exists_and_every_counted_excuse_is_listed() {
    let table = Table::built_in();
    let named: Vec<&String> = table.excuses.iter().flat_map(|excuse| &excuse.counters).collect();
    let mut known: Vec<String> = Excuse::ALL.iter().map(|excuse| format!("excuse:{excuse}")).collect();
    let skipping = checkers().into_iter().filter(|checker| checker.passed_over().is_some());
    known.extend(skipping.map(|checker| format!("skipped:{}", checker.name())));
    known.push(UNKNOWN_OUTCOMES.to_string());
    assert_eq!(known.iter().find(|counter| !named.contains(counter)), None, "add it to scenarios/contract.toml");
    known.extend(Status::ALL.iter().map(|status| format!("error:{status:?}")));
    known.extend(coverage_marks::known().map(|mark| format!("mark:{mark}")));
    assert_eq!(named.iter().find(|counter| !known.contains(counter)), None, "there is no such counter");
}

#[test]
fn a_run_counts_the_excuses_and_the_errors_that_it_meets() {
    let (mut counts, swarm) = (Counts::default(), catalogue::one("swarm").expect("it is built in").scenario);
    let counters = [UNKNOWN_OUTCOMES, "error:Compacted", "excuse:acknowledgements: unknown term"];
    let is_complete = (0..20).any(|seed| {
        counts.add_run(&swarm, seed);
        counters.iter().all(|counter| counts.get(counter) > 0)
    });
    assert!(is_complete, "{counts:?}");
}

#[test]
fn the_command_prints_a_row_for_each_rule_and_each_excuse() {
    let (table, mut output) = (Table::built_in(), Vec::new());
    assert_eq!(contract(&ContractArgs { scenario: "swarm".into(), runs: 0 }, &mut output), Ok(0));
    let output = String::from_utf8(output).expect("it is text");
    assert!(table.sections.iter().flat_map(|section| &section.rules).all(|rule| output.contains(&rule.name)));
    assert!(table.excuses.iter().all(|excuse| output.contains(&excuse.what)));
}
