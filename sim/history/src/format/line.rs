//! Converts the header and the event lines of a history file to and from JSON.

use detcd_core::api::{Code, Status};
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::proto::mvccpb;
use detcd_sim::check::Witness;
use detcd_sim::history::{ClientId, HistoryEvent, OpId, Outcome, WatcherId, says_nothing_was_done};
use detcd_sim::scenario::FaultKind;
use serde_json::{Map, Value, json};

use super::json::{Json, JsonError, fields, unknown_field};
use super::messages::{request_from_json, request_to_json, response_from_json, response_to_json};
use super::{ClusterEvent, FORMAT, Header, Line, VERSION, What};

pub(super) fn header_to_json(header: &Header) -> Value {
    let Header { members, witness, txn_ops_max, clock_skew_ppm_max, clock_steps, has_users, has_faults, .. } = header;
    let witness = match witness {
        Witness::Live => "live",
        Witness::Recorded => "recorded",
    };
    let mut json = json!({
        "format": FORMAT, "version": 1, "members": members, "witness": witness,
        "max_txn_ops": txn_ops_max, "clock_skew_ppm": clock_skew_ppm_max, "clock_steps_ns": clock_steps,
    });
    // Omitted if false, so that builds that do not know this field can read such histories.
    if *has_users {
        json["users"] = Value::from(true);
    }
    if *has_faults {
        (json["version"], json["faults"]) = (VERSION.into(), true.into());
    }
    if let Some(version) = &header.server_version {
        json["server_version"] = version.as_str().into();
    }
    if header.warmup > 0 {
        json["warmup_ns"] = header.warmup.into();
    }
    json
}

pub(super) fn header_from_json(value: &Value) -> Result<Header, JsonError> {
    let begin = || format!("expected a history header: {{\"format\": \"{FORMAT}\", \"version\": 1, ...}}");
    if value.get("format").and_then(Value::as_str) != Some(FORMAT) {
        return Err(JsonError::new(begin()));
    }
    let version = value.get("version").unwrap_or(&Value::Null);
    if !(1..=VERSION).any(|known| *version == known) {
        let what = format!("unsupported history format version {version}; this build reads version 1 to {VERSION}");
        return Err(JsonError::new(what));
    }
    let mut taken = Fields::of(value)?;
    taken.skip("format");
    taken.skip("version");
    let members: Vec<u64> = taken.need("members")?;
    if members.is_empty() {
        return Err(JsonError::new("expected at least one member ID").inside("members"));
    }
    let witness = match taken.optional::<String>("witness")?.as_deref() {
        None | Some("recorded") => Witness::Recorded,
        Some("live") => Witness::Live,
        Some(_) => return Err(JsonError::new("expected \"recorded\" or \"live\"").inside("witness")),
    };
    let txn_ops_max = taken.optional::<u64>("max_txn_ops")?.unwrap_or(128);
    let clock_skew_ppm_max = taken.optional::<u64>("clock_skew_ppm")?.unwrap_or(1_000);
    if clock_skew_ppm_max >= 1_000_000 {
        return Err(JsonError::new("must be less than 1000000").inside("clock_skew_ppm"));
    }
    let clock_steps = taken.optional("clock_steps_ns")?.unwrap_or(0);
    let has_users = taken.optional("users")?.unwrap_or(false);
    let has_faults = taken.optional("faults")?.unwrap_or(false);
    let server_version = taken.optional("server_version")?;
    let warmup = taken.optional("warmup_ns")?.unwrap_or(0);
    taken.end()?;
    let txn_ops_max =
        usize::try_from(txn_ops_max).map_err(|_| JsonError::new("the value is too large").inside("max_txn_ops"))?;
    Ok(Header {
        members,
        witness,
        txn_ops_max,
        clock_skew_ppm_max,
        clock_steps,
        has_users,
        has_faults,
        server_version,
        warmup,
    })
}

/// Converts a line to JSON. Returns `None` if the format does not support its RPC.
pub(super) fn to_json(line: &Line) -> Option<Value> {
    let mut value = match &line.what {
        What::Died(member) => json!({ "event": "died", "member": member }),
        What::History(event) => event_to_json(event)?,
        What::Cluster(ClusterEvent::Started(member)) => json!({ "event": "started", "member": member }),
        What::Cluster(ClusterEvent::Status { member, term, leader }) => {
            json!({ "event": "status", "member": member, "term": term, "leader": leader })
        }
        What::Cluster(ClusterEvent::Fault { number, kind, is_active, member, cut }) => json!({
            "event": if *is_active { "fault" } else { "fault-end" },
            "fault": number, "kind": kind, "member": member.unwrap_or(0), "cut": cut,
        }),
    };
    value["at_ns"] = Value::from(line.at);
    Some(value)
}

/// Converts an event to the JSON of a history line, without the timestamp. Returns `None` if the format does not
/// support the event's RPC.
pub fn event_to_json(event: &HistoryEvent) -> Option<Value> {
    let value = match event {
        HistoryEvent::Invoke { op, client, request } => {
            json!({ "event": "invoke", "op": op.0, "client": client.0, "request": request_to_json(request)? })
        }
        HistoryEvent::Return { op, outcome } => {
            let (how, what) = match outcome {
                Outcome::Ok(response) => ("response", response_to_json(response)?),
                Outcome::Failed(status) => ("refused", Value::from(status.message())),
                Outcome::Unknown => ("unknown", Value::from(true)),
            };
            json!({ "event": "return", "op": op.0, how: what })
        }
        HistoryEvent::WatchOpen { watcher, client, request } => {
            json!({ "event": "watch", "watcher": watcher.0, "client": client.0, "request": request.to_json() })
        }
        HistoryEvent::WatchReceive { watcher, response } => {
            json!({ "event": "receive", "watcher": watcher.0, "response": response.to_json() })
        }
        HistoryEvent::WatchEnd { watcher } => json!({ "event": "watch-end", "watcher": watcher.0 }),
        HistoryEvent::Revision { revision, events } => {
            let events: Vec<Value> = events.iter().map(Json::to_json).collect();
            json!({ "event": "revision", "revision": revision, "events": events })
        }
        HistoryEvent::Compaction { revision } => json!({ "event": "compaction", "revision": revision }),
    };
    Some(value)
}

/// The kinds of lines, as the field `event` names them.
const EVENTS: &str =
    "invoke, return, watch, receive, watch-end, revision, compaction, died, started, status, fault, fault-end";

pub(super) fn from_json(value: &Value) -> Result<Line, JsonError> {
    let mut taken = Fields::of(value)?;
    let at = taken.need("at_ns")?;
    let event: String = taken.need("event")?;
    let what = match event.as_str() {
        "died" => What::Died(taken.need("member")?),
        "started" => What::Cluster(ClusterEvent::Started(taken.need("member")?)),
        "status" => What::Cluster(ClusterEvent::Status {
            member: taken.need("member")?,
            term: taken.need("term")?,
            leader: taken.optional("leader")?.unwrap_or(0),
        }),
        "fault" | "fault-end" => What::Cluster(taken.fault(event == "fault")?),
        "invoke" => What::History(HistoryEvent::Invoke {
            op: OpId(taken.need("op")?),
            client: taken.client()?,
            request: taken.with("request", request_from_json)?,
        }),
        "return" => What::History(HistoryEvent::Return { op: OpId(taken.need("op")?), outcome: taken.outcome()? }),
        "watch" => What::History(HistoryEvent::WatchOpen {
            watcher: WatcherId(taken.need("watcher")?),
            client: taken.client()?,
            request: taken.need::<pb::WatchCreateRequest>("request")?,
        }),
        "receive" => What::History(HistoryEvent::WatchReceive {
            watcher: WatcherId(taken.need("watcher")?),
            response: taken.need::<pb::WatchResponse>("response")?,
        }),
        "watch-end" => What::History(HistoryEvent::WatchEnd { watcher: WatcherId(taken.need("watcher")?) }),
        "compaction" => What::History(HistoryEvent::Compaction { revision: taken.need("revision")? }),
        "revision" => What::History(HistoryEvent::Revision {
            revision: taken.need("revision")?,
            events: taken.need::<Vec<mvccpb::Event>>("events")?.into(),
        }),
        _ => return Err(JsonError::new(format!("unknown kind '{event}'; expected one of: {EVENTS}")).inside("event")),
    };
    taken.end()?;
    Ok(Line { at, what })
}

/// The fields of a line that have not been parsed yet. Any that are left at the end are unknown, and an error.
struct Fields<'a> {
    fields: &'a Map<String, Value>,
    taken: Vec<&'static str>,
}

impl<'a> Fields<'a> {
    fn of(value: &'a Value) -> Result<Fields<'a>, JsonError> {
        Ok(Fields { fields: fields(value)?, taken: Vec::new() })
    }

    fn skip(&mut self, name: &'static str) -> Option<&'a Value> {
        self.taken.push(name);
        self.fields.get(name)
    }

    fn optional<T: Json>(&mut self, name: &'static str) -> Result<Option<T>, JsonError> {
        self.skip(name).map(|value| T::from_json(value).map_err(|wrong| wrong.inside(name))).transpose()
    }

    fn need<T: Json>(&mut self, name: &'static str) -> Result<T, JsonError> {
        self.with(name, T::from_json)
    }

    fn with<T>(&mut self, name: &'static str, take: impl Fn(&Value) -> Result<T, JsonError>) -> Result<T, JsonError> {
        let value = self.skip(name).ok_or_else(|| JsonError::new(format!("the field '{name}' is missing")))?;
        take(value).map_err(|wrong| wrong.inside(name))
    }

    fn client(&mut self) -> Result<ClientId, JsonError> {
        let number: u64 = self.need("client")?;
        let number = u32::try_from(number)
            .map_err(|_| JsonError::new("expected an unsigned 32-bit integer").inside("client"))?;
        Ok(ClientId(number))
    }

    fn fault(&mut self, is_active: bool) -> Result<ClusterEvent, JsonError> {
        let name: String = self.need("kind")?;
        let unknown = || JsonError::new(format!("'{name}' is not a kind of fault in scenarios")).inside("kind");
        let link = |ends: Vec<u64>| match ends[..] {
            [from, to] => Ok((from, to)),
            _ => Err(JsonError::new("expected pairs of member IDs").inside("cut")),
        };
        let cut: Vec<Vec<u64>> = self.optional("cut")?.unwrap_or_default();
        Ok(ClusterEvent::Fault {
            number: self.need("fault")?,
            kind: *FaultKind::ALL.iter().find(|kind| kind.name() == name).ok_or_else(unknown)?,
            is_active,
            member: self.optional::<u64>("member")?.filter(|member| *member != 0),
            cut: cut.into_iter().map(link).collect::<Result<_, _>>()?,
        })
    }

    fn outcome(&mut self) -> Result<Outcome, JsonError> {
        let response = self.skip("response");
        let refused = self.optional::<String>("refused")?;
        let error = self.optional::<String>("error")?;
        let unknown = self.optional::<bool>("unknown")?;
        match (response, refused, error, unknown) {
            (Some(response), None, None, None) => {
                response_from_json(response).map(Outcome::Ok).map_err(|wrong| wrong.inside("response"))
            }
            // An unrecognized message becomes `NoLeader`, from which checkers infer only that nothing was applied.
            (None, Some(text), None, None) => {
                Ok(Outcome::Failed(Status::of_message(&text).unwrap_or(Status::NoLeader)))
            }
            (None, None, Some(text), None) => Ok(outcome_of_error(&text)),
            (None, None, None, Some(true)) => Ok(Outcome::Unknown),
            _ => Err(JsonError::new(
                "a return event needs exactly one of \"response\", \"refused\", \"error\" and \"unknown\": true",
            )),
        }
    }

    fn end(self) -> Result<(), JsonError> {
        let more = self.fields.keys().find(|name| !self.taken.contains(&name.as_str()));
        more.map_or(Ok(()), |name| Err(unknown_field(name, &self.taken)))
    }
}

/// Classifies an error message that a client received: the operation either definitely failed or has an unknown
/// outcome.
///
/// The result is `Failed` only for a known etcd error whose code guarantees that nothing was applied. After an
/// availability error, such as a timeout, the write may still be applied. `NoSpace` is unknown too: an etcd member that
/// exceeds its quota while applying a write applies it and still returns that error (`quotaApplierV3` in etcd). detcd
/// rejects such writes beforehand, but a history may come from either server.
pub fn outcome_of_error(text: &str) -> Outcome {
    match Status::of_message(text) {
        Some(Status::NoSpace) => Outcome::Unknown,
        Some(status) if says_nothing_was_done(status) && status.code() != Code::Unknown => Outcome::Failed(status),
        _ => Outcome::Unknown,
    }
}
