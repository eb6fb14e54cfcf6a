//! The page of several runs: the distribution of each figure, the failures by kind, and each group's worst run.

use std::collections::BTreeMap;
use std::path::Path;

use detcd_sim::impact::Impact;

use super::figures::{FIGURES, Runs, STATISTICS};
use super::overview::{self, Axes};
use super::{BEGINNING, STYLE, escaped, round_up, unwritten};
use crate::campaign::results::{RunRecord, kind_of_reason};
use crate::campaign::run_result::Verdict;
use crate::campaign::runner::quoted;
use crate::campaign::signature::grouped_by;
use crate::extension::program_prefix;
use crate::usage::UsageError;

/// Only this many groups show the overview of their worst run.
const OVERVIEWS_MAX: usize = 40;
/// More runs than this are drawn as this many quantiles.
const DOTS_MAX: usize = 100;

/// The runs of one scenario, variant or server.
#[derive(Default)]
struct Group {
    label: String,
    /// Its position in the page, from 1.
    number: usize,
    /// The arguments of `detcd-sim` that run it, without a seed, and those that must come last.
    arguments: [String; 2],
    figures: Runs,
    runs: u64,
    valid: u64,
    failures: u64,
    worst: Option<RunRecord>,
    /// For each kind of failure, or reason why a run is inconclusive: the count, the first message and its command.
    kinds: BTreeMap<String, (u64, String, String)>,
}

fn impact(record: &RunRecord) -> Option<&Impact> {
    record.measured.as_ref().map(|measured| &measured.impact)
}

/// Orders runs by their verdict, their write outage, and then their latency.
fn severity(record: &RunRecord) -> (Verdict, Option<(u64, u64)>) {
    (record.row.verdict, impact(record).map(|it| (it.write_outage_ms, it.write_latency_us.p99)))
}

impl Group {
    /// Returns the command that writes the report of a run.
    fn command(&self, RunRecord { row, .. }: &RunRecord) -> String {
        let [first, last] = &self.arguments;
        let html = format!("--html report-{}-{}.html", self.number, row.seed);
        match &row.repro {
            Some(path) => format!("{}-replay report {} {html}", program_prefix(), quoted(path)),
            None => format!("{}-sim {first} --seed {} {html}{last}", program_prefix(), row.seed),
        }
    }
}

/// Collects runs, and writes their page.
#[derive(Default)]
pub struct Page {
    groups: Vec<Group>,
}

impl Page {
    /// Adds a group. `arguments` are those of `detcd-sim` that run it, and `flags` follow a `--`.
    pub fn add_group(&mut self, label: &str, arguments: &[String], flags: &[String]) {
        let words = |words: &[String]| Vec::from_iter(words.iter().map(|word| quoted(word))).join(" ");
        let last = if flags.is_empty() { String::new() } else { format!(" -- {}", words(flags)) };
        self.groups.push(Group {
            label: label.into(),
            number: self.groups.len() + 1,
            arguments: [words(arguments), last],
            ..Group::default()
        });
    }

    /// Adds a run to the group with its scenario's name. Without one, a file with that name is assumed.
    pub(crate) fn add_by_name(&mut self, record: &RunRecord) {
        let name = &record.row.scenario;
        let index = self.groups.iter().position(|group| group.label == *name).unwrap_or_else(|| {
            let argument = if crate::catalogue::has(name) { name.clone() } else { format!("{name}.toml") };
            self.add_group(name, &["run".into(), argument], &[]);
            self.groups.len() - 1
        });
        self.add(index, record);
    }

    /// Adds a run to the group with this index.
    pub fn add(&mut self, index: usize, record: &RunRecord) {
        let group = &mut self.groups[index];
        let row = &record.row;
        group.runs += 1;
        group.valid += u64::from(record.is_valid());
        group.failures += u64::from(row.verdict != Verdict::Ok);
        record.comparable().into_iter().for_each(|it| group.figures.add(&it.impact, row.leader_changes));
        let message = Vec::from_iter(row.checker.iter().chain(&row.detail).cloned()).join(": ");
        let failure = record.signature().map(|signature| (grouped_by(&signature), message));
        let inconclusive = record.why_inconclusive().map(|why| (kind_of_reason(&why), format!("inconclusive: {why}")));
        let gaps = record.measured.iter().flat_map(|measured| &measured.not_tested);
        let gaps = gaps.map(|what| (kind_of_reason(what), format!("not tested: {what}")));
        for (kind, message) in failure.into_iter().chain(inconclusive).chain(gaps) {
            let command = group.command(record);
            group.kinds.entry(kind).or_insert((0, message, command)).0 += 1;
        }
        if group.worst.as_ref().is_none_or(|worst| severity(worst) < severity(record)) {
            let worst = group.worst.insert(record.clone());
            if let Some(measured) = &mut worst.measured
                && index >= OVERVIEWS_MAX
            {
                measured.impact.overview = None;
            }
        }
    }

    /// Writes the page, with `notes` below its title.
    ///
    /// # Errors
    /// Fails if `path` cannot be written.
    pub fn write(&self, path: &Path, title: &str, notes: &[String]) -> Result<(), UsageError> {
        let total = |count: fn(&Group) -> u64| self.groups.iter().map(count).sum::<u64>();
        let runs = total(|group| group.runs);
        let failures = total(|group| group.failures);
        let valid = total(|group| group.valid);
        let title = escaped(title);
        let mut html = format!(
            "{BEGINNING}\n<html lang='en'><meta charset='utf-8'>\
             <meta name='viewport' content='width=device-width, initial-scale=1'>\
             <meta http-equiv='Content-Security-Policy' content=\"default-src 'none'; style-src 'unsafe-inline'\">\
             <title>{title}</title><style>{STYLE}</style>\n\
             <header><h1>{title}: {failures} of {runs} runs failed, {valid} tested</h1></header>\n"
        );
        html.extend(notes.iter().map(|note| format!("<p class='warning'>{}</p>", escaped(note))));
        html += &self.failures();
        html += &format!("<section><h2>A dot is a run, and a line the median. The numbers are the {STATISTICS}.</h2>");
        html += &format!(
            "<div class='figures'>{}</div></section>\n",
            String::from_iter((0..FIGURES.len()).map(|it| self.figure(it)))
        );
        html += &self.worst_runs();
        std::fs::write(path, html).map_err(|error| unwritten(path, &error))
    }

    fn failures(&self) -> String {
        let mut html = String::new();
        for Group { label, runs, kinds, .. } in &self.groups {
            for (count, message, command) in kinds.values() {
                let [label, message, command] = [label, message, command].map(|text| escaped(text));
                html +=
                    &format!("<p><b>{count} of {runs} × {label}</b>, such as {message}<code>{command}</code></p>\n");
            }
        }
        if html.is_empty() { html } else { format!("<section id='failures'><h2>Failures by kind</h2>{html}</section>") }
    }

    /// Draws the distribution of the figure at `index` for each group, on one axis.
    fn figure(&self, index: usize) -> String {
        let mut rows = Vec::new();
        for Group { label, figures, .. } in self.groups.iter().filter(|group| group.figures.count() > 0) {
            rows.push(("", label, figures));
            rows.extend(figures.regions_of(index).map(|(name, runs)| ("region", name, runs)));
        }
        let highest = rows.iter().map(|(.., runs)| runs.summary(index)[2]).fold(0.0, f64::max);
        if highest == 0.0 {
            return String::new();
        }
        let step = round_up((highest / 5.0).ceil() as u64) as f64;
        let top = (highest / step).ceil() * step;
        let mut html = format!("<figure><figcaption>{}</figcaption>", FIGURES[index].1);
        for (class, label, runs) in rows {
            let dot = |(place, value)| format!("M{:.1} {}h0", value * 100.0 / top, 3 + place * 3 % 7);
            let dots = String::from_iter(runs.quantiles(index, DOTS_MAX).into_iter().enumerate().map(dot));
            let [median, ..] = runs.summary(index);
            html += &format!(
                "<label class='{class}'>{}</label><svg viewBox='0 0 100 12' preserveAspectRatio='none'>\
                 <path class='dots Write' d='{dots}'/><path class='line offered' d='M{:.1} 0V12'/></svg>\
                 <span>{}</span>",
                escaped(label),
                median * 100.0 / top,
                runs.cell(index),
            );
        }
        html + &format!("<small class='faint'><span>0</span><span>{top}</span></small></figure>\n")
    }

    fn worst_runs(&self) -> String {
        let worst = self.groups.iter().filter_map(|group| Some((group, group.worst.as_ref()?)));
        let overview_of = |record| impact(record)?.overview.as_deref();
        let mut html = String::new();
        let axes = Axes::of(worst.clone().filter_map(|(_, record)| overview_of(record)));
        for (group, record) in worst {
            let row = &record.row;
            html += &format!(
                "<section><h3>{}: seed {} is the worst of {} ({})</h3><code>{}</code>",
                escaped(&group.label),
                row.seed,
                group.runs,
                escaped(&row.checker.as_ref().map_or("passed".into(), |checker| format!("{checker} violated"))),
                escaped(&group.command(record)),
            );
            html.extend(overview_of(record).map(|it| overview::html(it, axes, row.excess())));
            html += "</section>\n";
        }
        html
    }
}
