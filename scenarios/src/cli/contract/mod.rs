//! `detcd-sim contract`: prints which checkers judge each rule of `docs/reference/contract.md`, and what the checkers
//! excuse.

mod table;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io::{self, Write};

use detcd_sim::check::{Excuse, ExcuseKind, Excuses, ServerExcuse};
use detcd_sim::run::{RunOptions, run_counting_excuses};

use self::table::{Extent, Table};
use crate::catalogue;
use crate::cli::args::ContractArgs;
use crate::extension::Extension;
use crate::usage::UsageError;

/// How often an excuse was used, and in how many runs.
#[derive(Clone, Copy, Default)]
struct Count {
    uses: u64,
    seeds: u64,
}

/// The counts by the text of the excuse.
type Counts = BTreeMap<&'static str, Count>;

/// Counts the excuses in the runs that `args` names, and writes the tables to `to`. Returns the exit status, which is
/// 1 if a run failed.
///
/// # Errors
/// Fails if the scenario does not exist, or if the output cannot be written.
pub fn contract(args: &ContractArgs, mut to: impl Write) -> Result<u8, UsageError> {
    let table = Table::built_in();
    let source = catalogue::one_of_any_level(&args.scenario)?;
    let server = Extension::of(&source.scenario).filter(|extension| extension.section == "server");
    let source = if server.is_some() { source } else { catalogue::one_of_core_level(&args.scenario)? };
    catalogue::warn_about(&source);
    let scenario = source.scenario;
    let mut counts = Counts::new();
    let mut operations = 0;
    let mut failures = Vec::new();
    for seed in 0..args.runs {
        let (report, excuses) = match server {
            Some(server) => ((server.run)(&scenario, seed, &RunOptions::default(), None), Excuses::default()),
            None => run_counting_excuses(&scenario, seed, &RunOptions::default()),
        };
        let of_core = excuses.iter().map(|(excuse, uses)| (excuse.text(), uses));
        for (text, uses) in of_core.chain(report.marks.iter().map(|(mark, uses)| (*mark, *uses))) {
            let count = counts.entry(text).or_default();
            count.uses += uses;
            count.seeds += 1;
        }
        operations += report.ops;
        failures.extend(report.verdict.violation().map(|violation| format!("seed {seed} failed: {violation}")));
    }
    let status = u8::from(!failures.is_empty());
    let mut lines = rule_lines(&table);
    lines.push(String::new());
    lines.extend(excuse_lines(server.is_some(), (args.runs > 0).then_some(&counts)));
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

fn excuse_lines(is_of_server: bool, counts: Option<&Counts>) -> Vec<String> {
    let of_core = |it: Excuse| (it.checker(), it.kind(), it.text(), it.shows());
    let of_server = |it: &ServerExcuse| (it.checker(), ExcuseKind::Excuses, it.text(), it.shows());
    let excuses = match is_of_server {
        true => Vec::from_iter(ServerExcuse::ALL.iter().map(of_server)),
        false => Vec::from_iter(Excuse::in_use().map(of_core)),
    };
    let figures = excuses.iter().map(|(_, kind, text, _)| match counts {
        Some(counts) if *kind != ExcuseKind::Trusts => {
            let count = counts.get(text).copied().unwrap_or_default();
            [count.uses, count.seeds].map(|figure| figure.to_string())
        }
        _ => ["-", "-"].map(String::from),
    });
    let figures = Vec::from_iter(figures);
    let mut rows = vec![["checker", "kind", "uses", "seeds", "what"]];
    for ((checker, kind, _, what), [uses, seeds]) in excuses.iter().zip(&figures) {
        rows.push([checker, kind.name(), uses, seeds, what]);
    }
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
