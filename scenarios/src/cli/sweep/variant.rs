//! The variants of a sweep: how `--vary` edits a scenario, and the figures that are kept of each run.

use detcd_sim::scenario::is_same_field;
use toml::{Table, Value};

use crate::campaign::results::RunRecord;
use crate::campaign::run_result::Verdict;
use crate::catalogue::{self, Source};
use crate::charts::figures::Runs;
use crate::cli::edit;
use crate::usage::UsageError;

const GRID_VARIANTS_MAX: usize = 1_000;

/// A scenario with one value for each varied field, and the results of its runs.
pub(super) struct Variant {
    pub source: Source,
    /// The variant's values of the varied fields, as shown on the axis.
    pub label: String,
    /// The value of each varied field.
    pub values: Table,
    /// The same as values of `run --set`.
    pub settings: Vec<String>,
    pub seeds: u64,
    /// The figures of the runs that have ended, less those that have met none of their faults.
    pub runs: Runs,
    /// How many runs met the minimums of `[expect]`, and tested its bounds.
    pub valid: u64,
    pub failures: u64,
}

impl Variant {
    pub fn add(&mut self, record: &RunRecord) {
        self.seeds += 1;
        self.valid += u64::from(record.is_valid());
        self.failures += u64::from(record.row.verdict != Verdict::Ok);
        let Some(measured) = record.comparable() else { return };
        self.runs.add(&measured.impact, record.row.leader_changes);
    }
}

/// Formats the value of a field for a label.
pub(super) fn unquoted(value: &Value) -> String {
    value.to_string().replace('"', "")
}

/// The fields that change together, each with one value for all steps, or with one for each step.
pub(super) struct Axis {
    fields: Vec<(String, Vec<Value>)>,
    pub steps: usize,
    /// How many consecutive steps a line joins. In a grid, those differ only in the last varied field.
    pub steps_per_line: usize,
}

impl Axis {
    /// Parses the arguments of `--vary`. A grid has a step for each combination, and the last field changes fastest.
    pub fn parse(arguments: &[String], is_grid: bool) -> Result<Axis, UsageError> {
        let mut axis = Axis { fields: Vec::new(), steps: 1, steps_per_line: usize::MAX };
        for argument in arguments {
            let refuse = |why: &str| Err(UsageError(format!("--vary {argument}: {why}")));
            let (field, list) = argument.split_once('=').unwrap_or_default();
            let mut values = match format!("[{list}]").parse() {
                Ok(Value::Array(values)) => values,
                _ => list.split(',').map(edit::parse_value).collect(),
            };
            if values.is_empty() {
                return refuse("expected FIELD=VALUES, such as election_timeout_ms=500,1000");
            } else if axis.fields.iter().any(|(other, _)| is_same_field(other, field)) {
                return refuse("the field is given twice; separate its values with commas");
            } else if is_grid && axis.steps * values.len() > GRID_VARIANTS_MAX {
                return refuse(&format!("a grid has at most {GRID_VARIANTS_MAX} variants"));
            } else if is_grid && values.len() > 1 {
                for (_, earlier) in axis.fields.iter_mut().filter(|(_, all)| all.len() > 1) {
                    *earlier = earlier.iter().flat_map(|value| vec![value.clone(); values.len()]).collect();
                }
                axis.steps_per_line = values.len();
                values = vec![values; axis.steps].concat();
            } else if axis.steps > 1 && ![1, axis.steps].contains(&values.len()) {
                return refuse(&format!(
                    "without --grid, the fields change together, so expected 1 or {} values",
                    axis.steps
                ));
            }
            axis.steps = axis.steps.max(values.len());
            axis.fields.push((field.into(), values));
        }
        Ok(axis)
    }

    /// Returns the fields that have several values.
    pub fn varied(&self) -> Vec<&str> {
        self.fields.iter().filter(|(_, values)| values.len() > 1).map(|(field, _)| field.as_str()).collect()
    }

    /// Returns the varied fields, or `scenario` if there is none.
    pub fn name(&self) -> String {
        if self.steps > 1 { self.varied().join(" / ") } else { "scenario".into() }
    }

    /// Returns the fields that have the same value in all steps, for a title.
    pub fn settings(&self) -> String {
        self.fields
            .iter()
            .filter(|(_, all)| all.len() == 1)
            .map(|(field, all)| format!(", {field}={}", all[0]))
            .collect()
    }

    /// Returns `source` with the values of `step`.
    pub fn variant(&self, source: &Source, step: usize) -> Result<Variant, UsageError> {
        let name = &source.scenario.name;
        let values: Table =
            self.fields.iter().map(|(field, all)| (field.clone(), all[step % all.len()].clone())).collect();
        let settings: String = values.iter().map(|(field, value)| format!(" --vary {field}={value}")).collect();
        let refuse = |why: String| UsageError(format!("{name} with{settings}: {why}"));
        // A field that is varied takes precedence over an overlapping one that is only set.
        let (varied, fixed): (Vec<_>, Vec<_>) = self.fields.iter().partition(|(_, all)| all.len() > 1);
        let fields = fixed.into_iter().chain(varied).map(|(field, _)| (field.as_str(), values[field].clone()));
        let text = edit::with_fields(source, fields.clone()).map_err(refuse)?;
        let settings = fields.map(|(field, value)| format!("{field}={value}")).collect();
        let labels = Vec::from_iter(self.varied().into_iter().map(|field| unquoted(&values[field])));
        let label = if labels.is_empty() { name.clone() } else { labels.join(" / ") };
        let source = catalogue::parse(name, &text)?;
        Ok(Variant { source, label, values, settings, seeds: 0, runs: Runs::default(), valid: 0, failures: 0 })
    }
}
