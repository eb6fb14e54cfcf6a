//! `detcd-sim contract`: prints which checkers judge each rule of `docs/reference/contract.md`, and what the checkers
//! excuse.

mod table;
mod tally;
#[cfg(test)]
mod tests;

use std::io::{self, Write};

use self::table::{Extent, Kind, Table};
use self::tally::Counts;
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
    let (mut counts, mut operations, mut failures) = (Counts::default(), 0, Vec::new());
    for seed in 0..args.runs {
        let report = counts.add_run(&scenario, seed);
        operations += report.ops;
        failures.extend(report.verdict.violation().map(|violation| format!("seed {seed} failed: {violation}")));
    }
    let status = u8::from(!failures.is_empty());
    let mut lines = rule_lines(&table);
    lines.push(String::new());
    lines.extend(excuse_lines(&table, (args.runs > 0).then_some(&counts)));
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
    let mut rows = vec![["section", "rule", "must succeed", "must be refused", "not judged"]];
    for section in &table.sections {
        let number = section.heading.split(' ').next().unwrap_or_default().trim_end_matches('.');
        rows.extend(section.rules.iter().map(|rule| [number, &rule.name, &rule.succeeds, &rule.refused, &rule.gap]));
    }
    align(&rows)
}

fn excuse_lines(table: &Table, counts: Option<&Counts>) -> Vec<String> {
    let uses = table.excuses.iter().map(|excuse| match counts.filter(|_| !excuse.counters.is_empty()) {
        Some(counts) => excuse.counters.iter().map(|counter| counts.get(counter)).sum::<u64>().to_string(),
        None => "-".to_string(),
    });
    let uses: Vec<String> = uses.collect();
    let mut rows = vec![["checker", "kind", "uses", "what"]];
    let excuses = table.excuses.iter().zip(&uses);
    rows.extend(excuses.map(|(excuse, uses)| [&excuse.checker, excuse.kind.name(), uses, &excuse.what]));
    align(&rows)
}

fn summary_lines(table: &Table) -> Vec<String> {
    let rules = |simulated: bool| {
        table.sections.iter().filter(move |section| section.simulated == simulated).flat_map(|section| &section.rules)
    };
    let [fully, partly, not] = [Extent::Fully, Extent::Partly, Extent::NotAtAll]
        .map(|extent| rules(true).filter(|rule| rule.extent() == extent).count());
    let (all, outside) = (rules(true).count() + rules(false).count(), rules(false).count());
    let [excuses, skips, trusts] = [Kind::Excuses, Kind::Skips, Kind::Trusts]
        .map(|kind| table.excuses.iter().filter(|excuse| excuse.kind == kind).count());
    let (places, counted) = (table.excuses.len(), table.excuses.iter().filter(|it| !it.counters.is_empty()).count());
    vec![
        format!("{all} rules: {fully} judged, {partly} partly judged, {not} not judged, {outside} not simulated"),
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
