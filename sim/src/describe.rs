//! Human-readable descriptions of events, for traces and violation messages.

use std::collections::BTreeSet;

use detcd_core::api::{Caller, Request, Response, Status};
use detcd_core::proto::detcdpeer::{Frame, forward_request::What, frame::Body};
use detcd_core::proto::etcdserverpb::compare::{CompareResult, TargetUnion};
use detcd_core::proto::etcdserverpb::{Compare, InternalRaftRequest, RequestOp, TxnRequest, WatchResponse, request_op};
use detcd_core::proto::mvccpb::{Event, event::EventType};
use detcd_core::types::NodeId;
use detcd_core::watch::WatchMessage;
use detcd_core::{DiskAction, Effect, Input, NodeStatus, Note, Phase, StreamOp};
use prost::Message as _;
use raft::eraftpb;

use crate::history::Outcome;
use crate::machine::MachineId;
use crate::members::Members;
use crate::terse::key;
pub use crate::terse::terse;
use crate::workload::OpKind;

/// Describes a planned operation.
pub fn planned(kind: OpKind) -> String {
    match format!("{kind:?}").split_once(' ') {
        Some((name, _)) => format!("{name} {}", terse(&kind)),
        None => terse(&kind),
    }
}

/// Describes a disk action.
pub fn action(action: &DiskAction) -> String {
    match action {
        DiskAction::Allocate { file, size_bytes } => format!("allocate {file} to {size_bytes}"),
        DiskAction::Append { file, offset, bytes } => write(file, *offset, bytes.len()),
        DiskAction::Read { file, offset, len } => format!("read {len} bytes of {file} at {offset}"),
        DiskAction::Rename { from, to } => format!("rename {from} to {to}"),
        DiskAction::Remove { file } => format!("remove {file}"),
        DiskAction::Sync { file } => format!("sync {file}"),
        DiskAction::SyncDir { dir } => format!("sync directory {dir}"),
    }
}

/// Describes a write to a file.
pub fn write(file: &str, offset: u64, len: usize) -> String {
    format!("write {len} bytes to {file} at {offset}")
}

/// Describes a response to a client.
pub(crate) fn answer(answer: &Result<Response, Status>) -> String {
    match answer {
        Ok(response) => terse(response),
        Err(status) => format!("\"{status}\""),
    }
}

/// Describes the outcome of a client operation.
pub fn outcome(outcome: &Outcome) -> String {
    match outcome {
        Outcome::Ok(response) => terse(response),
        Outcome::Failed(status) => format!("failed, \"{status}\""),
        Outcome::Unknown => "no answer, it may or may not be done".into(),
    }
}

/// Describes a client request.
pub fn request(request: &Request) -> String {
    if let Request::Txn(request) = request { txn(request) } else { terse(request) }
}

fn txn(request: &TxnRequest) -> String {
    let op = |op: &RequestOp| match &op.request {
        Some(request_op::Request::RequestTxn(nested)) => txn(nested),
        other => terse(other),
    };
    let parts = [
        ("if", first_few(&request.compare, compare)),
        ("then", first_few(&request.success, op)),
        ("else", first_few(&request.failure, op)),
    ];
    let parts = parts.iter().filter(|(_, part)| !part.is_empty()).map(|(word, part)| format!("{word} {part}"));
    format!("Txn {{{}}}", parts.collect::<Vec<_>>().join(" "))
}

/// Describes a comparison of a transaction as etcdctl writes it: `mod("a") > 3`.
pub(crate) fn compare(compare: &Compare) -> String {
    use TargetUnion::{CreateRevision, Lease, ModRevision, Value, Version};
    let sign = match compare.result() {
        CompareResult::Equal => "=",
        CompareResult::Greater => ">",
        CompareResult::Less => "<",
        CompareResult::NotEqual => "!=",
    };
    let operand = match &compare.target_union {
        Some(Version(number) | CreateRevision(number) | ModRevision(number) | Lease(number)) => number.to_string(),
        Some(Value(value)) => terse(value),
        None => "nothing".into(),
    };
    let end = if compare.range_end.is_empty() { String::new() } else { format!("..{}", key(&compare.range_end)) };
    format!("{}({}{end}) {sign} {operand}", compare.target().as_str_name().to_lowercase(), key(&compare.key))
}

/// Summarizes a batch of watch responses.
pub(crate) fn batch(batch: &[WatchMessage]) -> String {
    let events: usize = batch.iter().map(|message| message.events().len()).sum();
    let revision = batch.iter().flat_map(|message| &message.head().header).map(|header| header.revision).max();
    format!("{} responses with {events} events up to revision {}", batch.len(), revision.unwrap_or(0))
}

/// Describes an input of a node.
pub fn input(input: &Input, members: &Members) -> String {
    match input {
        Input::Wakeup => "wakes up".into(),
        Input::Peer { from, frame } => format!("gets from {}: {}", members.name(*from), message(frame)),
        Input::Link { peer, up: true } => format!("link to {} is up", members.name(*peer)),
        Input::Link { peer, up: false } => format!("link to {} is down", members.name(*peer)),
        Input::Removed { by } => format!("is told by {} that it was removed", members.name(*by)),
        Input::CallBy { call, caller, request: asked, .. } if *caller != Caller::Nobody => {
            format!("gets call {call} by {}: {}", terse(caller), request(asked))
        }
        Input::Call { call, request: asked, .. } | Input::CallBy { call, request: asked, .. } => {
            format!("gets call {call}: {}", request(asked))
        }
        Input::Cancel { call } => format!("call {call} is cancelled"),
        Input::Stream { stream, op: StreamOp::Open } => format!("stream {stream} opens"),
        Input::Stream { stream, op: StreamOp::Request(asked) | StreamOp::RequestBy(_, asked) } => {
            format!("stream {stream} asks {}", terse(asked))
        }
        Input::Stream { stream, op: StreamOp::Credit(bytes) } => {
            format!("stream {stream} has room for {bytes} bytes more")
        }
        Input::Stream { stream, op: StreamOp::Close } => format!("stream {stream} closes"),
        Input::DiskDone { op, result: Ok(_) } => format!("disk {op} is done"),
        Input::DiskDone { op, result: Err(error) } => format!("disk {op} failed: {}", terse(error)),
        Input::JobDone { id } => format!("background job {id} is done"),
        Input::Hashed { id, hash } => format!("hash {id} is {hash:08x}"),
        Input::ActiveKey(Some(key)) => format!("gets the encryption key {}", key.id()),
        Input::Unreadable { revision, sub } => format!("learns that the value at {revision}.{sub} cannot be read"),
        Input::ActiveKey(None) => "turns encryption off".into(),
        Input::Memory(memory) => format!("uses {} of {} bytes of memory", memory.used_bytes, memory.limit_bytes),
        Input::HandOn => "is to lead no longer".into(),
        Input::Stop => "is asked to stop".into(),
    }
}

/// Describes an effect that a node emitted. Returns `None` for effects that traces omit.
pub fn effect(effect: &Effect, members: &Members) -> Option<String> {
    Some(match effect {
        Effect::Send { to, kind, .. } => format!("sends {kind} to {}", members.name(*to)),
        Effect::Reply { call, result } => format!("answers call {call}: {}", answer(result)),
        Effect::Read { call, view, .. } => format!("lets call {call} read at index {}", view.applied()),
        Effect::Push { stream, batch: pushed } => format!("pushes {} to stream {stream}", batch(pushed)),
        Effect::Disk { op, action: asked } => format!("disk {op}: {}", action(asked)),
        Effect::EndStream { stream, status } => format!("ends stream {stream}: {status}"),
        Effect::Hash(work) => format!("has hash {} taken up to revision {}", work.id, work.revision),
        Effect::Stopped => "has stopped".into(),
        Effect::Halt(reason) => format!("halts: {reason}"),
        Effect::Discard(_) => return None,
    })
}

fn names(ids: &[NodeId], members: &Members) -> String {
    format!("[{}]", ids.iter().map(|id| members.name(*id).to_string()).collect::<Vec<_>>().join(", "))
}

/// Returns the name of a phase.
pub(crate) fn phase(phase: Phase) -> String {
    format!("{phase:?}").split(' ').take(1).collect()
}

/// Describes the Raft state of a member. The digest is decimal, so that failure signatures mask it.
pub(crate) fn status(status: &NodeStatus, members: &Members) -> String {
    let NodeStatus { role, term, last, durable, commit, applied, state, .. } = status;
    let leader = if status.leader.0 == 0 { "nobody".into() } else { members.name(status.leader).to_string() };
    format!(
        "{role:?} in term {term} under {leader} (last {last}, durable {durable}, commit {commit}, applied {applied}, \
         digest {})",
        state.0 >> 104
    )
}

/// Describes a peer frame.
fn message(frame: &[u8]) -> String {
    let mut message = eraftpb::Message::default();
    match Frame::decode(frame).ok().and_then(|frame| frame.body) {
        Some(Body::Raft(bytes)) if protobuf::Message::merge_from_bytes(&mut message, &bytes).is_ok() => {
            let (kind, entries) = (message.msg_type(), std::mem::take(&mut message.entries));
            let entries = first_few(&entries, |one| format!("entry {}/{} {}", one.index, one.term, entry_of_raft(one)));
            let rest = eraftpb::Message { msg_type: 0, from: 0, to: 0, context: Vec::new(), ..message };
            format!("{kind:?} {} {entries}", terse(&rest)).trim_end().to_string()
        }
        Some(Body::Forward(ref asked)) if let Some(What::Propose(batch)) = &asked.what => {
            format!("proposals in term {}: {}", asked.term, first_few(&batch.proposals, |one| entry(&one.data)))
        }
        other => terse(&other),
    }
}

/// Describes the request in a Raft entry.
pub(crate) fn entry_of_raft(one: &eraftpb::Entry) -> String {
    if one.entry_type == 0 { entry(&one.data) } else { "a change of members".into() }
}

/// Describes the request that is encoded in the data of an entry.
pub(crate) fn entry(data: &[u8]) -> String {
    terse(&InternalRaftRequest::decode(data).ok().map(|entry| InternalRaftRequest { header: None, ..entry }))
}

/// Describes the first few items of `all`, and says how many more there are.
fn first_few<T>(all: &[T], describe: impl Fn(&T) -> String) -> String {
    const SHOWN_MAX: usize = 8;
    let more = (all.len() > SHOWN_MAX).then(|| format!("and {} more", all.len() - SHOWN_MAX));
    all.iter().take(SHOWN_MAX).map(describe).chain(more).collect::<Vec<_>>().join(", ")
}

/// Describes the first few of a list of put and delete events.
pub fn events(events: &[Event]) -> String {
    first_few(events, |event| match (event.r#type(), event.kv.clone().unwrap_or_default()) {
        (EventType::Delete, kv) => format!("delete {}", key(&kv.key)),
        (EventType::Put, kv) => format!("put {}={}", key(&kv.key), terse(&kv.value)),
    })
}

/// Describes a watch response.
pub fn watched(response: &WatchResponse) -> String {
    let revisions: Vec<i64> = response.events.iter().flat_map(|event| &event.kv).map(|kv| kv.mod_revision).collect();
    let rest = terse(&WatchResponse { events: Vec::new(), ..response.clone() });
    if revisions.is_empty() { rest } else { format!("{rest} revisions {revisions:?}: {}", events(&response.events)) }
}

/// Describes the links that a partition cuts, such as `which cuts m1<->m2 m1->m3`.
pub fn cut(links: &[(MachineId, MachineId)]) -> String {
    let link = |(from, to): &(MachineId, MachineId)| match links.contains(&(*to, *from)) {
        true => (from < to).then(|| format!("{from}<->{to}")),
        false => Some(format!("{from}->{to}")),
    };
    format!("which cuts {}", links.iter().filter_map(link).collect::<Vec<_>>().join(" "))
}

/// Names a fault by its verb and its member, or by the two sides of the links that it cuts.
pub fn fault(verb: &str, machine: Option<MachineId>, links: &[(MachineId, MachineId)]) -> String {
    let names = |machines: &BTreeSet<MachineId>| Vec::from_iter(machines.iter().map(ToString::to_string)).join(", ");
    let lost = |machine: MachineId| BTreeSet::from_iter(links.iter().filter(|it| it.0 == machine).map(|it| it.1));
    let senders = BTreeSet::from_iter(links.iter().map(|(from, _)| *from));
    // The near side has the target, or else the member that loses the most links.
    let Some(first) = senders.iter().rev().max_by_key(|it| (Some(**it) == machine, lost(**it).len())) else {
        return machine.map_or(verb.into(), |machine| format!("{verb} {machine}"));
    };
    let far = lost(*first);
    let near = BTreeSet::from_iter(senders.iter().copied().filter(|it| lost(*it) == far));
    let between = near.len() * far.len();
    if links.len() == between {
        format!("{verb} {} to {}", names(&near), names(&far))
    } else if links.len() == 2 * between && far.iter().all(|it| lost(*it) == near) {
        format!("{verb} {} from {}", names(&near), names(&far))
    } else {
        format!("{verb}, {}", cut(links))
    }
}

/// Describes an internal event of a member. An entry is written as `index/term`.
pub fn note(note: &Note, members: &Members) -> String {
    match note {
        Note::Appended { index, term, .. } => format!("appends {index}/{term}"),
        Note::Applying(next) => format!("takes {}", entry(&next.data)),
        Note::Applied { index, term, .. } => format!("applies {index}/{term}"),
        Note::Durable { index, term, vote: NodeId(0) } => format!("is durable up to {index}, in term {term}"),
        Note::Durable { index, term, vote } => {
            format!("is durable up to {index}, in term {term} with a vote for {}", members.name(*vote))
        }
        Note::Role { role, term, .. } => format!("is {role:?} in term {term}"),
        Note::Voted { term, candidate } => format!("votes for {} in term {term}", members.name(*candidate)),
        Note::Judged { entry: data, refusal: None, .. } => format!("does {}", entry(data)),
        Note::Judged { entry: data, refusal: Some(why), .. } => format!("refuses {}: \"{why}\"", entry(data)),
        Note::Phase(new) => format!("is {}", phase(*new)),
        Note::Unbound { members: unbound } => format!("has not bound the directories of {}", names(unbound, members)),
        Note::Configured { index, conf } => {
            let [voters, learners] = [&conf.voters, &conf.learners].map(|all| names(all, members));
            format!("has voters {voters} and learners {learners} as of entry {index}").replace(" and learners []", "")
        }
        Note::CompactionProposed { revision, .. } => format!("proposes by itself to compact revision {revision}"),
        Note::Installing { index, term } => format!("begins to take over the snapshot of {index}/{term}"),
        Note::Installed { index, term, .. } => format!("has taken over the snapshot of {index}/{term}"),
        Note::Damaged(what) => format!("finds that {what}"),
        Note::Mark(mark) => format!("({mark})"),
        Note::ReadConfirmed { call, term } => format!("has call {call} confirmed in term {term}"),
        Note::LeaseGranted { lease, .. } => format!("grants lease {}", lease.0),
        Note::LeaseExpired { lease, .. } => format!("finds lease {} expired, and proposes to revoke it", lease.0),
        Note::LeaseRenewed { lease } => format!("renews lease {}", lease.0),
        Note::LeaseCheckpointProposed { lease, remaining_s: 0 } => {
            format!("proposes to clear the checkpoint of lease {}", lease.0)
        }
        Note::LeaseCheckpointProposed { lease, remaining_s } => {
            format!("proposes a checkpoint of {remaining_s} s for lease {}", lease.0)
        }
        Note::LeaseProposalPostponed => "postpones a lease expiry or checkpoint".into(),
        Note::LeaseCheckpointed { lease, remaining_s: 0, .. } => format!("clears the checkpoint of lease {}", lease.0),
        Note::LeaseCheckpointed { lease, remaining_s, .. } => {
            format!("applies a checkpoint of {remaining_s} s for lease {}", lease.0)
        }
        Note::LeaseGone { lease, .. } => format!("revokes lease {}", lease.0),
        Note::Scanned { keys } => format!("scans {keys} keys"),
        Note::Deleted { keys } => format!("deletes {keys} keys"),
        Note::Compacted { revision, proposer, .. } => {
            format!("compacts at revision {revision}, as {} proposed", members.name(*proposer))
        }
        Note::MembersDiffer { revision, corrupt } => {
            format!("finds that the hashes of {} differ at revision {revision}", names(corrupt, members))
        }
        Note::StateDiffers { member } => format!("finds that the state of {} differs", members.name(*member)),
        other => terse(other),
    }
}

/// Returns the message of a panic payload, on one line.
pub fn panic(payload: &(dyn std::any::Any + Send)) -> String {
    let text = payload.downcast_ref::<&str>().map(|text| (*text).to_string());
    let text = text.or_else(|| payload.downcast_ref::<String>().cloned());
    let text = text.unwrap_or_else(|| "something that is no text".into());
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}
