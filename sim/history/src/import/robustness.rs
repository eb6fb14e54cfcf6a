//! Parses the reports of etcd's robustness tests. A report has a directory `client-N` for each client, with the files
//! `operations.json` and `watch.json`; each is a sequence of JSON objects. Reports replace long values with hashes, and
//! contain no lease TTLs.

use std::fs::{self, File};
use std::io::Read;
use std::path::Path;

use bytes::Bytes;
use detcd_core::api::{Request, Response, Status};
use detcd_core::proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use detcd_core::proto::etcdserverpb::{self as pb, request_op::Request as Op, response_op::Response as Answer};
use detcd_core::proto::mvccpb::{Event, KeyValue};
use detcd_sim::history::{ClientId, HistoryEvent, OpId, Outcome, WatcherId};
use serde_json::Value;

use crate::format::{Line, What};
use crate::input;

/// Reads all files of a report, and returns their events unsorted.
pub(crate) fn read_directory(directory: &Path) -> Result<Vec<Line>, String> {
    let entries = fs::read_dir(directory).map_err(|error| error.to_string())?.flatten().map(|entry| entry.file_name());
    let mut clients: Vec<_> = entries.filter(|name| name.to_string_lossy().starts_with("client-")).collect();
    clients.sort();
    let mut lines = Vec::new();
    for name in clients.iter().flat_map(|it| ["operations.json", "watch.json"].map(|file| Path::new(it).join(file))) {
        match File::open(directory.join(&name)).and_then(input::decoded) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
            file => file.map_err(|error| error.to_string()).and_then(|file| read(file, &mut lines)),
        }
        .map_err(|why| format!("{}: {why}", name.display()))?;
    }
    if clients.is_empty() { Err("not a report: no client-N directories found".into()) } else { Ok(lines) }
}

/// Reads one file of a report, and appends its events to `lines`.
pub(crate) fn read(from: impl Read, lines: &mut Vec<Line>) -> Result<(), String> {
    for (count, object) in (1..).zip(serde_json::Deserializer::from_reader(from).into_iter::<Value>()) {
        let (object, number) = (object.map_err(|error| error.to_string())?, lines.len() as u64);
        let resp = if object["Request"].is_object() { watch(&object, number) } else { operation(&object, number) };
        let resp = resp.filter(|resp| resp.is_sorted_by_key(|(at, _)| *at));
        let resp = resp.ok_or(format!("object {count} is not a valid operation or watch with ordered timestamps"))?;
        lines.extend(resp.into_iter().map(|(at, event)| Line { at, what: What::History(event) }));
    }
    Ok(())
}

fn number(value: &Value) -> i64 {
    value.as_i64().unwrap_or(0)
}

fn text(value: &Value) -> Bytes {
    value.as_str().unwrap_or_default().to_string().into()
}

fn all(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

fn header(resp: &Value) -> Option<pb::ResponseHeader> {
    Some(pb::ResponseHeader { revision: number(&resp["Revision"]).max(0), ..Default::default() })
}

fn kv(it: &Value) -> KeyValue {
    // A report replaces long values by their FNV-1a hash, except in a transaction's puts. Hash those here.
    let fnv = |hash: u32, byte: &u8| (hash ^ u32::from(*byte)).wrapping_mul(16_777_619);
    let value = match (number(&it["Value"]["Hash"]), text(&it["Value"]["Value"])) {
        (0, value) if value.len() < 20 => value,
        (0, value) => format!("the value with hash {}", value.iter().fold(2_166_136_261, fnv)).into(),
        (hash, _) => format!("the value with hash {hash}").into(),
    };
    let mod_revision = number(&it["ModRevision"]).max(number(&it["Revision"]));
    KeyValue { key: text(&it["Key"]), value, mod_revision, ..Default::default() }
}

fn range(it: &Value, resp: &Value) -> (pb::RangeRequest, pb::RangeResponse) {
    let (key, range_end, limit) = (text(&it["Start"]), text(&it["End"]), number(&it["Limit"]));
    let (revision, keys_only) = (number(&it["Revision"]), it["KeysOnly"] == true);
    let resp = pb::RangeResponse { kvs: all(&resp["KVs"]).map(kv).collect(), ..Default::default() };
    (pb::RangeRequest { key, range_end, limit, revision, keys_only, ..Default::default() }, resp)
}

fn part(it: &Value, resp: &Value) -> Option<(pb::RequestOp, pb::ResponseOp)> {
    let (request, response) = match it["Type"].as_str()? {
        "range-operation" => {
            let (asked, resp) = range(&it["Range"], resp);
            (Op::RequestRange(asked), Answer::ResponseRange(resp))
        }
        "put-operation" => {
            let (KeyValue { key, value, .. }, lease) = (kv(&it["Put"]), number(&it["Put"]["LeaseID"]));
            let put = pb::PutRequest { key, value, lease, ..Default::default() };
            (Op::RequestPut(put), Answer::ResponsePut(Default::default()))
        }
        "delete-operation" => {
            let delete = pb::DeleteRangeRequest { key: text(&it["Delete"]["Key"]), ..Default::default() };
            let resp = pb::DeleteRangeResponse { deleted: number(&resp["Deleted"]), ..Default::default() };
            (Op::RequestDeleteRange(delete), Answer::ResponseDeleteRange(resp))
        }
        _ => return None,
    };
    Some((pb::RequestOp { request: Some(request) }, pb::ResponseOp { response: Some(response) }))
}

fn txn(it: &Value, resp: &Value) -> Option<(Request, Response)> {
    let condition = |it: &Value| {
        let (target, with) = match number(&it["ExpectedVersion"]) {
            0 => (CompareTarget::Mod, TargetUnion::ModRevision(number(&it["ExpectedRevision"]))),
            version => (CompareTarget::Version, TargetUnion::Version(version)),
        };
        pb::Compare { key: text(&it["Key"]), target: target.into(), target_union: Some(with), ..Default::default() }
    };
    let branch = |name: &str| -> Option<(Vec<_>, Vec<_>)> {
        all(&it[name]).enumerate().map(|(index, it)| part(it, &resp["Results"][index])).collect()
    };
    let ((success, if_so), (failure, if_not)) = (branch("OperationsOnSuccess")?, branch("OperationsOnFailure")?);
    let (compare, succeeded) = (all(&it["Conditions"]).map(condition).collect(), resp["Failure"] != true);
    let resp = pb::TxnResponse { header: None, succeeded, responses: if succeeded { if_so } else { if_not } };
    Some((Request::Txn(pb::TxnRequest { compare, success, failure }), Response::Txn(resp)))
}

fn operation(it: &Value, op: u64) -> Option<Vec<(u64, HistoryEvent)>> {
    let (asked, resp, op) = (&it["Input"], &it["Output"], OpId(op));
    let (request, mut response) = match asked["Type"].as_str()? {
        "range" => {
            let (asked, resp) = range(&asked["Range"], &resp["Range"]);
            (Request::Range(asked), Response::Range(resp))
        }
        "txn" => txn(&asked["Txn"], &resp["Txn"])?,
        "leaseRevoke" => {
            let revoke = pb::LeaseRevokeRequest { id: number(&asked["LeaseRevoke"]["LeaseID"]) };
            (Request::LeaseRevoke(revoke), Response::LeaseRevoke(Default::default()))
        }
        "leaseGrant" | "defragment" | "compact" => return Some(Vec::new()),
        _ => return None,
    };
    *response.header_mut() = header(resp);
    let (call, back) = (it["Call"].as_u64()?, it["Return"].as_u64().unwrap_or(0));
    let (back, outcome) = match [&resp["Error"], &resp["ClientError"]].map(|error| text(error).is_empty()) {
        [true, true] if resp.is_object() && resp["Persisted"] != true => (back, Outcome::Ok(response)),
        [true, false] => (back, Outcome::Failed(Status::NoLeader)),
        _ => (back.max(call), Outcome::Unknown),
    };
    let client = ClientId(number(&it["ClientId"]) as u32);
    Some(vec![(call, HistoryEvent::Invoke { op, client, request }), (back, HistoryEvent::Return { op, outcome })])
}

fn watch(it: &Value, watcher: u64) -> Option<Vec<(u64, HistoryEvent)>> {
    let (asked, watcher) = (&it["Request"], WatcherId(watcher));
    let (key, start_revision) = (text(&asked["Key"]), number(&asked["Revision"]));
    // Keys are UTF-8, which has no byte 0xff, so the increment cannot overflow.
    let behind = key.split_last().map_or(vec![0], |(last, first)| [first, &[last + 1]].concat());
    let range_end = if asked["WithPrefix"] == true { behind.into() } else { Bytes::new() };
    let request = pb::WatchCreateRequest { key, range_end, start_revision, ..Default::default() };
    let mut resp = vec![(0, HistoryEvent::WatchOpen { watcher, client: ClientId(0), request })];
    for it in all(&it["Responses"]).filter(|it| it["IsProgressNotify"] == true || it["Events"][0].is_object()) {
        let event = |it: &Value| {
            let prev_kv = Some(KeyValue { key: text(&it["Key"]), ..kv(&it["PrevValue"]) });
            Event { r#type: (it["Type"] == "delete-operation").into(), kv: Some(kv(it)), prev_kv }
        };
        let events = all(&it["Events"]).map(event).collect();
        let response = pb::WatchResponse { header: header(it), events, ..Default::default() };
        resp.push((it["Time"].as_u64()?, HistoryEvent::WatchReceive { watcher, response }));
    }
    Some(resp)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    #[test]
    fn a_long_value_is_the_same_as_its_hash() {
        let whole = super::kv(&json!({"Value": {"Value": "twenty letters, just"}}));
        assert_eq!(whole, super::kv(&json!({"Value": {"Hash": 1_887_560_367_u32}})));
    }
}
