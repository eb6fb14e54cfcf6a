//! Parses what a step does (`do`), or waits for (`until`).

use bytes::Bytes;
use detcd_core::api::Request;
use detcd_core::proto::etcdserverpb as pb;

use super::disruption::Disruption;
use super::hosts::{self, Act, HostCommand, OWN_VERBS, Setting};
use super::keys;
use super::words::{Arguments, Variables, bytes, choice, split, unknown, value_size};
use crate::machine::MachineId;
use crate::scenario::levels::knob_flags;
use crate::scenario::read::parse_section;
use crate::scenario::section::out_of_range;
use crate::scenario::{Count, FaultKind, FaultSpec, FaultTarget, Group, KnobSpec, Span, parse_duration_us};

/// The first words of requests.
const REQUESTS: [&str; 13] = [
    "put",
    "get",
    "del",
    "txn",
    "watch",
    "compact",
    "compaction",
    "defrag",
    "lease",
    "alarm",
    "member",
    "move-leader",
    "endpoint",
];
/// Those of the other commands, besides the kinds of faults.
const OTHERS: [&str; 9] = ["fill", "rate", "start", "stop", "partition", "heal", "resume", "cancel", "sleep"];
pub(super) const ALARMS: [&str; 2] = ["nospace", "corrupt"];
/// How long `restart` keeps a member down by default.
pub(crate) const RESTART_MS: u64 = 1_000;

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Command {
    Send(Request),
    /// A request that lacks the ID of this member.
    About(FaultTarget, Request),
    Add {
        machine: MachineId,
        is_learner: bool,
    },
    /// Sends a request to each member in turn.
    SendToAll(Request),
    Disarm,
    /// Lists the alarms at one member or all, and fails if there is one.
    Health {
        of_all: bool,
    },
    /// Renews this lease until it is gone.
    KeepAlive(i64),
    Fill {
        keys: u64,
        value_bytes: u64,
        prefix: Bytes,
    },
    Watch(Watch),
    /// Stops the keepalives of the step with this name.
    Cancel(String),
    Fault {
        spec: Box<FaultSpec>,
        /// Whether the step lasts as long as its fault, so that two `restart`s do not overlap.
        is_awaited: bool,
    },
    Heal(Option<FaultTarget>),
    Start(FaultTarget, Box<KnobSpec>, Vec<Setting>),
    Host(Box<HostCommand>),
    Rate(u64),
    Sleep {
        us: u64,
    },
    Until(Condition),
}

/// The watch of a step.
#[derive(Clone, Debug, PartialEq)]
pub struct Watch {
    /// Creates its watcher.
    pub request: pb::WatchCreateRequest,
    /// Whether its stream has etcd's `hasleader` metadata. It then ends for good if its member has no leader.
    pub requires_leader: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Condition {
    Ready(FaultTarget),
    Down(FaultTarget),
    Leads(FaultTarget),
    /// Another member leads than at the start of the latest fault.
    NewLeader,
    NoLeader,
    /// The step with this name has a result.
    Step(String),
}

impl Command {
    pub(super) fn parse(text: &str, variables: &Variables) -> Result<Command, String> {
        let words = split(text)?;
        let words = words.strip_prefix(&["etcdctl"]).unwrap_or(&words);
        let (verb, rest) = words.split_first().ok_or("the step is empty")?;
        match verb.to_ascii_lowercase().as_str() {
            "txn" => keys::txn(rest, variables).map(|txn| Command::Send(Request::Txn(txn))),
            "start" => start(rest),
            "snapshot" => Err("use the steps `backup` and `restore`".into()),
            "restart" if rest.iter().any(|word| *word == "with" || word.contains('=')) => {
                Err("to change a knob or a flag, use `stop`, and then `start … with`".into())
            }
            "stop" => fault(FaultKind::Restart, rest, None),
            "restart" => fault(FaultKind::Restart, rest, Some(Span::fixed(RESTART_MS))),
            verb if let Ok(kind) = toml::Value::from(verb).try_into() => fault(kind, rest, None),
            verb if let Some(act) = OWN_VERBS.into_iter().find(|act| act.name() == verb) => hosts::parse(act, rest),
            verb => Arguments::read(rest, variables, |args| with_arguments(verb, args)),
        }
    }

    pub(super) fn parse_condition(text: &str, variables: &Variables) -> Result<Command, String> {
        let lowercase = text.to_ascii_lowercase();
        let words = Vec::from_iter(lowercase.split_whitespace().filter(|word| !["is", "are", "a"].contains(word)));
        let all = || FaultTarget::all_of(Group::Any);
        Ok(Command::Until(match &words[..] {
            [verb, ..] if text.contains(' ') && (REQUESTS.contains(verb) || ["etcdctl", "fill"].contains(verb)) => {
                return Command::parse(text, variables);
            }
            ["no", "leader"] => Condition::NoLeader,
            ["new", "leader"] => Condition::NewLeader,
            [who @ .., "leader"] => Condition::Leads(place(who)?.unwrap_or_else(all)),
            [who @ .., "ready"] => Condition::Ready(place(who)?.unwrap_or_else(all)),
            [who @ .., "down"] => Condition::Down(place(who)?.unwrap_or_else(all)),
            [name] => Condition::Step(name.to_string()),
            _ => {
                let forms = "`m1 ready`, `m1 down`, `m1 is leader`, `leader`, `new leader`, `no leader`";
                return Err(format!("expected a condition: {forms}, the name of a step, or a request"));
            }
        }))
    }

    /// Returns whether it makes requests, and so has a result.
    pub fn is_request(&self) -> bool {
        use Command::*;
        matches!(
            self,
            Send(_)
                | About(..)
                | Add { .. }
                | SendToAll(_)
                | Disarm
                | Health { .. }
                | KeepAlive(_)
                | Fill { .. }
                | Watch(_)
        )
    }

    /// Returns whether it is an operator's change of the hosts, members, leader, alarms or history.
    pub fn changes_cluster(&self) -> bool {
        use Command::{About, Add, Disarm, Host, Send, SendToAll};
        match self {
            Send(request) | SendToAll(request) => matches!(request, Request::Compact(_) | Request::Defragment(_)),
            _ => matches!(self, About(..) | Add { .. } | Disarm | Host(_)),
        }
    }

    /// Returns whether it is no fault, but can begin an outage.
    pub fn is_disruptive(&self) -> bool {
        match self {
            Command::Host(command) => {
                !matches!(command.act, Act::Image | Act::Backup | Act::Stop | Act::Kill | Act::Crash | Act::Wipe)
            }
            Command::Rate(_) | Command::Start(..) => true,
            _ => Disruption::of(self).is_some(),
        }
    }

    /// Returns the sizes of the values that its request may put.
    pub fn put_sizes(&self) -> Vec<u64> {
        match self {
            Command::Send(Request::Put(put)) => vec![put.value.len() as u64],
            Command::Send(Request::Txn(txn)) => keys::put_sizes(txn),
            _ => Vec::new(),
        }
    }

    /// Returns the members that it names.
    pub fn places(&self) -> Vec<&FaultTarget> {
        match self {
            Command::Fault { spec, .. } => [&spec.place].into_iter().chain(&spec.to).chain(&spec.via).collect(),
            Command::About(place, _) | Command::Heal(Some(place)) | Command::Start(place, ..) => vec![place],
            Command::Host(command) => vec![&command.place],
            Command::Until(Condition::Ready(place) | Condition::Down(place) | Condition::Leads(place)) => vec![place],
            _ => Vec::new(),
        }
    }
}

fn with_arguments(verb: &str, args: &mut Arguments<'_>) -> Result<Command, String> {
    Ok(match verb {
        "put" => Command::Send(Request::Put(keys::put(args)?)),
        "get" => Command::Send(Request::Range(keys::get(args)?)),
        "del" => Command::Send(Request::DeleteRange(keys::delete(args)?)),
        "watch" => {
            let requires_leader = args.switch("--require-leader");
            Command::Watch(Watch { request: keys::watch(args)?, requires_leader })
        }
        "compact" | "compaction" => Command::Send(Request::Compact(pb::CompactionRequest {
            physical: args.switch("--physical"),
            revision: args.required_number("revision, such as `$rev`,")?,
        })),
        "defrag" => maintenance(Request::Defragment(Default::default()), args),
        "move-leader" => about(Request::MoveLeader(Default::default()), args)?,
        "lease" => lease(args)?,
        "member" => member(args)?,
        "alarm" => alarm(args)?,
        "endpoint" => endpoint(args)?,
        "fill" => fill(&args.rest())?,
        "heal" | "resume" => Command::Heal(place(&args.rest())?),
        "cancel" => Command::Cancel(args.required("name of a step")?.to_ascii_lowercase()),
        "rate" => {
            let rate = args.required("rate")?.trim_end_matches("/s").parse().ok().filter(|rate| *rate <= 1_000_000);
            Command::Rate(rate.ok_or("expected up to 1000000 operations per second, such as `rate 200`")?)
        }
        "sleep" | "wait" => Command::Sleep {
            us: parse_duration_us(&args.rest().concat()).ok_or("expected a time, such as `sleep 5s`")?,
        },
        _ => {
            let kinds = FaultKind::ALL.iter().filter(|kind| !kind.is_for_programs()).map(|kind| kind.name());
            let known = REQUESTS.into_iter().chain(OTHERS).chain(OWN_VERBS.map(|act| act.name()));
            return Err(unknown("command", verb, known.chain(kinds)));
        }
    })
}

fn maintenance(request: Request, args: &mut Arguments<'_>) -> Command {
    if args.switch("--cluster") { Command::SendToAll(request) } else { Command::Send(request) }
}

fn about(request: Request, args: &mut Arguments<'_>) -> Result<Command, String> {
    Ok(Command::About(place(&args.rest())?.ok_or("the member is missing, such as `m2` or `follower`")?, request))
}

/// Returns the read that tests whether a member is ready.
pub(crate) fn health_check() -> Request {
    Request::Range(pb::RangeRequest { key: "health".into(), ..Default::default() })
}

fn endpoint(args: &mut Arguments<'_>) -> Result<Command, String> {
    let request = match args.required("subcommand")? {
        "status" => Request::Status(Default::default()),
        "health" => return Ok(Command::Health { of_all: args.switch("--cluster") }),
        "hashkv" => Request::HashKv(pb::HashKvRequest { revision: args.number("--rev")? }),
        other => return Err(unknown("subcommand", other, ["status", "health", "hashkv"])),
    };
    Ok(maintenance(request, args))
}

fn lease(args: &mut Arguments<'_>) -> Result<Command, String> {
    Ok(Command::Send(match args.required("subcommand")? {
        "grant" => Request::LeaseGrant(pb::LeaseGrantRequest {
            id: args.number("--id")?,
            ttl: args.required("TTL")?.trim_end_matches('s').parse().map_err(|_| "the TTL is a number of seconds")?,
        }),
        "revoke" => Request::LeaseRevoke(pb::LeaseRevokeRequest { id: args.required_number("lease")? }),
        "timetolive" => Request::LeaseTimeToLive(pb::LeaseTimeToLiveRequest {
            keys: args.switch("--keys"),
            id: args.required_number("lease")?,
        }),
        "keep-alive" if args.switch("--once") => {
            Request::LeaseKeepAlive(pb::LeaseKeepAliveRequest { id: args.required_number("lease")? })
        }
        "keep-alive" => return args.required_number("lease").map(Command::KeepAlive),
        "list" => Request::LeaseLeases(Default::default()),
        other => return Err(unknown("subcommand", other, ["grant", "revoke", "timetolive", "keep-alive", "list"])),
    }))
}

fn member(args: &mut Arguments<'_>) -> Result<Command, String> {
    match args.required("subcommand")? {
        "add" => Ok(Command::Add {
            is_learner: args.switch("--learner"),
            machine: args.required("machine")?.parse().map_err(|_| "expected a machine, such as `member add m4`")?,
        }),
        "remove" => about(Request::MemberRemove(Default::default()), args),
        "promote" => about(Request::MemberPromote(Default::default()), args),
        "list" => {
            let linearizable = args.choice("--consistency", &["l", "s"])? == 0;
            Ok(Command::Send(Request::MemberList(pb::MemberListRequest { linearizable })))
        }
        other => Err(unknown("subcommand", other, ["add", "remove", "promote", "list"])),
    }
}

fn alarm(args: &mut Arguments<'_>) -> Result<Command, String> {
    match args.required("subcommand")? {
        "list" => Ok(Command::Send(Request::Alarm(Default::default()))),
        "disarm" => Ok(Command::Disarm),
        "raise" => {
            let alarm = 1 + choice("alarm", args.required("alarm")?, &ALARMS)?;
            let action = pb::alarm_request::AlarmAction::Activate.into();
            about(Request::Alarm(pb::AlarmRequest { action, alarm, member_id: 0 }), args)
        }
        other => Err(unknown("subcommand", other, ["list", "disarm", "raise"])),
    }
}

fn fill(words: &[&str]) -> Result<Command, String> {
    const FORM: &str = "expected `fill N keys of SIZE`, and optionally `under PREFIX`";
    let (words, prefix) = match words {
        [before @ .., "under", prefix] => (before, bytes(prefix)),
        _ => (words, "fill/".into()),
    };
    let [keys, "keys" | "key", "of", size @ ..] = words else { return Err(FORM.into()) };
    let keys = keys.parse().ok().filter(|keys| *keys > 0).ok_or(FORM)?;
    Ok(Command::Fill { keys, value_bytes: value_size(&size.concat())?, prefix })
}

/// Parses members, if there are any words. Unlike in `[[faults]]`, a list, a plural or a name means all of them.
pub(super) fn place(words: &[&str]) -> Result<Option<FaultTarget>, String> {
    let text = words.join(" ").to_ascii_lowercase().replace(" and ", " ");
    let Some(first) = text.split_whitespace().next() else { return Ok(None) };
    let mut place = FaultTarget::try_from(text.clone())?;
    place.resolve_majority();
    let is_plural = ["followers", "members"].contains(&first) || matches!(place.of[..], [_, _, ..] | [Group::Named(_)]);
    match place.count {
        Count::Each => return Err("a step takes no `each`; write a step for each member".into()),
        Count::One if is_plural && first != "one" => place.count = Count::All,
        _ => {}
    }
    Ok(Some(place))
}

/// Formats an entry of an inline table.
fn entry(field: &str, word: &str) -> String {
    format!("{} = {}", toml::Value::from(field), word.parse().unwrap_or_else(|_| toml::Value::from(word)))
}

/// Parses `[PLACE] [to PLACE] [via PLACE] [as VARIANT] [by STRENGTH] [for TIME] [flapping TIME]`.
fn fault(kind: FaultKind, words: &[&str], default_duration_ms: Option<Span>) -> Result<Command, String> {
    let is_amount = |word: &str| word.starts_with(|c: char| c.is_ascii_digit());
    let takes_amount = |word: &str| ["by", "for", "flapping"].contains(&word);
    let starts_clause = |before: &str, word: &str| {
        takes_amount(word)
            || ["on", "to", "from", "via", "as"].contains(&word)
            || is_amount(word) && !takes_amount(before)
    };
    let mut entries = vec![entry("kind", kind.name())];
    let mut places = [None, None, None];
    for clause in words.chunk_by(|before, word| !starts_clause(before, word)) {
        let mut set_place =
            |index: usize, words| match places[index].replace(place(words)?.ok_or("a member is missing")?) {
                Some(_) => Err(format!("unexpected `{}`", clause.join(" "))),
                None => Ok(()),
            };
        match clause {
            ["on", rest @ ..] => set_place(0, rest)?,
            ["from", rest @ ..] if words[0] == "from" => set_place(0, rest)?,
            ["from", ..] if kind == FaultKind::OneWayCut => {
                return Err("expected `one-way-cut SENDER to RECEIVER`".into());
            }
            ["to" | "from", rest @ ..] => set_place(1, rest)?,
            ["as", rest @ ..] => entries.push(entry("variant", &rest.concat().to_ascii_lowercase())),
            ["via", rest @ ..] => set_place(2, rest)?,
            [word @ ("for" | "flapping"), rest @ ..] if parse_duration_us(&rest.concat()).is_none() => {
                return Err(format!("`{word}` needs a time with a unit, such as 5s"));
            }
            ["for", rest @ ..] => entries.push(entry("duration", &rest.concat())),
            ["flapping", rest @ ..] => entries.push(entry("flap", &rest.concat())),
            ["by", ..] if kind.strengths().is_none() => return Err(format!("fault `{}` takes no `by`", kind.name())),
            ["by", rest @ ..] => entries.push(entry("strength", rest.concat().trim_end_matches('x'))),
            [amount] if is_amount(amount) => entries.push(entry("strength", amount.trim_end_matches('x'))),
            _ => set_place(0, clause)?,
        }
    }
    let [place, to, via] = places;
    let strength = if kind.has_permille_strength() { "`by` of a percentage, or of permille" } else { "`by`" };
    let mut spec = FaultSpec::parse(&format!("{{ {} }}", entries.join(", ")))?;
    spec = FaultSpec { place: place.unwrap_or_default(), to, via, at_ms: Some(vec![0]), ..spec };
    let is_awaited = spec.duration_ms.is_none() && default_duration_ms.is_some();
    spec.duration_ms = spec.duration_ms.or(default_duration_ms);
    spec.check().map_err(|(_, what)| {
        what.replace("`strength`", strength).replace("`flap_ms`", "`flapping`").replace("`duration_ms`", "`for`")
    })?;
    if !kind.can_end_early() && spec.duration_ms.is_none() {
        return Err(format!("fault `{}` cannot be healed, so it needs a duration, such as `for 5s`", kind.name()));
    }
    Ok(Command::Fault { spec: spec.into(), is_awaited })
}

/// Parses `PLACE [with] [KNOB=VALUE...] [FLAG...]`. A knob may be named by its flag.
fn start(words: &[&str]) -> Result<Command, String> {
    let settings = words.iter().filter_map(|word| Setting::parse(word)).collect::<Result<_, _>>()?;
    let words = Vec::from_iter(words.iter().copied().filter(|word| Setting::parse(word).is_none()));
    let members = Vec::from_iter(words.iter().copied().filter(|word| !word.contains('=') && *word != "with"));
    let to_entry = |(name, value): (&str, &str)| {
        let knob = knob_flags().find(|(_, flag, _)| name.strip_prefix("--") == Some(flag));
        entry(knob.map_or(name, |(knob, ..)| knob), value)
    };
    let entries = Vec::from_iter(words.iter().filter_map(|word| word.split_once('=')).map(to_entry));
    let knobs: KnobSpec = parse_section("knobs", &format!("{{ {} }}", entries.join(", ")))?;
    out_of_range(knobs.fields()).next().map_or(Ok(()), |(_, what)| Err(what))?;
    let names = Vec::from_iter(knob_flags().map(|(knob, ..)| knob));
    if let Some(other) = knobs.fields().iter().find(|knob| knob.span.is_some() && !names.contains(&knob.name)) {
        return Err(format!("`start` cannot change `{}`, only {}", other.name, names.join(", ")));
    }
    let place = place(&members)?.ok_or("the member is missing, such as `m2` or `all`")?;
    Ok(Command::Start(place, knobs.into(), settings))
}
