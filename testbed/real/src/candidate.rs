//! The form in which the shrinker edits a scenario: its steps, and all its other settings as TOML.

use std::fmt;
use std::ops::Range;

use detcd_replay::shrink::{paths, text_of, without};
use detcd_sim::Scenario;
use detcd_sim::scenario::Step;
use toml::{Table, Value};

/// The settings that stay. Without the timeouts, each run would take seconds longer.
const KEPT: [&str; 9] = [
    "name",
    "nodes",
    "phases",
    "knobs.heartbeat_interval_ms",
    "knobs.election_timeout_ms",
    "workload",
    "workload.ops_per_second",
    "workload.mix",
    "workload.mix.others",
];

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Candidate {
    settings: Table,
    pub steps: Vec<Step>,
}

/// Returns a scenario as TOML, without the fields that have their default values.
pub(crate) fn text(scenario: &Scenario) -> String {
    Candidate::of(scenario).to_string()
}

impl Candidate {
    pub fn of(scenario: &Scenario) -> Candidate {
        let mut scenario = scenario.clone();
        scenario.steps.iter_mut().for_each(|step| step.line = None);
        let mut settings: Table = text_of(&scenario).parse().expect("it is TOML");
        // With `others = 0`, a weight that is removed is 0.
        if let Some((load, Value::Table(table))) = scenario.workload.as_ref().zip(settings.get_mut("workload"))
            && table.contains_key("mix")
        {
            let weights = load.mix.fields().into_iter().filter_map(|it| Some((it.name, it.span?.min.cast_signed())));
            let weights = weights.filter(|(_, weight)| *weight > 0).chain([("others", 0)]);
            table.insert("mix".into(), Table::from_iter(weights.map(|(name, it)| (name.into(), it.into()))).into());
        }
        settings.remove("steps");
        Candidate { settings, steps: scenario.steps }
    }

    /// Returns the scenario, unless an edit has made it invalid.
    pub fn scenario(&self) -> Option<Scenario> {
        Scenario::parse("", &self.to_string()).ok()
    }

    pub fn size(&self) -> String {
        let rate = self.settings.get("workload").and_then(|load| load.get("ops_per_second"));
        let load = if rate == Some(&Value::Integer(0)) { "" } else { " beside a workload" };
        let faults = if self.settings.contains_key("faults") { " and drawn faults" } else { "" };
        let plural = if self.steps.len() == 1 { "" } else { "s" };
        format!("{} step{plural}{load}{faults}", self.steps.len())
    }

    pub fn with_steps(&self, change: impl FnOnce(&mut Vec<Step>)) -> Candidate {
        let mut changed = self.clone();
        change(&mut changed.steps);
        changed
    }

    /// Removes the steps in `range`. Later steps that use their revisions take the newest one, and those that need
    /// their faults go, too.
    pub fn without_steps(&self, range: Range<usize>) -> Candidate {
        if range.len() == self.steps.len() {
            return self.clone();
        }
        self.with_steps(|steps| {
            for name in Vec::from_iter(steps.drain(range).filter_map(|step| step.name)) {
                let variable = format!("${name}");
                for action in steps.iter_mut().filter_map(|step| step.action.as_mut()) {
                    let words = action.split_inclusive([' ', '=']);
                    let rename = |word: &str| word.trim_end() == variable;
                    *action =
                        words.map(|it| if rename(it) { it.replace(&variable, "$rev") } else { it.into() }).collect();
                }
                steps.retain(|step| step.text().split(' ').skip(1).all(|word| word != name));
            }
        })
    }

    /// Returns a cluster of one member, which all steps mean.
    pub fn with_one_member(&self) -> Candidate {
        let is_member = |word: &str| word.strip_prefix('m').is_some_and(|number| number.parse::<u8>().is_ok());
        let mut single = self.with_steps(|steps| {
            steps.retain(|step| !["move-leader", "isolate", "one-way-cut"].contains(&&*step.verb()));
            for step in steps {
                step.via = None;
                for text in step.action.iter_mut().chain(&mut step.until) {
                    *text =
                        Vec::from_iter(text.split(' ').map(|word| if is_member(word) { "m1" } else { word })).join(" ");
                }
            }
        });
        single.settings.insert("nodes".into(), 1.into());
        single
    }

    /// Returns each way to omit one setting, or one flag of the server.
    pub fn with_fewer_settings(&self) -> Vec<Candidate> {
        let is_kept =
            |path: &Vec<String>| path[0] == "phases" || path == &["knobs"] || KEPT.contains(&&*path.join("."));
        let mut tables = Vec::from_iter(
            paths(&self.settings).iter().filter(|path| !is_kept(path)).map(|path| without(&self.settings, path)),
        );
        let flags = self.settings.get("real").and_then(|real| real.get("flags")?.as_array());
        for index in 0..flags.map_or(0, Vec::len) {
            let mut settings = self.settings.clone();
            settings["real"]["flags"].as_array_mut().map(|flags| flags.remove(index));
            tables.push(settings);
        }
        tables.into_iter().map(|settings| Candidate { settings, steps: self.steps.clone() }).collect()
    }

    pub fn without_unused_names(&self) -> Candidate {
        let texts = Vec::from_iter(self.steps.iter().map(Step::text));
        let is_used = |name: &str| {
            texts.iter().any(|text| text.split(|it: char| !it.is_alphanumeric() && it != '-').any(|word| word == name))
        };
        self.with_steps(|steps| steps.iter_mut().for_each(|step| _ = step.name.take_if(|name| !is_used(name))))
    }
}

/// Formats the scenario file.
impl fmt::Display for Candidate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let settings = self.settings.to_string();
        let (top, sections) = settings.split_at(settings.find("\n[").unwrap_or(settings.len()));
        f.write_str(top)?;
        if !self.steps.is_empty() {
            writeln!(f, "steps = [\n{}]", String::from_iter(self.steps.iter().map(|step| format!("  {step},\n"))))?;
        }
        f.write_str(sections)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_of_a_drawn_scenario_is_that_scenario() {
        let written = &crate::catalogue::all()[0].scenario;
        for seed in 0..12 {
            let mut drawn = crate::swarm::settle(written, seed, "true".as_ref(), true);
            let mut read = Candidate::of(&drawn).scenario().expect("it is valid");
            drawn.steps.iter_mut().chain(&mut read.steps).for_each(|step| step.line = None);
            assert_eq!(read, drawn);
        }
    }

    #[test]
    fn steps_that_depend_on_a_removed_one_stay_valid() {
        let text = "name = 'a'\nnodes = 3\nsteps = [{ do = 'put a 1', name = 'r2' }, { do = 'kill m2', name = 'f1' }, \
                    { do = 'put a 2', name = 'r22' }, 'compact $r2', 'watch a --rev=$r22', 'heal f1']";
        let less = Candidate::of(&Scenario::parse("", text).expect("it is valid")).without_steps(0..2);
        let texts = Vec::from_iter(less.scenario().expect("it is valid").steps.iter().map(Step::text));
        assert_eq!(texts, ["put a 2", "compact $rev", "watch a --rev=$r22"]);
    }
}
