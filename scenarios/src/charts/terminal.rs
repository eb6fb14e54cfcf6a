//! Draws the overview of a run as a few lines of text.

use std::collections::BTreeSet;
use std::io::{self, IsTerminal as _};

use detcd_sim::impact::overview::{Bucket, Headline, Overview, State};

use crate::wrap::wrapped;

const COLUMNS_MAX: usize = 72;
const BLOCKS: [char; 9] = [' ', '▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];

/// Explains the incidents, and then draws a chart if stdout is a terminal. Each ends with an empty line. `excess` is
/// the message of an exceeded bound.
pub fn summary(overview: &Overview, excess: &str) -> String {
    let chart = if io::stdout().is_terminal() { chart(overview) + "\n" } else { String::new() };
    format!("{}\n{chart}", incidents(overview, &overview.headlines(excess)))
}

/// Formats headlines under their heading.
pub fn incidents(overview: &Overview, headlines: &[Headline]) -> String {
    let mut text = overview.heading(headlines) + "\n";
    for Headline { title, lines, .. } in headlines {
        text += &(wrapped("", 4, title) + "\n");
        text.extend(lines.iter().map(|line| wrapped("  ", 4, line) + "\n"));
    }
    text
}

/// Draws the completed writes, the highest latency, the leader, the faults, and the errors at each member.
pub fn chart(overview: &Overview) -> String {
    let count = overview.buckets.len().div_ceil(COLUMNS_MAX).max(1);
    let width = count as u64 * overview.bucket_ns;
    let columns = overview.coarser(count);
    let highest = |value: fn(&Bucket) -> u64| columns.iter().map(value).max().unwrap_or(0);
    let blocks = |value: &dyn Fn(&Bucket) -> u64, top: u64| -> String {
        columns.iter().map(|column| BLOCKS[(value(column) * 8).div_ceil(top.max(1)) as usize]).collect()
    };
    let writes: fn(&Bucket) -> u64 = |column| column.completed[0];
    let leader = |column: &Bucket| {
        let leaders = Vec::from_iter(column.members.iter().filter(|(_, member)| member.state == State::Leader));
        match leaders[..] {
            [] => '-',
            [(machine, _)] => char::from_digit(machine.number() as u32, 36).unwrap_or('+'),
            _ => '+',
        }
    };
    let fault = |(index, column): (u64, &Bucket)| match column.alarm {
        Some(_) => '!',
        None if overview.faults.iter().any(|it| it.from < (index + 1) * width && it.to >= index * width) => 'x',
        None => ' ',
    };
    let slowest_us = highest(Bucket::slowest_us);
    let mut rows = vec![
        ("writes".into(), blocks(&writes, highest(writes)), String::new()),
        ("latency".into(), blocks(&Bucket::slowest_us, slowest_us), String::new()),
        ("leader".into(), columns.iter().map(leader).collect(), String::new()),
        ("faults".into(), (0..).zip(&columns).map(fault).collect(), String::new()),
    ];
    let most_errors = highest(|column| column.errors.values().copied().max().unwrap_or(0));
    for machine in BTreeSet::from_iter(columns.iter().flat_map(|column| column.errors.keys())) {
        let errors = |column: &Bucket| column.errors.get(machine).copied().unwrap_or(0);
        let total: u64 = columns.iter().map(errors).sum();
        rows.push((format!("errors {machine}"), blocks(&errors, most_errors), total.to_string()));
    }
    let start = ((overview.origin / width) as usize).min(columns.len());
    let end = overview.zero().time(overview.end);
    let axis = format!("{:start$}0s {end:>1$}", "", columns.len().saturating_sub(start + 3));
    rows.push(("at".into(), axis, String::new()));
    let line =
        |(label, row, total): (String, String, String)| format!("{label:<12}{row} {total}").trim_end().to_string();
    rows.into_iter().map(|row| line(row) + "\n").collect()
}
