//! Converts a history for other checkers (Porcupine, Elle) and for the Perfetto trace viewer. Operations that the
//! target format cannot express are omitted in a way that keeps a correct history correct.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use detcd_core::digest::Digest;
use detcd_sim::describe;
use detcd_sim::history::HistoryEvent;
use serde_json::json;

use crate::format::{ClusterEvent, Header, Line, What};
use crate::linearizability::{Fact, Operation, Step, of_history};

/// The tool for which a history is exported.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub enum Tool {
    /// Gets and puts, in the format of the key-value model in Porcupine's tests
    Porcupine,
    /// Transactions in EDN, for Elle's rw-register model
    Elle,
    /// JSON trace events, for the Perfetto trace viewer
    Perfetto,
}

/// Converts a history to the input format of `tool`, and returns the lines of the output.
pub fn export(tool: Tool, header: &Header, lines: &[Line]) -> Vec<String> {
    let operations = || of_history(header, lines, &mut Default::default());
    match tool {
        Tool::Porcupine => edn(porcupine(&operations())),
        Tool::Elle => edn(elle(&operations())),
        Tool::Perfetto => vec![json!({ "traceEvents": perfetto(lines) }).to_string()],
    }
}

/// An exported operation: for its invocation and its completion, the line index and the EDN text after `:type`.
type Exported = [(usize, String); 2];

/// Formats operations as EDN lines. Process IDs are reused when free. Operations that never returned complete last.
fn edn(operations: Vec<Exported>) -> Vec<String> {
    let ends = operations.iter().enumerate().flat_map(|(op, it)| [0, 1].map(|end| (it[end].0, end, op)));
    let (mut free, mut busy) = (BTreeSet::new(), BTreeMap::new());
    let line = |(_, end, op): (usize, usize, usize)| {
        let process = busy.remove(&op).or_else(|| free.pop_first()).unwrap_or(busy.len());
        if end == 0 {
            busy.extend([(op, process)])
        } else {
            free.extend([process])
        }
        format!("{{:process {process}, :type {}}}", operations[op][end].1)
    };
    BTreeSet::from_iter(ends).into_iter().map(line).collect()
}

/// Quotes bytes as a string without backslash escapes. Long values become a digest, because Porcupine's tests only read
/// short lines.
fn quoted(bytes: &[u8]) -> String {
    if bytes.len() > 256 {
        return format!("\"%%{}\"", Digest::of(bytes));
    }
    let letter = |byte: &u8| match byte {
        b' '..=b'~' if !b"\"\\%".contains(byte) => char::from(*byte).to_string(),
        _ => format!("%{byte:02x}"),
    };
    format!("\"{}\"", bytes.iter().map(letter).collect::<String>())
}

/// Exports gets and puts of single keys. An absent key is represented by the empty value.
fn porcupine(operations: &[Operation]) -> Vec<Exported> {
    let steps = operations.iter().flat_map(|operation| std::iter::repeat(operation).zip(&operation.steps));
    let one = |(Operation { invoked, returned, .. }, (key, step)): (&Operation, &(Bytes, Step))| {
        let (f, value, returned) = match step {
            Step::Finds(Fact::Value(value), true) => ("get", &value[..], (*returned)?),
            Step::Finds(Fact::There, false) => ("get", &[][..], (*returned)?),
            Step::Put { value, .. } => ("put", value.as_deref()?, returned.unwrap_or(usize::MAX)),
            Step::Delete => ("put", &[][..], returned.unwrap_or(usize::MAX)),
            Step::EndLease(_) if returned.is_none() => ("put", &[][..], usize::MAX),
            _ => return None,
        };
        let (what, value) = (format!(":f :{f}, :key {}, :value", quoted(key)), quoted(value));
        let asked = if f == "get" { "nil" } else { &value };
        Some([(*invoked, format!(":invoke, {what} {asked}")), (returned, format!(":ok, {what} {value}"))])
    };
    steps.filter_map(one).collect()
}

/// Exports transactions on registers, numbering the writes, since Elle supports neither deletes nor repeated values.
fn elle(operations: &[Operation]) -> Vec<Exported> {
    let (mut numbers, mut deleted) = (BTreeMap::new(), BTreeSet::new());
    for (number, (key, step)) in (1..).zip(operations.iter().flat_map(|operation| &operation.steps)) {
        match step {
            Step::Put { value: Some(value), .. } => {
                numbers.entry((key, value)).and_modify(|twice| *twice = None).or_insert(Some(number));
            }
            Step::Delete | Step::EndLease(_) => _ = deleted.insert(key),
            _ => {}
        }
    }
    let one = |Operation { invoked, returned, steps, .. }: &Operation| {
        let micro = |(key, step): &(Bytes, Step)| {
            // A value that no operation wrote becomes 0, which is the number of no write.
            let number = |value| numbers.get(&(key, value)).map_or(Some(0), |it| *it).map(|it: u64| it.to_string());
            let (f, value) = match step {
                Step::Put { value, .. } => ("w", number(value.as_ref()?)?),
                Step::Finds(Fact::Value(value), true) => ("r", returned.and(number(value))?),
                Step::Finds(Fact::There, false) if !deleted.contains(key) => ("r", returned.map(|_| "nil".into())?),
                _ => return None,
            };
            let said = |value: &str| format!("[:{f} {} {value}]", quoted(key));
            Some((said(if f == "r" { "nil" } else { &value }), said(&value)))
        };
        let (asked, resp): (Vec<_>, Vec<_>) = steps.iter().filter_map(micro).unzip();
        let line = |kind: &str, all: &[String]| format!(":{kind}, :f :txn, :value [{}]", all.join(" "));
        let end = returned.map_or((usize::MAX, line("info", &resp)), |index| (index, line("ok", &resp)));
        (!asked.is_empty()).then(|| [(*invoked, line("invoke", &asked)), end])
    };
    operations.iter().filter_map(one).collect()
}

/// Chrome's trace events: a track for each client and watcher, and one for the revision.
fn perfetto(lines: &[Line]) -> Vec<serde_json::Value> {
    let names = ["clients", "watchers", "cluster"].into_iter().zip(1..);
    let names = names.map(|(name, pid)| json!({"ph": "M", "name": "process_name", "pid": pid, "args": {"name": name}}));
    let (mut clients, mut tracks) = (BTreeMap::new(), BTreeMap::new());
    let event = |line: &Line| {
        let (ph, pid, who, name, args) = match &line.what {
            What::Died(member) => ("i", 3, 0, "died", json!({"member": format!("{member:x}")})),
            What::History(HistoryEvent::Invoke { op, client, request }) => {
                clients.insert(*op, u64::from(client.0));
                let args = json!({"op": op.0, "client": client.0, "request": describe::request(request)});
                ("B", 1, client.0.into(), request.name(), args)
            }
            What::History(HistoryEvent::Return { op, outcome }) => {
                ("E", 1, clients.remove(op)?, "", json!({"outcome": describe::outcome(outcome)}))
            }
            What::History(HistoryEvent::WatchReceive { watcher, response }) => {
                ("i", 2, watcher.0, "receive", json!({"watcher": watcher.0, "response": describe::watched(response)}))
            }
            What::History(HistoryEvent::Revision { revision, .. }) => {
                ("C", 3, 0, "store", json!({"revision": revision}))
            }
            What::Cluster(ClusterEvent::Fault { kind, is_active, member, .. }) => {
                ("i", 3, 0, kind.name(), json!({"active": is_active, "member": member.map(|id| format!("{id:x}"))}))
            }
            What::History(_) | What::Cluster(_) => return None,
        };
        // Thread IDs start at 4, so that they differ from the process IDs, and are unique across processes.
        let (next, ts) = (tracks.len() + 4, (line.at - lines[0].at) as f64 / 1_000.0);
        let mut event =
            json!({"ph": ph, "pid": pid, "tid": tracks.entry((pid, who)).or_insert(next), "ts": ts, "args": args});
        event.as_object_mut()?.extend((ph != "E").then(|| ("name".into(), name.into())));
        Some(event)
    };
    names.chain(lines.iter().filter_map(event)).collect()
}
