//! Reads `server.operator.sequence`, in which releases up to 0.5.0 wrote an operator's steps, and translates it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

pub use super::operator::Layout;
use super::section::Value;
pub use super::steps::{Act, Setting};
use super::steps::{Operation, host, spell_duration};
use super::{Scenario, Step, parse_duration_us};
use crate::machine::MachineId;

const SLEEP_MS_MAX: u64 = 600_000;

/// One step of a sequence.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(try_from = "String", into = "String")]
pub enum HostStep {
    /// `sleep TIME`, in milliseconds.
    Sleep(u64),
    /// `ACT HOST [with SETTING...]`. The flags change first.
    On(Act, MachineId, Vec<Setting>),
}

impl Value for Vec<HostStep> {}

impl HostStep {
    /// Returns the hosts that it names.
    pub(super) fn machines(&self) -> Vec<MachineId> {
        let HostStep::On(_, machine, settings) = self else { return Vec::new() };
        settings.iter().flat_map(Setting::hosts).chain([machine]).copied().collect()
    }
}

impl Scenario {
    /// Replaces the sequence, if there is one, by steps. `line_of` returns the line of its entry with an index.
    pub(crate) fn translate_sequence(&mut self, line_of: impl Fn(usize) -> Option<u64>) {
        let operator = self.server.as_mut().and_then(|server| server.operator.as_mut());
        let sequence = operator.map(|operator| std::mem::take(&mut operator.sequence)).unwrap_or_default();
        let mut translation = Translation::default();
        for (index, step) in sequence.into_iter().enumerate() {
            // The hosts of a sequence begin empty.
            let first = (index == 0).then(|| Step::doing("wipe all".into()));
            let steps = first.into_iter().chain(translation.steps(step));
            self.steps.extend(steps.map(|step| Step { line: line_of(index), ..step }));
        }
    }
}

#[derive(Default)]
struct Translation {
    /// The settings that no start, restore or force has had yet.
    settings: BTreeMap<MachineId, Vec<Setting>>,
    may_run: BTreeSet<MachineId>,
    last_imaged: Option<MachineId>,
}

impl Translation {
    fn steps(&mut self, step: HostStep) -> Vec<Step> {
        let (act, host, settings) = match step {
            HostStep::Sleep(ms) => return vec![Step::doing(format!("sleep {}", spell_duration(ms * 1_000)))],
            HostStep::On(act, host, settings) => (act, host, settings),
        };
        self.settings.entry(host).or_default().extend(settings);
        let mut operation = Operation::new(act, host);
        match act {
            Act::Wait => return vec![Step::waiting_for(host)],
            Act::Expect => return vec![Step { until: Some(format!("{host} ready")), ..Step::default() }],
            Act::Copy if self.last_imaged.is_none() => return Vec::new(),
            Act::Copy => operation.source = self.last_imaged,
            Act::Image => self.last_imaged = Some(host),
            Act::Start | Act::Restore | Act::Force => {
                operation.settings = self.settings.remove(&host).unwrap_or_default()
            }
            _ => {}
        }
        // Its `start` restarted a member, and its `wipe` stopped one gracefully.
        let stops_first = [Act::Start, Act::Wipe].contains(&act) && self.may_run.remove(&host);
        match act {
            Act::Start | Act::Force => _ = self.may_run.insert(host),
            Act::Stop | Act::Kill | Act::Crash => _ = self.may_run.remove(&host),
            _ => {}
        }
        let stop = stops_first.then(|| Operation::new(Act::Stop, host));
        stop.iter().chain([&operation]).map(Step::attempting).collect()
    }
}

fn setting(word: &str) -> Result<Setting, String> {
    Ok(match word.split_once('=').unwrap_or((word, "")) {
        ("new" | "existing", "") => Setting::Joins(word.starts_with('e')),
        ("auto-replace", "") => Setting::AutoReplace,
        ("list", hosts) => Setting::List(hosts.split(',').map(host).collect::<Result<_, _>>()?),
        ("token", number) if let Ok(number) = number.parse() => Setting::Token(number),
        _ => {
            return Err(format!(
                "unknown setting `{word}`; expected new, existing, list=m1,m2, token=2 or auto-replace"
            ));
        }
    })
}

impl TryFrom<String> for HostStep {
    type Error = String;

    fn try_from(text: String) -> Result<HostStep, String> {
        let words = Vec::from_iter(text.split_whitespace());
        let act = Act::ALL.iter().find(|act| words.first() == Some(&act.name()));
        match (act, &words[..]) {
            (_, ["sleep", time]) => match parse_duration_us(time).map(|us| us / 1_000) {
                Some(ms @ ..=SLEEP_MS_MAX) => Ok(HostStep::Sleep(ms)),
                _ => Err("`sleep` needs a time of at most 10m, such as 3s".into()),
            },
            (Some(act), [_, machine]) => Ok(HostStep::On(*act, host(machine)?, Vec::new())),
            (Some(act), [_, machine, "with", settings @ ..]) => {
                Ok(HostStep::On(*act, host(machine)?, settings.iter().copied().map(setting).collect::<Result<_, _>>()?))
            }
            _ => {
                let acts = Vec::from_iter(Act::ALL.iter().map(|act| act.name())).join(", ");
                Err(format!("expected `sleep TIME` or `ACT HOST [with SETTING...]`, where ACT is one of: {acts}"))
            }
        }
    }
}

impl From<HostStep> for String {
    fn from(step: HostStep) -> String {
        step.to_string()
    }
}

impl fmt::Display for HostStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (act, machine, settings) = match self {
            HostStep::Sleep(ms) => return write!(f, "sleep {ms}ms"),
            HostStep::On(act, machine, settings) => (act.name(), machine, settings),
        };
        write!(f, "{act} {machine}{}", if settings.is_empty() { "" } else { " with" })?;
        settings.iter().try_for_each(|setting| match setting {
            Setting::Joins(joins) => f.write_str(if *joins { " existing" } else { " new" }),
            Setting::List(all) => write!(f, " list={}", Vec::from_iter(all.iter().map(ToString::to_string)).join(",")),
            Setting::Token(number) => write!(f, " token={number}"),
            Setting::AutoReplace => f.write_str(" auto-replace"),
        })
    }
}
