//! The `steps` of a scenario: their syntax and limits. [`crate::steps`] runs them.

mod command;
mod disruption;
mod hosts;
mod keys;
mod spell;
mod validate;
mod words;

use std::fmt;

use serde::{Deserialize, Serialize};

pub use self::command::Watch;
pub(crate) use self::command::{Command, Condition, RESTART_MS, health_check};
pub use self::disruption::Disruption;
pub(crate) use self::hosts::HostCommand;
pub(super) use self::hosts::host;
pub use self::hosts::{Act, Operation, Setting, WRITER_PREFIX};
pub use self::spell::{Speller, spell_duration};
pub(crate) use self::words::Variables;
use super::{FaultTarget, Scenario};

/// The default of `within` for a step that waits.
const WITHIN_US: u64 = 30_000_000;
/// How many puts of a `fill` are in flight at once.
pub(crate) const FILL_WINDOW: u64 = 16;

/// One entry of `steps`. It begins when the previous one has ended.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct Step {
    /// The earliest start, counted from the end of the warm-up.
    pub at_us: Option<u64>,
    /// A pause before the step.
    pub after_us: Option<u64>,
    /// A request, a fault or another command.
    #[serde(rename = "do")]
    pub action: Option<String>,
    /// A condition to wait for, or a request to repeat.
    pub until: Option<String>,
    /// How long the step waits, or repeats its request, until it has the expected result.
    pub within_us: Option<u64>,
    /// The member that gets the request.
    pub via: Option<FaultTarget>,
    /// `ok`, `error`, `any`, or words of the result.
    pub expect: Option<String>,
    /// Whether the next step begins without waiting for this one.
    pub background: bool,
    /// A name by which later steps refer to this one, and to its members, lease or revision.
    pub name: Option<String>,
    /// The line that reports name for this step. It is its own, unless the scenario was generated from another.
    pub line: Option<u64>,
}

/// What a `fill` step writes.
#[doc(hidden)]
#[derive(Clone, Debug)]
pub struct Fill {
    /// Its place among the steps.
    pub index: usize,
    pub keys: u64,
    pub value_bytes: u64,
    pub prefix: bytes::Bytes,
}

impl Step {
    /// Returns the step that does `action`.
    pub fn doing(action: String) -> Step {
        Step { action: Some(action), ..Step::default() }
    }

    /// Returns what it does or waits for.
    pub fn text(&self) -> String {
        let until = self.until.as_ref().map(|condition| format!("until {condition}"));
        self.action.clone().or(until).unwrap_or_else(|| "sleep".into())
    }

    /// Returns whether it repeats its request until that has the expected result.
    pub(crate) fn repeats(&self) -> bool {
        self.until.is_some() || self.within_us.is_some()
    }

    /// Returns the sizes of the values that its request may put. There are none if it has a variable besides `$rev`.
    #[doc(hidden)]
    pub fn put_sizes(&self) -> Vec<u64> {
        self.command(&Variables::from([("rev".into(), 1)]), false).as_ref().map(Command::put_sizes).unwrap_or_default()
    }

    /// Returns the first word of its `do`.
    #[doc(hidden)]
    pub fn verb(&self) -> String {
        let mut words = self.action.iter().flat_map(|text| text.split_whitespace());
        words.find(|word| *word != "etcdctl").unwrap_or_default().to_ascii_lowercase()
    }

    pub(crate) fn command(&self, variables: &Variables, has_operator: bool) -> Result<Command, String> {
        let command = match (&self.action, &self.until) {
            (Some(action), None) => Command::parse(action, variables),
            (None, Some(condition)) => Command::parse_condition(condition, variables),
            (None, None) if self.at_us.or(self.after_us).is_some() => Ok(Command::Sleep { us: 0 }),
            _ => Err("a step has either `do` or `until`".into()),
        };
        if has_operator { command?.for_operator() } else { command }
    }

    /// Returns how long it waits for a leader, a condition or the expected result.
    pub(crate) fn timeout_us(&self) -> u64 {
        self.within_us.unwrap_or(WITHIN_US)
    }
}

/// Formats the step as an inline table.
impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let texts = [
            ("at", self.at_us.map(spell_duration)),
            ("after", self.after_us.map(spell_duration)),
            ("do", self.action.clone()),
            ("until", self.until.clone()),
            ("via", self.via.clone().map(String::from)),
            ("expect", self.expect.clone()),
            ("within", self.within_us.map(spell_duration)),
            ("name", self.name.clone()),
        ];
        let entries = texts.into_iter().filter_map(|(key, text)| Some(format!("{key} = {}", toml::Value::from(text?))));
        let entries = Vec::from_iter(entries.chain(self.background.then(|| "background = true".into())));
        write!(f, "{{ {} }}", entries.join(", "))
    }
}

impl Scenario {
    /// Parses each step. All variables are 1.
    fn parsed_steps(&self) -> impl Iterator<Item = (&Step, Result<Command, String>)> {
        let mut variables = Variables::from([("rev".into(), 1)]);
        self.steps.iter().map(move |step| {
            let command =
                validate::check_length(step).and_then(|()| step.command(&variables, self.operator().is_some()));
            if command.as_ref().map_or(true, Command::is_request) {
                variables.extend(step.name.clone().map(|name| (name, 1)));
            }
            (step, command)
        })
    }

    /// Returns the valid steps with their commands.
    pub(crate) fn commands(&self) -> impl Iterator<Item = (&Step, Command)> {
        self.parsed_steps().filter_map(|(step, command)| Some((step, command.ok()?)))
    }

    /// Returns the indexes of the steps that make requests.
    #[doc(hidden)]
    pub fn request_steps(&self) -> Vec<usize> {
        self.steps_with(Command::is_request)
    }

    /// Returns the indexes of the steps that begin faults.
    #[doc(hidden)]
    pub fn fault_steps(&self) -> Vec<usize> {
        self.steps_with(|command| matches!(command, Command::Fault { .. }))
    }

    fn steps_with(&self, is_wanted: fn(&Command) -> bool) -> Vec<usize> {
        let wanted = self.parsed_steps().enumerate().filter(|(_, (_, command))| command.as_ref().is_ok_and(is_wanted));
        wanted.map(|(index, _)| index).collect()
    }

    /// Returns the `fill` steps.
    #[doc(hidden)]
    pub fn fills(&self) -> Vec<Fill> {
        let fill = |(index, (_, command))| match command {
            Ok(Command::Fill { keys, value_bytes, prefix }) => Some(Fill { index, keys, value_bytes, prefix }),
            _ => None,
        };
        self.parsed_steps().enumerate().filter_map(fill).collect()
    }

    /// Returns the highest number of a machine that a step adds, or 0.
    pub(crate) fn last_added_machine(&self) -> u64 {
        let additions = self.steps.iter().filter(|step| step.until.is_some() || step.verb() == "member");
        let number = |step: &Step| match step.command(&Variables::new(), self.operator().is_some()) {
            Ok(Command::Add { machine, .. }) => machine.number(),
            _ => 0,
        };
        additions.map(number).max().unwrap_or(0)
    }

    /// Returns the bytes of all values that `fill` steps write.
    #[doc(hidden)]
    pub fn filled_bytes(&self) -> u64 {
        let bytes = |(_, command)| match command {
            Command::Fill { keys, value_bytes, .. } => keys.saturating_mul(value_bytes),
            _ => 0,
        };
        self.commands().map(bytes).fold(0, u64::saturating_add)
    }

    /// Returns whether a step injects a fault or is a [`Disruption`].
    #[doc(hidden)]
    pub fn has_disruptive_steps(&self) -> bool {
        self.commands()
            .any(|(_, command)| matches!(command, Command::Fault { .. }) || Disruption::of(&command).is_some())
    }

    /// Returns the kinds of the steps' faults.
    #[doc(hidden)]
    pub fn step_fault_kinds(&self) -> impl Iterator<Item = super::FaultKind> {
        self.commands()
            .filter_map(|(_, command)| if let Command::Fault { spec, .. } = command { Some(spec.kind) } else { None })
    }

    /// Makes each `rate` step only wait for its time, because a program has no workload. Returns whether there was one.
    #[doc(hidden)]
    pub fn leave_out_rates(&mut self) -> bool {
        let are_rates = Vec::from_iter(self.parsed_steps().map(|(_, command)| matches!(command, Ok(Command::Rate(_)))));
        for (step, _) in self.steps.iter_mut().zip(&are_rates).filter(|(_, is_rate)| **is_rate) {
            step.action = Some("sleep 0s".into());
        }
        are_rates.contains(&true)
    }

    /// Returns whether anything but the steps and ordinary clients needs to know the length of the fault phase.
    pub(super) fn draws_over_fault_phase(&self) -> bool {
        let has_locks = self.workload.as_ref().is_some_and(|load| load.locks.is_some());
        let has_faults = self.faults.as_ref().is_some_and(|faults| !faults.is_empty());
        self.swarm
            || has_faults
            || has_locks
            || self.members.is_some()
            || self.users.is_some()
            || self.releases.is_some()
    }

    /// Sets the fault phase of a scenario that has steps, but no `phases.faults_ms`. If it ends with them, they fit
    /// even if all their requests time out. Otherwise all of it is simulated, so it allows only for some timeouts.
    pub(super) fn fit_phase_to_steps(&mut self) {
        let timeout_us = self.workload.as_ref().map_or(5_000, |load| load.timeout_ms.max).saturating_mul(1_000);
        let divisor = if self.draws_over_fault_phase() { 5 } else { 1 };
        let mut now_us = 0;
        let mut end_us = 0;
        for (step, command) in self.commands() {
            let own_us = match &command {
                Command::Fill { keys, .. } => (keys / FILL_WINDOW).saturating_mul(500_000).saturating_add(timeout_us),
                Command::Fault { spec, .. } => spec.duration_ms.map_or(0, |span| span.max * 1_000),
                Command::Sleep { us } => *us,
                other if other.is_request() => timeout_us / divisor,
                _ => 0,
            };
            let waits = step.repeats() || matches!(command, Command::Watch(_));
            let own_us = own_us.saturating_add(if waits { step.within_us.unwrap_or(WITHIN_US / divisor) } else { 0 });
            now_us = step.after_us.unwrap_or(0).saturating_add(now_us).max(step.at_us.unwrap_or(0));
            end_us = now_us.saturating_add(own_us).max(end_us);
            if !step.background
                && !matches!(command, Command::Fault { spec, .. } if spec.kind != super::FaultKind::Restart)
            {
                now_us = now_us.saturating_add(own_us);
            }
        }
        // The rest is for elections.
        self.phases.faults_ms = super::Span::fixed((end_us / 1_000 + WITHIN_US / 1_000).min(super::DAY_MS));
        self.phases.ends_with_steps = self.phases.ends_with_steps.or((!self.draws_over_fault_phase()).then_some(true));
    }
}

#[cfg(test)]
mod tests;
