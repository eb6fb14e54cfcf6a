//! `detcd-sim contract`: prints which checkers judge each rule of `docs/reference/contract.md`, and what the checkers
//! excuse.

mod table;
#[cfg(test)]
mod tests;

use std::io::{self, Write};

use detcd_sim::check::{Excuse, ExcuseKind, Excuses};
use detcd_sim::run::{RunOptions, run_counting_excuses};

use self::table::{Extent, Table};
use crate::catalogue;
use crate::cli::args::ContractArgs;
use crate::usage::UsageError;

/// Counts the excuses in the runs that `args` names, and writes the tables to `to`. Returns the exit status, which is
/// 1 if a run failed.
///
/// # Errors
/// Fails if the scenario does not exist, or if the output cannot be written.
pub fn contract(args: &ContractArgs, mut to: impl Write) -> Result<u8, UsageError> {
    let (table, scenario) =
        (Table::built_in(), catalogue::one_of_core_level(&args.scenario).inspect(catalogue::warn_about)?.scenario);
    let (mut counts, mut operations, mut failures) = (Excuses::default(), 0, Vec::new());
    for seed in 0..args.runs {
        let (report, excuses) = run_counting_excuses(&scenario, seed, &RunOptions::default());
        counts.merge(&excuses);
        operations += report.ops;
        failures.extend(report.verdict.violation().map(|violation| format!("seed {seed} failed: {violation}")));
    }
    let status = u8::from(!failures.is_empty());
    let mut lines = rule_lines(&table);
    lines.push(String::new());
    lines.extend(excuse_lines((args.runs > 0).then_some(&counts)));
    lines.push(String::new());
    lines.extend(summary_lines(&table));
    if args.runs > 0 {
        let (name, runs) = (&scenario.name, args.runs);
        lines.push(format!("counted in {name}, seeds 0..{runs}, with {operations} acknowledged operations"));
    }
    match lines.iter().chain(&failures).try_for_each(|line| writeln!(to, "{line}")) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(UsageError(format!("standard output: {error}"))),
        _ => Ok(status),
    }
}

fn rule_lines(table: &Table) -> Vec<String> {
    let mut rows = vec![["section", "rule", "must succeed", "must be refused", "not judged", "test"]];
    for section in &table.sections {
        let number = section.number();
        rows.extend(
            section.rules.iter().map(|rule| [number, &rule.name, &rule.succeeds, &rule.refused, &rule.gap, &rule.test]),
        );
    }
    align(&rows)
}

fn excuse_lines(counts: Option<&Excuses>) -> Vec<String> {
    let uses = Excuse::in_use().map(|excuse| match counts.filter(|_| excuse.kind() != ExcuseKind::Trusts) {
        Some(counts) => counts.get(excuse).to_string(),
        None => "-".to_string(),
    });
    let uses: Vec<String> = uses.collect();
    let mut rows = vec![["checker", "kind", "uses", "what"]];
    let excuses = Excuse::in_use().zip(&uses);
    rows.extend(excuses.map(|(excuse, uses)| [excuse.checker(), excuse.kind().name(), uses, excuse.shows()]));
    align(&rows)
}

fn summary_lines(table: &Table) -> Vec<String> {
    let rules = |simulated: bool| {
        table.sections.iter().filter(move |section| section.simulated == simulated).flat_map(|section| &section.rules)
    };
    let [fully, partly, claimed, not] = [Extent::Fully, Extent::Partly, Extent::Claimed, Extent::NotAtAll]
        .map(|extent| rules(true).filter(|rule| rule.extent() == extent).count());
    let (all, outside) = (rules(true).count() + rules(false).count(), rules(false).count());
    let [excuses, skips, trusts] = [ExcuseKind::Excuses, ExcuseKind::Skips, ExcuseKind::Trusts]
        .map(|kind| Excuse::in_use().filter(|excuse| excuse.kind() == kind).count());
    let (places, counted) = (excuses + skips + trusts, excuses + skips);
    let judged = format!("{fully} judged, {partly} partly judged");
    vec![
        format!("{all} rules: {judged}, {claimed} claimed, {not} not judged, {outside} not simulated"),
        format!("{places} places: {excuses} excuse, {skips} skip, {trusts} trust a member; {counted} are counted"),
    ]
}

/// Pads the cells so that they form columns.
fn align<const COLUMNS: usize>(rows: &[[&str; COLUMNS]]) -> Vec<String> {
    let widths: [usize; COLUMNS] =
        std::array::from_fn(|column| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0));
    let line = |row: &[&str; COLUMNS]| {
        let cells: Vec<String> = row.iter().zip(widths).map(|(cell, width)| format!("{cell:<width$}")).collect();
        cells.join("  ").trim_end().to_string()
    };
    rows.iter().map(line).collect()
}
