//! The steps of an operator, who changes the hosts of a cluster: their services, disks and flags.

use std::fmt;

use detcd_core::api::Request;
use serde::{Deserialize, Serialize};

use super::command::{Command, place};
use super::words::{choice, unknown};
use super::{Step, keys};
use crate::history::Nanos;
use crate::machine::MachineId;
use crate::scenario::section::{Value, choices};
use crate::scenario::{FaultKind, FaultSpec, FaultTarget, Group};

choices! {
    /// What an operator does to a host.
    pub enum Act in "sequence" {
        /// Starts its service, which restarts the member a second after each exit.
        Start = "start",
        /// Stops the service with SIGTERM.
        Stop = "stop",
        /// Stops it with SIGKILL.
        Kill = "kill",
        /// Only in a released sequence: waits until the member takes a write, for up to 15 s.
        Wait = "wait",
        /// Likewise for 30 s, after which the run fails.
        Expect = "expect",
        /// Cuts the power, and empties the disk.
        Wipe = "wipe",
        /// Takes an image of the disk.
        Image = "image",
        /// Stops the service, and puts the last image back.
        RollBack = "roll-back",
        /// Stops the service, and gives the host a copy of another one's disk.
        Copy = "copy",
        /// Saves a backup of the member.
        Backup = "backup",
        /// Stops the service, and restores the last backup with the host's flags.
        Restore = "restore",
        /// Starts the member with `--force-new-cluster`, waits for it, and restarts it without the flag.
        Force = "force",
        /// Asks the other members to add it.
        Add = "add",
        /// Asks them to remove it.
        Remove = "remove",
        /// Cuts the power.
        Crash = "crash",
    }
}

/// The acts that are no fault, request or `start`. Each is the verb of its step.
pub(super) const OWN_VERBS: [Act; 6] = [Act::Image, Act::RollBack, Act::Copy, Act::Backup, Act::Restore, Act::Force];

/// The prefix of the keys that an operator's writer puts.
pub const WRITER_PREFIX: &str = "writer/";

const FLAGS: [&str; 4] = ["--initial-cluster", "--initial-cluster-state", "--initial-cluster-token", "--auto-replace"];

/// A change to the flags of a host, which lasts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Setting {
    /// Whether `--initial-cluster-state` is `existing`.
    Joins(bool),
    /// The hosts in `--initial-cluster`, besides the host itself.
    List(Vec<MachineId>),
    /// The number of `--initial-cluster-token`.
    Token(u64),
    /// `--auto-replace`, which etcd lacks.
    AutoReplace,
}

/// An operator's step, before its hosts are chosen.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct HostCommand {
    pub act: Act,
    pub place: FaultTarget,
    /// The host whose disk is copied.
    pub source: Option<MachineId>,
    pub settings: Vec<Setting>,
    /// Whether the hosts start again after this act.
    pub restarts: bool,
}

impl HostCommand {
    fn new(act: Act, place: FaultTarget) -> HostCommand {
        HostCommand { act, place, source: None, settings: Vec::new(), restarts: false }
    }
}

/// What an operator does to one host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation {
    /// The act.
    pub act: Act,
    /// The host.
    pub host: MachineId,
    /// The host whose disk is copied.
    pub source: Option<MachineId>,
    /// The changes to the host's flags, which come first.
    pub settings: Vec<Setting>,
    /// The pause before it.
    pub after: Nanos,
}

impl Operation {
    /// Returns the operation that only does `act`.
    pub fn new(act: Act, host: MachineId) -> Operation {
        Operation { act, host, source: None, settings: Vec::new(), after: 0 }
    }
}

/// Formats it as the command of a step.
impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Operation { act, host, source, settings, after: _ } = self;
        let noun = if [Act::Add, Act::Remove].contains(act) { "member " } else { "" };
        let source = source.map(|source| format!(" {source} to")).unwrap_or_default();
        write!(f, "{noun}{}{source} {host}{}", act.name(), Setting::clause(settings))
    }
}

impl Step {
    /// Returns the step that does `operation`, and accepts it if that is not possible.
    pub(crate) fn attempting(operation: &Operation) -> Step {
        use Act::{Add, Backup, Force, Remove, Restore, RollBack};
        let may_fail = [RollBack, Backup, Restore, Force, Add, Remove].contains(&operation.act);
        Step { expect: may_fail.then(|| "any".into()), ..Step::doing(operation.to_string()) }
    }

    /// Returns the step that gives `host` the time to get ready.
    pub(crate) fn waiting_for(host: MachineId) -> Step {
        let until = Some(format!("{host} ready"));
        Step { until, within_us: Some(15_000_000), expect: Some("any".into()), ..Step::default() }
    }
}

pub(in crate::scenario) fn host(word: &str) -> Result<MachineId, String> {
    word.parse().map_err(|_| format!("`{word}` is no host, such as m2"))
}

impl Setting {
    /// Parses a word, unless it is none of these flags.
    pub(super) fn parse(word: &str) -> Option<Result<Setting, String>> {
        Some(match word.split_once('=').unwrap_or((word, "")) {
            (flag, "") if FLAGS[..3].contains(&flag) => Err(format!("expected `{flag}=VALUE`")),
            ("--force-new-cluster", _) => Err("to force a new cluster, use the step `force`".into()),
            ("--initial-cluster", hosts) => hosts.split(',').map(host).collect::<Result<_, _>>().map(Setting::List),
            ("--initial-cluster-state", state) => {
                choice("state", state, &["new", "existing"]).map(|index| Setting::Joins(index == 1))
            }
            ("--initial-cluster-token", number) => {
                number.parse().map(Setting::Token).map_err(|_| "the token is a number; the first one is 1".into())
            }
            ("--auto-replace", "") => Ok(Setting::AutoReplace),
            _ => return None,
        })
    }

    /// Returns the hosts that it names.
    pub(in crate::scenario) fn hosts(&self) -> &[MachineId] {
        if let Setting::List(hosts) = self { hosts } else { &[] }
    }

    /// Returns the clause of a step that has these settings.
    pub fn clause(settings: &[Setting]) -> String {
        let flags = String::from_iter(settings.iter().map(|setting| format!(" {setting}")));
        if settings.is_empty() { flags } else { format!(" with{flags}") }
    }
}

impl fmt::Display for Setting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Setting::Joins(joins) => write!(f, "--initial-cluster-state={}", if *joins { "existing" } else { "new" }),
            Setting::List(hosts) => {
                write!(f, "--initial-cluster={}", Vec::from_iter(hosts.iter().map(ToString::to_string)).join(","))
            }
            Setting::Token(number) => write!(f, "--initial-cluster-token={number}"),
            Setting::AutoReplace => f.write_str("--auto-replace"),
        }
    }
}

/// Parses the words after one of [`OWN_VERBS`].
pub(super) fn parse(act: Act, words: &[&str]) -> Result<Command, String> {
    let (members, flags) = words.split_at(words.iter().position(|word| *word == "with").unwrap_or(words.len()));
    if !flags.is_empty() && ![Act::Restore, Act::Force].contains(&act) {
        return Err(format!("`{}` takes no flags", act.name()));
    }
    let setting = |word: &&str| Setting::parse(word).unwrap_or_else(|| Err(unknown("flag", word, FLAGS)));
    let settings = flags.iter().skip(1).map(setting).collect::<Result<_, _>>()?;
    let (source, members) = match (act, members) {
        (Act::Copy, [source, "to", members @ ..]) => (Some(host(source)?), members),
        (Act::Copy, _) => return Err("expected `copy HOST to HOSTS`, such as `copy m1 to m2`".into()),
        _ => (None, members),
    };
    let default = (act == Act::Backup).then(FaultTarget::default);
    let place = place(members)?.or(default).ok_or("the member is missing, such as `m2` or `all`")?;
    Ok(Command::Host(HostCommand { source, settings, ..HostCommand::new(act, place) }.into()))
}

impl Command {
    /// Returns whether only an operator can do this.
    pub(crate) fn needs_operator(&self) -> bool {
        matches!(self, Command::Host(_)) || matches!(self, Command::Start(_, _, settings) if !settings.is_empty())
    }

    /// Returns the hosts that it names besides its places.
    pub(super) fn hosts(&self) -> Vec<MachineId> {
        let (source, settings) = match self {
            Command::Host(command) => (command.source, &command.settings[..]),
            Command::Start(_, _, settings) => (None, &settings[..]),
            _ => (None, &[][..]),
        };
        settings.iter().flat_map(Setting::hosts).copied().chain(source).collect()
    }

    /// Returns the command by which an operator does this. Its checkers know only what happens to hosts.
    pub(crate) fn for_operator(self) -> Result<Command, String> {
        let unsupported = |what: &str| Err(format!("{what} is not supported beside an operator's steps"));
        let command = match self {
            Command::Fault { spec, is_awaited } => stopping(*spec, is_awaited)?,
            Command::Add { is_learner: true, .. } | Command::About(_, Request::MemberPromote(_)) => {
                return unsupported("a learner");
            }
            Command::Add { machine, .. } => HostCommand::new(Act::Add, FaultTarget::one_of(Group::Machine(machine))),
            Command::About(place, Request::MemberRemove(_)) => HostCommand::new(Act::Remove, place),
            Command::About(_, Request::Alarm(_)) => return unsupported("`alarm raise`"),
            Command::Send(request) if keys::deletes_under(&request, WRITER_PREFIX) => {
                return unsupported(&format!("a deletion of the writer's keys, under `{WRITER_PREFIX}`,"));
            }
            Command::Heal(_) => return unsupported("`heal`"),
            Command::Rate(_) => return unsupported("`rate`"),
            Command::Watch(_) => return unsupported("`watch`"),
            other => return Ok(other),
        };
        Ok(Command::Host(command.into()))
    }
}

fn stopping(spec: FaultSpec, restarts: bool) -> Result<HostCommand, String> {
    let act = match spec.kind {
        FaultKind::Restart => Act::Stop,
        FaultKind::Kill => Act::Kill,
        FaultKind::Crash => Act::Crash,
        FaultKind::Wipe => Act::Wipe,
        other => {
            let supported = "only `stop`, `restart`, `kill`, `crash` and `wipe` are";
            return Err(format!("fault `{}` is not supported beside an operator's steps; {supported}", other.name()));
        }
    };
    if spec.duration_ms.is_some() && !restarts || spec.variant.is_some() {
        return Err("beside an operator's steps, a fault takes neither `for` nor `as`; end it with `start`".into());
    }
    Ok(HostCommand { restarts, ..HostCommand::new(act, spec.place) })
}
