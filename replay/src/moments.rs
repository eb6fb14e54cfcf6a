//! Tracks the state of members, faults and keys at every event of a run. Also implements `detcd-replay state`, which
//! prints that state for one point in time.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use detcd_core::proto::mvccpb::{Event, event::EventType};
use detcd_core::types::{Revision, Term};
use detcd_core::{NodeStatus, Phase, Role};
use detcd_scenarios::usage::UsageError;
use detcd_sim::describe;
use detcd_sim::history::HistoryEvent;
use detcd_sim::machine::MachineId;
use detcd_sim::report::TraceLine;

use crate::args::StateArgs;
use crate::history::probed_role;
use crate::origin::{Origin, window};

/// The columns of the member table. `last`, `durable`, `commit` and `applied` are log indexes.
pub(crate) const COLUMNS: [&str; 10] =
    ["role", "term", "last", "durable", "commit", "applied", "revision", "compacted", "digest", "voters"];

/// What is known about a member.
#[derive(Clone, Debug, PartialEq)]
#[allow(clippy::large_enum_variant, reason = "nearly every state has the large variant")]
pub(crate) enum MemberState {
    Down,
    /// The member's status, its current and compacted revisions, and its list of voters.
    Inspected(NodeStatus, [Revision; 2], Rc<str>),
    /// A member of a client history, which has at most its role and term.
    Probed(Option<(Role, Term)>),
}

/// The period during which a fault is active, as event indexes.
#[derive(Clone, Debug)]
pub(crate) struct Span {
    pub from: usize,
    pub to: Option<usize>,
    pub label: String,
    pub cut: Vec<(MachineId, MachineId)>,
    /// The number of the fault, which may become active more than once.
    number: Option<usize>,
}

/// Every change to members, faults and keys in a run, each with the index of its event.
#[derive(Debug, Default)]
pub(crate) struct StateHistory {
    pub members: BTreeMap<MachineId, Vec<(usize, MemberState)>>,
    pub faults: Vec<Span>,
    pub writes: Vec<(usize, Event)>,
    /// The first span of each fault.
    firsts: BTreeMap<usize, Span>,
    voters: BTreeMap<MachineId, Rc<str>>,
    events: usize,
}

/// Formats a member's state as table cells, in the order of [`COLUMNS`].
pub(crate) fn cells(state: &MemberState) -> Vec<String> {
    let (it, store, voters) = match state {
        MemberState::Inspected(it, store, voters) => (it, store, voters),
        MemberState::Probed(Some((role, term))) => return vec![format!("{role:?}"), term.0.to_string()],
        MemberState::Probed(None) => return vec!["Unknown".into()],
        MemberState::Down => return vec!["Down".into()],
    };
    let role = match it.phase {
        Phase::Loading { .. } => return vec!["Loading".into()],
        Phase::Halted => return vec!["Halted".into()],
        Phase::Repairing => "Repairing".into(),
        _ => format!("{:?}", it.role),
    };
    let numbers = [it.term.0, it.last.0, it.durable.0, it.commit.0, it.applied.0].map(|number| number.to_string());
    [
        &[role][..],
        &numbers,
        &store.map(|it| it.to_string()),
        &[format!("{:06x}", it.state.0 >> 104), voters.to_string()],
    ]
    .concat()
}

/// Formats a write as its key and its new value; the value is `None` for a delete.
pub(crate) fn written(event: &Event) -> (String, Option<String>) {
    let kv = event.kv.clone().unwrap_or_default();
    let (value, more) = (kv.value[..kv.value.len().min(24)].escape_ascii(), if kv.value.len() > 24 { "…" } else { "" });
    let lease = if kv.lease == 0 { String::new() } else { format!(", lease {}", kv.lease) };
    let has = format!("\"{value}{more}\" of revision {}{lease}", kv.mod_revision);
    (kv.key.escape_ascii().to_string(), (event.r#type() == EventType::Put).then_some(has))
}

/// Returns the puts and deletes that happen in an event.
fn writes(TraceLine { facts, .. }: &TraceLine) -> impl Iterator<Item = &Event> {
    let revised = facts
        .history
        .iter()
        .flat_map(|it| if let HistoryEvent::Revision { events, .. } = it { &events[..] } else { &[] });
    facts.unreported.iter().chain(revised)
}

impl StateHistory {
    /// Keeps the events with these indexes, in order, and renumbers them. What the others have changed is attributed to
    /// the next one that is kept, which may be still to come.
    pub fn retain(&mut self, kept: &[usize]) {
        let new = |old: usize| kept.partition_point(|index| *index < old);
        let is_kept = |old: usize| kept.binary_search(&old).is_ok();
        for changes in self.members.values_mut() {
            let merged = changes.chunk_by(|one, next| new(one.0) == new(next.0)).filter_map(<[_]>::last);
            *changes = merged.map(|(at, state)| (new(*at), state.clone())).collect();
        }
        self.faults.retain(|span| span.to.is_none_or(|to| is_kept(to) || new(to) > new(span.from)));
        for span in &mut self.faults {
            span.from = new(span.from);
            span.to = span.to.map(new);
        }
        let mut seen = BTreeSet::new();
        self.writes.reverse();
        self.writes.retain_mut(|(at, event)| {
            let is_void = new(*at) == 0 && !is_kept(*at) && event.r#type() == EventType::Delete;
            *at = new(*at);
            seen.insert((*at, event.kv.as_ref().map(|kv| kv.key.clone()))) && !is_void
        });
        self.writes.reverse();
        self.events = kept.len();
    }

    /// Adds the changes of the next event.
    pub fn take(&mut self, line @ TraceLine { facts, .. }: &TraceLine) {
        let alive = line.machine.and_then(|machine| {
            let voters = self.voters.entry(machine).or_insert_with(|| "?".into());
            if let Some(new) = &facts.voters {
                *voters = new.join(",").into();
            }
            let inspected = facts.status.map(|status| MemberState::Inspected(status, facts.store, Rc::clone(voters)));
            Some((machine, inspected.or_else(|| probed_role(line).map(MemberState::Probed))?))
        });
        for (machine, state) in alive.into_iter().chain(facts.died.iter().map(|machine| (*machine, MemberState::Down)))
        {
            let changes = self.members.entry(machine).or_default();
            if changes.last().is_none_or(|(_, before)| *before != state) {
                changes.push((self.events, state));
            }
        }
        self.writes.extend(writes(line).map(|event| (self.events, event.clone())));
        self.take_fault(line);
        self.events += 1;
    }

    fn take_fault(&mut self, TraceLine { facts, machine, .. }: &TraceLine) {
        let number = facts.fault.map(|(number, ..)| number);
        let span = |label| Span { from: self.events, to: None, label, cut: facts.cut.clone(), number };
        if let Some(machine) = machine.filter(|_| facts.missing > 0) {
            self.faults.push(Span { to: Some(self.events), ..span(format!("gap in the recording of {machine}")) });
        }
        let cutting = |name: &str| span(format!("{name}, {}", describe::cut(&facts.cut)));
        let Some((number, kind, is_on)) = facts.fault else {
            return self.faults.extend((!facts.cut.is_empty()).then(|| cutting("minority stays partitioned")));
        };
        let span = match self.firsts.get(&number) {
            Some(_) if !is_on => {
                if let Some(last) = self.faults.iter_mut().rfind(|span| span.number == Some(number)) {
                    last.to.get_or_insert(self.events);
                }
                return;
            }
            Some(first) => Span { from: self.events, to: None, ..first.clone() },
            // Ignore the end of a fault that never started.
            None if !is_on => return,
            None => {
                let label =
                    facts.fault_label.clone().unwrap_or_else(|| describe::fault(kind.name(), *machine, &facts.cut));
                Span { to: kind.is_instant().then_some(self.events), ..span(label) }
            }
        };
        self.firsts.entry(number).or_insert_with(|| span.clone());
        self.faults.push(span);
    }

    /// Returns a member's state just before the event at `index`.
    pub fn before(&self, machine: MachineId, index: usize) -> Option<&MemberState> {
        let changes = self.members.get(&machine)?;
        changes[..changes.partition_point(|(at, _)| *at < index)].last().map(|(_, state)| state)
    }

    fn last_writes(&self, index: usize) -> impl Iterator<Item = &(usize, Event)> {
        let so_far = self.writes.iter().take_while(|(at, _)| *at <= index);
        let last: BTreeMap<_, _> = so_far.map(|write| (write.1.kv.as_ref().map(|kv| &kv.key), write)).collect();
        last.into_values()
    }

    /// Returns one row for each key that exists after an event, in key order, with the index of the event that wrote
    /// it.
    pub fn keys_with_indexes(&self, index: usize) -> impl Iterator<Item = (usize, String)> {
        self.last_writes(index).filter_map(|(at, event)| {
            let (key, has) = written(event);
            Some((*at, format!("  {key} = {}", has?)))
        })
    }

    /// Returns one row for each key that exists after an event, in key order.
    pub fn keys(&self, index: usize) -> Vec<String> {
        self.keys_with_indexes(index).map(|(_, row)| row).collect()
    }

    /// Formats the members' state after an event as a table, followed by the active faults. With `shows_changes`, a
    /// value that the event changed is shown as `7→8`.
    pub fn table(&self, index: usize, shows_changes: bool) -> Vec<String> {
        let mut rows = vec![[&[""][..], &COLUMNS].concat().into_iter().map(String::from).collect::<Vec<_>>()];
        for machine in self.members.keys() {
            let [was, is] = [index, index + 1].map(|index| self.before(*machine, index).map(cells).unwrap_or_default());
            let cell = |(column, is): (usize, String)| match was.get(column) {
                Some(was) if shows_changes && *was != is => format!("{was}→{is}"),
                _ => is,
            };
            rows.push([machine.to_string()].into_iter().chain(is.into_iter().enumerate().map(cell)).collect());
        }
        let width = |column: usize| rows.iter().flat_map(|row| row.get(column)).map(|it| it.chars().count()).max();
        let padded = |(column, cell): (usize, &String)| format!("  {cell:<0$}", width(column).unwrap_or(0));
        let rows = rows.iter().map(|row| row.iter().enumerate().map(padded).collect::<String>().trim_end().to_string());
        let on = self.faults.iter().filter(|span| span.from <= index && span.to.is_none_or(|to| to > index));
        let on = on.map(|span| span.label.as_str()).collect::<Vec<_>>().join("; ");
        rows.chain([format!("  faults: {}", if on.is_empty() { "none" } else { &on })]).collect()
    }
}

/// Replays the run up to `--at`, and returns a text with the members' state, the active faults and the keys.
///
/// # Errors
/// Fails if the run cannot be loaded or replayed.
pub fn state(args: &StateArgs) -> Result<String, UsageError> {
    let mut origin = Origin::of(&args.which)?;
    let end = window(None, args.at_ms).end;
    if let Origin::Simulated(run) = &mut origin {
        run.options.until = Some(end);
    }
    let mut moments = StateHistory::default();
    let mut last_at = 0;
    let mut missing = 0_u64;
    origin.play(end..end, &mut |line| {
        last_at = line.at;
        missing = missing.saturating_add(line.facts.missing);
        moments.take(line);
    })?;
    let mut page =
        vec![format!("{} after event {}, at {}", origin.title(), moments.events, origin.zero().time(last_at))];
    page.extend((missing > 0).then(|| format!("  {missing} earlier steps are not recorded")));
    page.extend(moments.table(moments.events, false));
    page.extend(moments.keys(moments.events));
    Ok(page.join("\n"))
}
