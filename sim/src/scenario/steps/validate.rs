//! Finds the mistakes in steps before a run.

use std::collections::BTreeMap;

use super::{Command, Condition, Step};
use crate::scenario::bounds::{DAY_MS, OPS_MAX, is_name};
use crate::scenario::levels::Level;
use crate::scenario::{Count, FaultKind, Group, JOINS_MAX, KnobSpec, Scenario};

const STEPS_MAX: usize = 1_000;
const TEXT_BYTES_MAX: usize = 4_096;
const FILLED_KEYS_MAX: u64 = 100_000;
const FILLED_BYTES_MAX: u64 = 1 << 30;
const RESERVED: [&str; 5] = ["rev", "ready", "down", "majority", "minority"];

/// The command of each named step so far, or `None` if it is invalid.
type Named<'a> = BTreeMap<&'a str, Option<Command>>;

fn require(holds: bool, what: impl Into<String>) -> Result<(), String> {
    if holds { Ok(()) } else { Err(what.into()) }
}

pub(super) fn check_length(step: &Step) -> Result<(), String> {
    require(step.text().len() <= TEXT_BYTES_MAX, format!("a step has at most {TEXT_BYTES_MAX} bytes"))
}

/// Rejects the fields that would have no effect on `command`.
fn check_fields(step: &Step, command: &Command, named: &Named<'_>) -> Result<(), String> {
    let sleep_us = if let Command::Sleep { us } = command { Some(*us) } else { None };
    let longest_us = step.at_us.max(step.after_us).max(step.within_us).max(sleep_us);
    require(longest_us <= Some(DAY_MS * 1_000), "a time of a step is at most a day")?;
    require(step.at_us.is_none() || step.after_us.is_none(), "a step has either `at` or `after`")?;
    let has_result = match command {
        Command::Until(Condition::Step(name)) => match named.get(name.as_str()) {
            Some(Some(Command::Fault { spec, .. })) if spec.duration_ms.is_none() => {
                return Err(format!("`{name}` has no `for`, so it does not end by itself"));
            }
            Some(other) => other.as_ref().is_none_or(Command::is_request),
            None => return Err(format!("`{name}` is no condition, and no step above has that name")),
        },
        Command::Until(_) if step.expect.as_ref().is_some_and(|text| text != "any") => {
            return Err("a condition has no result; `expect = \"any\"` lets it time out".into());
        }
        Command::Until(_) | Command::Host(_) => true,
        _ => command.is_request(),
    };
    let can_wait = command.is_request() || matches!(command, Command::Until(_) | Command::Fault { .. });
    let takes_via =
        command.is_request() && !matches!(command, Command::SendToAll(_) | Command::Health { of_all: true });
    require(step.expect.is_none() || has_result, "only a request has a result to `expect`")?;
    let is_blank = step.expect.iter().flat_map(|text| text.split('|')).any(|text| text.trim().is_empty());
    require(!is_blank, "`expect` is empty; a missing key is `count 0`")?;
    require(step.via.is_none() || takes_via, "only a request to one member has a `via`")?;
    require(step.via.as_ref().is_none_or(|via| via.count == Count::One), "`via` is one member")?;
    let can_repeat = can_wait || matches!(command, Command::Host(_));
    require(step.within_us.is_none() || can_repeat, "this step does not wait, so it takes no `within`")?;
    require(!step.background || can_wait, "this step cannot run in the background")
}

impl Scenario {
    /// Returns the first mistake of each step, after the step's index.
    pub(in crate::scenario) fn step_problems(&self) -> Vec<(usize, String)> {
        if self.steps.len() > STEPS_MAX {
            return vec![(STEPS_MAX, format!("a scenario has at most {STEPS_MAX} steps"))];
        }
        let machines = if self.operator().is_some() { self.nodes.min } else { self.machines_max() };
        let filled_bytes = self.filled_bytes();
        let mut problems = Vec::new();
        let mut named = Named::new();
        for (index, (step, command)) in self.parsed_steps().enumerate() {
            let checked = command.as_ref().map_err(String::clone).and_then(|command| {
                check_fields(step, command, &named)?;
                self.check_step_names(step, command, &named, machines)?;
                self.check_command(command, &named, filled_bytes)
            });
            problems.extend(checked.err().map(|what| (index, what)));
            named.extend(step.name.as_deref().map(|name| (name, command.ok())));
        }
        problems
    }

    fn check_step_names(&self, step: &Step, command: &Command, named: &Named<'_>, machines: u64) -> Result<(), String> {
        if let Some(name) = step.name.as_deref() {
            let is_of_fault = self.faults.iter().flatten().any(|fault| fault.name == step.name);
            let is_taken =
                is_of_fault || named.contains_key(name) || self.racks.contains_key(name) || RESERVED.contains(&name);
            require(
                is_name(name) && !is_taken,
                format!("name `{name}` is taken, or is not made of letters, digits and hyphens"),
            )?;
        }
        if let Some(host) = command.hosts().into_iter().find(|host| host.number() > machines) {
            return Err(format!("there is no host {host}; `nodes` is their number"));
        }
        let names = Vec::from_iter(self.racks.keys().map(String::as_str).chain(named.keys().copied()));
        for group in command.places().into_iter().chain(&step.via).flat_map(|place| place.of.iter().chain(&place.but)) {
            let word = match group {
                Group::Machine(machine) if machine.number() > machines => machine.to_string(),
                Group::Named(name) if !names.contains(&name.as_str()) => name.clone(),
                _ => continue,
            };
            let known = [&["all", "leader", "follower", "majority"], &names[..]].concat().join(", ");
            return Err(format!("there is no `{word}`; there are {known}, and m1 to m{machines}"));
        }
        Ok(())
    }

    fn check_command(&self, command: &Command, named: &Named<'_>, filled_bytes: u64) -> Result<(), String> {
        match command {
            _ if command.needs_operator() && self.operator().is_none() => {
                Err("an operator's steps are not supported with `[program]`, `[releases]` or an overload".into())
            }
            Command::Fault { spec, .. } if spec.kind == FaultKind::LeaderChange && spec.place.count != Count::One => {
                Err("fault `leader-change` takes one member".into())
            }
            Command::Fault { spec, .. } => self.check_level_of(spec).map_err(|(_, what)| what),
            Command::Add { machine, .. } => {
                let first = self.nodes.max.saturating_add(1);
                let last = self.nodes.min.saturating_add(JOINS_MAX);
                let what = format!("a new member needs a machine that never had one, from m{first} to m{last}");
                require((first..=last).contains(&machine.number()), what)
            }
            Command::Fill { keys, .. } => {
                let what = format!("a `fill` writes at most {FILLED_KEYS_MAX} keys, and all together at most 1GiB");
                require(*keys <= FILLED_KEYS_MAX && filled_bytes <= FILLED_BYTES_MAX, what)
            }
            Command::Rate(_) if self.program.is_some() => {
                Err("a program has no workload whose rate could be set".into())
            }
            Command::Rate(rate) => {
                let ms = self.phases.faults_ms.max;
                let what = format!(
                    "the rate is too high for `phases.faults_ms` of {ms}: a run has at most {OPS_MAX} operations"
                );
                require(rate.saturating_mul(ms) / 1_000 <= OPS_MAX, what)
            }
            Command::Cancel(name) => {
                let is_keepalive = matches!(named.get(name.as_str()), Some(None | Some(Command::KeepAlive(_))));
                require(is_keepalive, format!("no `lease keep-alive` above is named `{name}`"))
            }
            Command::Start(_, own, _) => {
                let usual = self.knobs.clone().unwrap_or_default();
                let heartbeat_interval_ms = own.heartbeat_interval_ms.or(usual.heartbeat_interval_ms);
                let election_timeout_ms = own.election_timeout_ms.or(usual.election_timeout_ms);
                KnobSpec { heartbeat_interval_ms, election_timeout_ms, ..usual }.check().map_err(|(_, what)| what)
            }
            Command::Watch(watch) if watch.request.fragment => match self.server_level_section() {
                Some(section) => Err(format!("`--fragment` is not supported with a `[{section}]` section")),
                None => Ok(()),
            },
            _ => Ok(()),
        }
    }

    /// Returns the line of the first invalid step, and its mistake.
    #[doc(hidden)]
    pub fn first_step_problem(&self) -> Option<(u64, String)> {
        let (index, what) = self.step_problems().into_iter().next()?;
        Some((self.steps[index].line.unwrap_or(1), what))
    }

    /// Returns the line and the kind of the first step whose fault `is_wanted`.
    #[doc(hidden)]
    pub fn first_step_with(&self, is_wanted: impl Fn(FaultKind) -> bool) -> Option<(u64, FaultKind)> {
        self.commands().find_map(|(step, command)| match command {
            Command::Fault { spec, .. } if is_wanted(spec.kind) => Some((step.line.unwrap_or(1), spec.kind)),
            _ => None,
        })
    }

    /// Returns the line of the first step that real processes cannot do, and the reason.
    #[doc(hidden)]
    pub fn step_refused_by_real(&self) -> Option<(u64, String)> {
        let (line, kind) = self.first_step_with(|kind| !Level::Real.supports(kind))?;
        Some((line, format!("real processes do not support fault `{}`", kind.name())))
    }
}
