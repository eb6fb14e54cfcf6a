//! `detcd-sim sweep`, which runs variants of scenarios on the same seeds and compares the impact of their faults.

mod plot;
mod variant;

use std::fs;
use std::io::{self, Write};

use serde_json::json;

use self::variant::{Axis, FIGURES, Variant, rounded};
use super::args::SweepArgs;
use super::run::{check_writable, progress};
use crate::campaign::run_result::Verdict;
use crate::campaign::seeds::{Seeds, Shard};
use crate::campaign::{Plan, runner};
use crate::catalogue;
use crate::interrupt::{self, EXIT_INTERRUPTED};
use crate::usage::UsageError;

/// Runs the sweep, prints its result to `to`, draws the plot, and returns the exit status of the worst run.
///
/// # Errors
/// Fails before the first run if a variant is not a valid scenario, and fails if an output cannot be written.
pub fn sweep(args: &SweepArgs, mut to: impl Write) -> Result<u8, UsageError> {
    let (sources, axis) = (catalogue::select(&args.scenarios)?, Axis::parse(&args.vary)?);
    let variants = sources.iter().flat_map(|source| (0..axis.steps).map(|step| axis.variant(source, step)));
    let mut variants = variants.collect::<Result<Vec<_>, _>>()?;
    check_writable(&args.out)?;
    let unwritten = |error| UsageError(format!("--svg {}: {error}", args.svg.clone().unwrap_or_default().display()));
    args.svg.as_deref().map(plot::check_path).transpose().map_err(unwritten)?;
    let worst = run(args, &mut variants);

    // Each scenario is a series over the values. Without several values, the scenarios are one series.
    let series: Vec<&[Variant]> = variants.chunks(if axis.steps > 1 { axis.steps } else { sources.len() }).collect();
    if let Some(path) = &args.svg {
        fs::write(path, plot::svg(axis.name(), &axis.settings(), &series)).map_err(unwritten)?;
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
fn run(args: &SweepArgs, variants: &mut [Variant]) -> Verdict {
    let jobs = args.jobs.unwrap_or_else(crate::jobs::default_jobs);
    let seeds = Seeds::Range(args.seeds);
    let plan = Plan { scenarios: variants.len(), seeds, shard: Shard::WHOLE, for_time: None, jobs, begin: 0 };
    let sources: Vec<_> = variants.iter().map(|variant| variant.source.clone()).collect();
    sources.iter().for_each(catalogue::warn_about);
    let (bar, mut worst) = (progress(&plan), Verdict::Ok);
    interrupt::catch();
    // Each variant has its own directory, because their failure files would have the same names.
    let out = |index: usize| args.out.join(format!("variant-{}", index + 1));
    let run = |index: usize, seed| (index, runner::run_seed(&sources[index], seed, false, &out(index)));
    plan.execute(run, |(index, outcome)| {
        let variant = &mut variants[index];
        if let Some(notice) = outcome.notice.as_ref().filter(|_| variant.failures == 0) {
            let _ = bar.suspend(|| writeln!(io::stderr(), "with {}: {notice}", variant.label));
        }
        variant.add(&outcome);
        worst = worst.max(outcome.row.verdict);
        bar.inc(1);
    });
    bar.finish_and_clear();
    worst
}

fn json_line(variant: &Variant) -> String {
    let Variant { source, values, runs, valid, failures, .. } = variant;
    let name = &source.scenario.name;
    let mut line =
        json!({"scenario": name, "values": values, "runs": runs.len(), "valid": valid, "failures": failures});
    for (index, (key, ..)) in FIGURES.iter().enumerate() {
        let [p50, p90, max] = variant.summary(index);
        line[key] = json!({"p50": p50, "p90": p90, "max": max});
    }
    line.to_string()
}

/// Formats a table with a column for each variant and a row for each figure.
fn table(axis: &Axis, variants: &[Variant]) -> String {
    let row = |title: &str, cell: &dyn Fn(&Variant) -> String| -> Vec<String> {
        [title.to_string()].into_iter().chain(variants.iter().map(cell)).collect()
    };
    let mut rows = vec![row(axis.name(), &|it| it.label.clone())];
    for (index, (_, title, _)) in FIGURES.iter().enumerate() {
        rows.push(row(title, &|it| it.summary(index).map(rounded)[..2].join("/")));
    }
    rows.push(row("valid runs", &|it| it.valid.to_string()));
    rows.push(row("failed runs", &|it| it.failures.to_string()));
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0);
    let name = if axis.steps > 1 { format!("{}: ", variants[0].source.scenario.name) } else { String::new() };
    let mut text = format!("{name}median/90th percentile of {} seeds{}\n", variants[0].runs.len(), axis.settings());
    for row in &rows {
        text += &format!("{:<1$}", row[0], width(0));
        text.extend((1..row.len()).map(|column| format!("  {:>1$}", row[column], width(column))));
        text.push('\n');
    }
    text
}
