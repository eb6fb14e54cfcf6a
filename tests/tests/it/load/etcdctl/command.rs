//! Translates requests to etcdctl command lines.

use detcd_core::api::Request;
use detcd_core::proto::etcdserverpb::compare::{CompareResult, TargetUnion};
use detcd_core::proto::etcdserverpb::{self as pb, request_op::Request as Op};

/// Returns the arguments and the stdin that make etcdctl send `request`, or `None` if it has an option that is not
/// translated.
///
/// Lease requests and compactions are left out, because etcdctl's client library retries them. Their last error says
/// nothing about the earlier attempts.
pub fn of(request: &Request) -> Option<(Vec<String>, String)> {
    let arguments = match request {
        Request::Put(it) => put(it),
        Request::Range(it) => get(it),
        Request::DeleteRange(it) => del(it),
        Request::Txn(it) => return Some((vec!["txn".into()], txn(it)?)),
        _ => None,
    };
    Some((arguments?, String::new()))
}

/// Returns a key or value as one word, if it needs no quoting.
pub fn word(bytes: &[u8]) -> Option<String> {
    let is_plain = !bytes.is_empty() && bytes.iter().all(u8::is_ascii_graphic);
    is_plain.then(|| String::from_utf8_lossy(bytes).into_owned())
}

/// Returns the subcommand, its one or two operands, and the flags that are set.
fn line(name: &str, key: &[u8], second: &[u8], flags: &[(bool, &str)]) -> Option<Vec<String>> {
    let operands = [key].into_iter().chain((!second.is_empty()).then_some(second)).map(word);
    let flags = flags.iter().filter(|(is_set, _)| *is_set).map(|(_, flag)| Some(flag.to_string()));
    [Some(name.into())].into_iter().chain(operands).chain(flags).collect()
}

fn put(it: &pb::PutRequest) -> Option<Vec<String>> {
    let is_plain = it.lease == 0 && !it.ignore_value && !it.ignore_lease;
    line("put", &it.key, &it.value, &[(it.prev_kv, "--prev-kv")]).filter(|_| is_plain)
}

fn get(it: &pb::RangeRequest) -> Option<Vec<String>> {
    let pb::RangeRequest { key, range_end, limit, serializable, .. } = it.clone();
    let is_plain = *it == pb::RangeRequest { key, range_end, limit, serializable, ..Default::default() };
    let limit_flag = format!("--limit={limit}");
    line("get", &it.key, &it.range_end, &[(serializable, "--consistency=s"), (limit != 0, &limit_flag)])
        .filter(|_| is_plain)
}

fn del(it: &pb::DeleteRangeRequest) -> Option<Vec<String>> {
    line("del", &it.key, &it.range_end, &[(it.prev_kv, "--prev-kv")])
}

/// Returns the compares, the success branch and the failure branch, each followed by an empty line.
fn txn(it: &pb::TxnRequest) -> Option<String> {
    let compare = |it: &pb::Compare| match it.target_union {
        Some(TargetUnion::ModRevision(revision)) if it.result() == CompareResult::Equal && it.range_end.is_empty() => {
            Some(format!("mod(\"{}\") = \"{revision}\"\n", word(&it.key)?))
        }
        _ => None,
    };
    let op = |op: &pb::RequestOp| {
        let words = match op.request.as_ref()? {
            Op::RequestPut(it) => put(it),
            Op::RequestRange(it) => get(it),
            Op::RequestDeleteRange(it) => del(it),
            Op::RequestTxn(_) => None,
        };
        Some(words?.join(" ") + "\n")
    };
    let branch = |ops: &[pb::RequestOp]| ops.iter().map(op).collect::<Option<String>>();
    let compares = it.compare.iter().map(compare).collect::<Option<String>>()?;
    Some(format!("{compares}\n{}\n{}\n", branch(&it.success)?, branch(&it.failure)?))
}
