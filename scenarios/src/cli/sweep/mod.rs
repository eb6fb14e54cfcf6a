//! `detcd-sim sweep`, which runs variants of scenarios on the same seeds and compares the impact of their faults.

mod plot;
mod variant;

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Write};

use serde_json::{Value, json};

use self::variant::{Axis, Variant, unquoted};
use super::args::SweepArgs;
use super::progress::{self, Ended};
use super::warnings::{Warnings, print_before_runs};
use crate::campaign::Plan;
use crate::campaign::results::RunRecord;
use crate::campaign::run_result::Verdict;
use crate::campaign::seeds::{Seeds, Shard};
use crate::catalogue;
use crate::charts::figures::{FIGURES, Runs, STATISTICS};
use crate::charts::{self, runs::Page};
use crate::interrupt::{self, EXIT_INTERRUPTED};
use crate::output_file::Output;
use crate::usage::UsageError;

/// Runs the sweep, prints its result to `to`, draws the plot, and returns the exit status of the worst run.
///
/// # Errors
/// Fails before the first run if a variant is not a valid scenario, and fails if an output cannot be written.
pub fn sweep(args: &SweepArgs, mut to: impl Write) -> Result<u8, UsageError> {
    let sources = catalogue::select(&args.scenarios)?;
    let axis = Axis::parse(&args.vary, args.grid)?;
    let variants = sources.iter().flat_map(|source| (0..axis.steps).map(|step| axis.variant(source, step)));
    let mut variants = variants.collect::<Result<Vec<_>, _>>()?;
    Output::Directory.check_flag("out", &args.out).map_err(UsageError)?;
    let unwritten = |error| UsageError(format!("--svg {}: {error}", args.svg.clone().unwrap_or_default().display()));
    let mut page = Page::default();
    for (index, Variant { source, label, settings, .. }) in variants.iter().enumerate() {
        let is_ambiguous = axis.steps > 1 && sources.len() > 1;
        let label = if is_ambiguous { &format!("{}, {label}", source.scenario.name) } else { label };
        page.add_group(label, &super::html::arguments(&args.scenarios[index / axis.steps], settings), &[]);
    }
    let worst = run(args, &axis, &mut variants, &mut page);
    if variants[0].seeds == 0 {
        let _ = writeln!(io::stderr(), "interrupted before all variants had finished their first seed");
        return Ok(if worst == Verdict::Ok { EXIT_INTERRUPTED } else { worst.exit_status() });
    }

    // Each scenario is a series over the values. Without several values, the scenarios are one series.
    let series: Vec<&[Variant]> = variants.chunks(if axis.steps > 1 { axis.steps } else { sources.len() }).collect();
    if let Some(path) = &args.svg {
        fs::write(path, plot::svg(&axis, &series)).map_err(unwritten)?;
    }
    if let Some(path) = &args.html {
        let name = if let [only] = &sources[..] { &only.scenario.name } else { "Sweep" };
        page.write(path, &format!("{name} by {}{}", axis.name(), axis.settings()), &charts::interruption())?;
    }
    let lines: Vec<String> = match args.json {
        true => variants.iter().map(json_line).collect(),
        false => series.iter().map(|variants| table(&axis, variants)).collect(),
    };
    match writeln!(to, "{}", lines.join("\n").trim_end()) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            Err(UsageError(format!("cannot write to standard output: {error}")))
        }
        _ if worst == Verdict::Ok && interrupt::is_requested() => Ok(EXIT_INTERRUPTED),
        _ => Ok(worst.exit_status()),
    }
}

/// Runs all variants on all seeds, prints the first failure of each, and returns the worst verdict.
/// After Ctrl-C, the variants have those seeds that all of them have finished.
fn run(args: &SweepArgs, axis: &Axis, variants: &mut [Variant], page: &mut Page) -> Verdict {
    let jobs = args.jobs.unwrap_or_else(crate::jobs::default_jobs);
    let seeds = Seeds::Range(args.seeds);
    let plan = Plan { scenarios: variants.len(), seeds, shard: Shard::WHOLE, for_time: None, jobs, begin: 0 };
    let sources: Vec<_> = variants.iter().map(|variant| variant.source.clone()).collect();
    print_before_runs(&sources, &plan);
    let bar = progress::bar(&plan);
    let mut worst = Verdict::Ok;
    let mut warnings = Warnings::default();
    let mut of_seed = Vec::new();
    interrupt::catch();
    // Each variant has its own directory, because their failure files would have the same names.
    let out = |index: usize| args.out.join(format!("variant-{}", index + 1));
    let timeout = args.timeout.unwrap_or(progress::TIMEOUT_DEFAULT);
    let settings = progress::Settings { verifies: false, has_overview: args.html.is_some(), timeout };
    let run = |index: usize, seed| (index, progress::run_seed(&sources[index], seed, settings, &out(index), &bar));
    plan.execute(run, |(index, ended)| {
        if index == 0 {
            of_seed.clear();
        }
        let Ended::Finished(outcome) = ended else { return };
        let Variant { label, failures, .. } = &variants[index];
        let record = RunRecord::of(&outcome);
        let name = &record.row.scenario;
        let title = if axis.steps > 1 { format!("{name} with {} = {label}", axis.name()) } else { name.clone() };
        bar.suspend(|| warnings.print(&title, &record));
        if let (Some(notice), 0) = (&outcome.notice, failures) {
            let _ = bar.suspend(|| writeln!(io::stderr(), "with {label}: {notice}"));
        }
        worst = worst.max(outcome.row.verdict);
        of_seed.push(record);
        if of_seed.len() == variants.len() {
            for (index, record) in of_seed.iter().enumerate() {
                variants[index].add(record);
                page.add(index, record);
            }
        }
        bar.inc(1);
    });
    bar.finish_and_clear();
    worst
}

fn json_line(variant: &Variant) -> String {
    let Variant { source, values, seeds, runs, valid, failures, .. } = variant;
    let name = &source.scenario.name;
    let mut line = json!({"scenario": name, "values": values, "runs": seeds, "valid": valid, "failures": failures});
    let add_figures = |object: &mut Value, runs: &Runs| {
        for (index, (key, ..)) in FIGURES.iter().enumerate() {
            let [p50, p90, max] = if runs.count() == 0 { [None; 3] } else { runs.summary(index).map(Some) };
            object[key] = json!({"p50": p50, "p90": p90, "max": max});
        }
    };
    add_figures(&mut line, runs);
    runs.regions.iter().for_each(|(region, runs)| add_figures(&mut line["regions"][region], runs));
    line.to_string()
}

/// Formats a table with a column for each variant and a row for each figure.
fn table(axis: &Axis, variants: &[Variant]) -> String {
    let row = |title: &str, cell: &dyn Fn(&Variant) -> String| -> Vec<String> {
        [title.to_string()].into_iter().chain(variants.iter().map(cell)).collect()
    };
    let mut rows = Vec::from_iter(axis.varied().into_iter().map(|field| row(field, &|it| unquoted(&it.values[field]))));
    if rows.is_empty() {
        rows.push(row("scenario", &|it| it.label.clone()));
    }
    for (index, (_, title, _)) in FIGURES.iter().enumerate() {
        rows.push(row(title, &|it| it.runs.cell(index)));
        let regions = variants.iter().flat_map(|variant| variant.runs.regions_of(index));
        for region in BTreeSet::from_iter(regions.map(|(name, _)| name)) {
            let of_region = |it: &Variant| it.runs.regions.get(region).map_or("-".into(), |runs| runs.cell(index));
            rows.push(row(&format!("  {region}"), &of_region));
        }
    }
    rows.push(row("tested runs", &|it| it.valid.to_string()));
    rows.push(row("failed runs", &|it| it.failures.to_string()));
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0);
    let name = if axis.steps > 1 { format!("{}: ", variants[0].source.scenario.name) } else { String::new() };
    let mut text = format!("{name}{STATISTICS} of {} seeds{}\n", variants[0].seeds, axis.settings());
    for row in &rows {
        text += &format!("{:<1$}", row[0], width(0));
        text.extend((1..row.len()).map(|column| format!("  {:>1$}", row[column], width(column))));
        text.push('\n');
    }
    text
}
