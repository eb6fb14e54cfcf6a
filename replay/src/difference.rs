//! Finds the first record in which two stores differ, and how each member came to have its version.

use std::collections::BTreeSet;
use std::ops::Range;

use detcd_core::api::{ReadRequest, Response, read::execute};
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::proto::mvccpb::{Event, KeyValue, event::EventType};
use detcd_core::types::Revision;
use detcd_core::{Note, Phase, StoreView};
use detcd_sim::check::{Finding, Source, Subject, Topic};
use detcd_sim::describe::terse;
use detcd_sim::machine::MachineId;
use detcd_sim::report::TraceLine;

/// For how many indexes the members' stores are kept.
const VIEWED_INDEXES: u64 = 2_000;
/// The checkers that notice different states by a hash, or by the alarm or the halt of a member that compared one.
const HASH_CHECKERS: [&str; 4] = ["hashes", "contents", "alarms", "no-halt"];

/// A record in which two stores differ.
#[derive(Debug)]
pub(crate) struct Difference {
    /// What each store has.
    pub texts: [String; 2],
    pub subjects: Vec<Subject>,
}

/// A record of a store. Its contents are compared in full, and its text may be abridged.
struct Record {
    name: String,
    contents: String,
    text: String,
    subjects: Vec<Subject>,
}

impl Record {
    fn new(name: String, value: &impl std::fmt::Debug, subjects: Vec<Subject>) -> Record {
        Record { name, contents: format!("{value:?}"), text: terse(value), subjects }
    }
}

fn read(view: &StoreView, request: ReadRequest) -> Option<Response> {
    execute(view, &request, pb::ResponseHeader::default()).ok()
}

/// Returns the changes of the revisions `first..=last`, and then the keys at `last`.
fn versions(view: &StoreView, first: Revision, last: Revision) -> Vec<Record> {
    let subjects = |kv: &KeyValue| vec![Subject::Key(kv.key.clone()), Subject::Revision(kv.mod_revision)];
    let revision = |event: &Event| event.kv.as_ref().map(|kv| kv.mod_revision);
    let events = Vec::from_iter(view.events_between(first, last));
    let mut records = Vec::new();
    for (number, event) in events.chunk_by(|one, next| revision(one) == revision(next)).flat_map(|it| (1..).zip(it)) {
        let kv = event.kv.clone().unwrap_or_default();
        let mut record = Record::new(format!("change {number} of revision {}", kv.mod_revision), &kv, subjects(&kv));
        if event.r#type() == EventType::Delete {
            record.text = format!("delete {}", terse(&kv.key));
        }
        records.push(record);
    }
    let revision = if last < view.revision() { last } else { 0 };
    let all = pb::RangeRequest { key: "\0".into(), range_end: "\0".into(), revision, ..Default::default() };
    if let Some(Response::Range(range)) = read(view, ReadRequest::Range(all)) {
        records.extend(
            range.kvs.iter().map(|kv| Record::new(format!("key \"{}\"", kv.key.escape_ascii()), kv, subjects(kv))),
        );
    }
    records
}

/// Returns the records that have no history.
fn unversioned(view: &StoreView) -> Vec<Record> {
    let mut records = vec![
        Record::new("compacted revision".into(), &view.compacted(), vec![Topic::Compaction.into()]),
        Record::new("alarms".into(), &view.alarms(), vec![Topic::Alarms.into()]),
        Record::new("cluster version".into(), &view.version(), vec![Topic::Versions.into()]),
    ];
    let leases = view.leases().filter_map(|id| Some((id, view.lease(id)?)));
    records.extend(leases.map(|(id, lease)| Record::new(format!("lease {}", id.0), &lease, vec![id.into()])));
    records
        .extend(view.members().map(|it| Record::new(format!("member {}", it.id), it, vec![Topic::Membership.into()])));
    let mut reads = Vec::new();
    if let Some(Response::UserList(list)) = read(view, ReadRequest::UserList) {
        reads.extend(
            list.users
                .into_iter()
                .map(|name| (format!("user {name}"), ReadRequest::UserGet(pb::AuthUserGetRequest { name }))),
        );
    }
    if let Some(Response::RoleList(list)) = read(view, ReadRequest::RoleList) {
        reads.extend(
            list.roles
                .into_iter()
                .map(|role| (format!("role {role}"), ReadRequest::RoleGet(pb::AuthRoleGetRequest { role }))),
        );
    }
    records.extend(reads.into_iter().map(|(name, it)| Record::new(name, &read(view, it), vec![Topic::Auth.into()])));
    records.push(Record::new("auth revision".into(), &view.auth().revision(), vec![Topic::Auth.into()]));
    records
}

/// Returns the first record that differs. Stores at different indexes are compared only in their common revisions.
pub(crate) fn first(views: [&StoreView; 2]) -> Option<Difference> {
    let is_same_index = views[0].applied() == views[1].applied();
    let compacted = views[0].compacted().max(views[1].compacted());
    let last = if is_same_index { Revision::MAX } else { views[0].revision().min(views[1].revision()) };
    if last < compacted {
        return None;
    }
    let stores = views.map(|view| {
        let mut records = versions(view, compacted + 1, last);
        records.extend(if is_same_index { unversioned(view) } else { Vec::new() });
        records
    });
    let same =
        stores[0].iter().zip(&stores[1]).take_while(|(a, b)| a.name == b.name && a.contents == b.contents).count();
    let find = |name: &str| stores.each_ref().map(|records| records.iter().find(|record| record.name == name));
    let mut next = stores.iter().filter_map(|records| records.get(same));
    let record = next.clone().find(|it| find(&it.name).iter().any(Option::is_none)).or(next.next())?;
    let name = &record.name;
    Some(Difference {
        texts: find(name).map(|it| it.map_or(format!("no {name}"), |record| format!("{name}: {}", record.text))),
        subjects: find(name).into_iter().flatten().flat_map(|record| record.subjects.clone()).collect(),
    })
}

/// What one of two members with different states has, and how it got that.
#[derive(Debug)]
pub(crate) struct Side {
    pub text: String,
    pub origin: String,
    pub event: Option<usize>,
}

fn index_of(finding: &Finding) -> Option<u64> {
    finding.subjects.iter().find_map(|it| if let Subject::Index(index) = it { Some(index.0) } else { None })
}

/// Returns the applied indexes at which stores are needed to explain a finding. `applied` has each member's last.
pub(crate) fn viewed(checker: &str, finding: &Finding, applied: &[u64]) -> Range<u64> {
    let newest = applied.iter().copied().max().unwrap_or(0);
    match index_of(finding) {
        Some(index) if checker == "replicas-agree" => index..index + VIEWED_INDEXES,
        _ if HASH_CHECKERS.contains(&checker) => newest.saturating_sub(VIEWED_INDEXES).max(1)..newest + 1,
        _ => 0..0,
    }
}

/// Explains a finding by the first record in which the stores in `lines` differ, and adds the record's subjects to it.
pub(crate) fn sides(lines: &[TraceLine], finding: &mut Finding) -> Option<[Side; 2]> {
    let view = |event: usize| lines[event].facts.view.as_ref().map(|view| &**view.0);
    let stores =
        Vec::from_iter((0..lines.len()).filter_map(|event| Some((event, lines[event].machine?, view(event)?))));
    // The members that the finding names come first. A hash may not tell which of them is wrong.
    let mut machines = Vec::from_iter(BTreeSet::from_iter(stores.iter().map(|(_, machine, _)| *machine)));
    machines.sort_by_key(|machine| !finding.subjects.contains(&(*machine).into()));
    let last_of = |machine| stores.iter().rfind(|store| store.1 == machine).copied();
    machines.into_iter().find_map(|machine| sides_of(lines, &stores, last_of(machine)?, finding))
}

/// The store of a member after the event with this index.
type Store<'a> = (usize, MachineId, &'a StoreView);

fn sides_of(
    lines: &[TraceLine],
    stores: &[Store<'_>],
    (event, accused, own): Store<'_>,
    finding: &mut Finding,
) -> Option<[Side; 2]> {
    let named = match finding.expected.as_ref().map(|it| it.source) {
        Some(Source::Applied(machine, _)) => Some(machine),
        _ => None,
    };
    let others = stores
        .iter()
        .filter(|(_, machine, view)| *machine != accused || named == Some(accused) && view.digest() != own.digest());
    let distance = |view: &StoreView| view.applied().0.abs_diff(own.applied().0);
    let (other_event, _, other) = *others
        .min_by_key(|(_, machine, view)| (distance(view), view.digest() == own.digest(), Some(*machine) != named))?;
    let Difference { texts, subjects } = first([own, other])?;
    let index = index_of(finding).unwrap_or(own.applied().0);
    let revision = subjects.iter().find_map(|it| if let Subject::Revision(at) = it { Some(*at) } else { None });
    finding.subjects.extend(subjects);
    let side = |event: usize, text: &str| {
        let TraceLine { machine, facts, .. } = &lines[event];
        let has_it = |line: &TraceLine| match revision {
            Some(revision) if revision <= facts.store[0] => line.facts.store[0] >= revision,
            _ => line.facts.status.is_some_and(|status| status.applied.0 >= index),
        };
        let text = format!("at index {}, {} has {text}", facts.status?.applied, (*machine)?);
        let (origin, event) = provenance(&lines[..=event], has_it);
        Some(Side { text, origin, event })
    };
    Some([side(event, &texts[0])?, side(other_event, &texts[1])?])
}

/// Says how the member of the last line got a record, which it has in the lines that `has_it` selects.
fn provenance(lines: &[TraceLine], has_it: impl Fn(&TraceLine) -> bool) -> (String, Option<usize>) {
    let machine = lines[lines.len() - 1].machine;
    let is_step = |(_, line): &(usize, &TraceLine)| line.machine == machine && line.facts.status.is_some();
    let steps = Vec::from_iter(lines.iter().enumerate().filter(is_step));
    let is_loading = |line: &TraceLine| line.facts.status.is_some_and(|it| matches!(it.phase, Phase::Loading { .. }));
    let installs = |line: &TraceLine| line.facts.notes.iter().any(|note| matches!(note, Note::Installed { .. }));
    let gets_it = |pair: &[(usize, &TraceLine)]| installs(pair[1].1) || is_loading(pair[0].1) || !has_it(pair[0].1);
    let Some(place) = steps.windows(2).rposition(gets_it) else {
        return ("a step before the first event that is kept".into(), None);
    };
    let (event, line) = steps[place + 1];
    let applied = line.facts.notes.iter().filter_map(|note| match note {
        Note::Applied { index, term, .. } => Some(format!("{index}/{term}")),
        _ => None,
    });
    let has_restarted = steps[..place].iter().any(|(_, earlier)| has_it(earlier));
    let again = if has_restarted { " again after a restart" } else { "" };
    let origin = match &Vec::from_iter(applied)[..] {
        [] if is_loading(steps[place].1) => "its checkpoint, loaded after a restart".into(),
        _ if is_loading(steps[place].1) => "its checkpoint and WAL, loaded after a restart".into(),
        [entry] if !installs(line) => format!("entry {entry}, applied{again}"),
        [first, .., last] if !installs(line) => format!("one of the entries {first} to {last}, applied{again}"),
        _ => "the leader's snapshot, installed".into(),
    };
    (origin, Some(event))
}

#[cfg(test)]
mod tests {
    use detcd_core::types::LogIndex;
    use detcd_sim::{RunOptions, Scenario};

    use super::*;

    /// Returns the events of a run up to the end of its steps.
    fn lines(steps: &str) -> Vec<TraceLine> {
        let text =
            format!("name = 'a'\nnodes = 3\nsteps = ['put a 1', {steps}, 'sleep 3s']\nworkload.ops_per_second = 0");
        let options = RunOptions { viewed: 0..u64::MAX, ..RunOptions::default() };
        let mut lines = Vec::new();
        detcd_sim::run_traced(&Scenario::parse("", &text).expect("valid"), 1, &options, &mut |it| {
            lines.push(it.clone())
        });
        lines.into_iter().take_while(|line| !line.text.starts_with("HEALED")).collect()
    }

    /// Explains a run in which m2 has taken the steps `wrong`, and the others `right`.
    fn explain(wrong: &str, right: &str) -> Option<[Side; 2]> {
        let m2 = MachineId::at(1);
        let mut all = lines(right);
        all.retain(|line| line.machine != Some(m2));
        let index: LogIndex = all.iter().rev().find_map(|line| line.facts.status)?.applied;
        all.extend(lines(wrong).into_iter().filter(|line| line.machine == Some(m2)));
        for line in &mut all {
            line.facts.view.take_if(|view| view.0.applied() < index);
        }
        sides(&all, &mut Finding::default().about(m2).about(index))
    }

    #[test]
    fn the_first_record_that_differs_is_named_with_its_origin() {
        let [own, other] =
            explain("'put b 2', 'put c 4', 'crash m2 for 1s'", "'put b 3', 'put c 5'").expect("they differ");
        assert!(own.text.contains("m2 has change 1 of revision 3") && own.text.contains("value=\"2\""), "{own:?}");
        assert!(own.origin.contains("after a restart"), "{own:?}");
        assert!(other.text.contains("value=\"3\"") && other.origin.ends_with(", applied"), "{other:?}");

        let [own, _] = explain("'del b'", "'del a'").expect("they differ");
        assert!(own.text.ends_with("no change 1 of revision 3") || own.text.contains("key \"a\""), "{own:?}");
        let [own, _] = explain("'lease grant 60'", "'lease grant 70'").expect("they differ");
        assert!(own.text.contains("has lease ") && own.text.contains("60"), "{own:?}");
        assert!(explain("'put b 2'", "'put b 2'").is_none());
    }
}
