//! Parses requests about keys as `etcdctl` spells them. A transaction is one line:
//!
//! ```text
//! txn := "txn" ["if"] [compare {"and" compare}] ["then" ops] ["else" ops] ["end"]
//! ops := (put | get | del | txn) {"and" (put | get | del | txn)}
//! compare := target "(" key [".." end] ")" ("=" | "!=" | "<" | ">") operand
//! ```

use bytes::Bytes;
use detcd_core::KeyRange;
use detcd_core::accounts::prefix_range;
use detcd_core::api::Request;
use detcd_core::proto::etcdserverpb::compare::TargetUnion;
use detcd_core::proto::etcdserverpb::{self as pb, request_op::Request as Op};

use super::words::{Arguments, Variables, bytes, choice, number, unknown, value_size};

pub(super) const KEYWORDS: [&str; 4] = ["and", "then", "else", "end"];
const DEPTH_MAX: usize = 8;

// These are in the order of their protobuf enums.
pub(super) const ORDERS: [&str; 3] = ["none", "ascend", "descend"];
pub(super) const SORT_TARGETS: [&str; 5] = ["key", "version", "create", "modify", "value"];
pub(super) const COMPARE_TARGETS: [&str; 5] = ["version", "create", "mod", "value", "lease"];
pub(super) const OPERATORS: [&str; 4] = ["=", ">", "<", "!="];
pub(super) const FILTERS: [&str; 2] = ["--no-put", "--no-delete"];

/// Reads a key and the end of its range.
fn range(args: &mut Arguments<'_>) -> Result<(Bytes, Bytes), String> {
    let is_prefix = args.switch("--prefix");
    let is_open = args.switch("--from-key");
    let key = bytes(args.required("key")?);
    Ok(match (is_prefix, is_open) {
        (true, true) => return Err("`--prefix` and `--from-key` exclude each other".into()),
        (false, false) => (key, args.optional().map(bytes).unwrap_or_default()),
        _ if key.is_empty() => ("\0".into(), "\0".into()),
        (true, _) => prefix_range(key),
        (false, _) => (key, "\0".into()),
    })
}

pub(super) fn put(args: &mut Arguments<'_>) -> Result<pb::PutRequest, String> {
    let size = args.value("--size").map(value_size).transpose()?;
    let put = pb::PutRequest {
        lease: args.number("--lease")?,
        prev_kv: args.switch("--prev-kv"),
        ignore_value: args.switch("--ignore-value"),
        ignore_lease: args.switch("--ignore-lease"),
        key: bytes(args.required("key")?),
        value: Bytes::new(),
    };
    let word = if put.ignore_value || size.is_some() { args.optional().unwrap_or("") } else { args.required("value")? };
    let mut value = bytes(word).to_vec();
    value.resize(value.len().max(size.unwrap_or(0) as usize), b'.');
    Ok(pb::PutRequest { value: value.into(), ..put })
}

pub(super) fn get(args: &mut Arguments<'_>) -> Result<pb::RangeRequest, String> {
    let options = pb::RangeRequest {
        limit: args.number("--limit")?,
        revision: args.number("--rev")?,
        sort_order: args.choice("--order", &ORDERS)?,
        sort_target: args.choice("--sort-by", &SORT_TARGETS)?,
        serializable: args.choice("--consistency", &["l", "s"])? == 1,
        keys_only: args.switch("--keys-only"),
        count_only: args.switch("--count-only"),
        min_mod_revision: args.number("--min-mod-rev")?,
        max_mod_revision: args.number("--max-mod-rev")?,
        min_create_revision: args.number("--min-create-rev")?,
        max_create_revision: args.number("--max-create-rev")?,
        ..Default::default()
    };
    let (key, range_end) = range(args)?;
    Ok(pb::RangeRequest { key, range_end, ..options })
}

pub(super) fn delete(args: &mut Arguments<'_>) -> Result<pb::DeleteRangeRequest, String> {
    let prev_kv = args.switch("--prev-kv");
    let (key, range_end) = range(args)?;
    Ok(pb::DeleteRangeRequest { key, range_end, prev_kv })
}

pub(super) fn watch(args: &mut Arguments<'_>) -> Result<pb::WatchCreateRequest, String> {
    let options = pb::WatchCreateRequest {
        start_revision: args.number("--rev")?,
        prev_kv: args.switch("--prev-kv"),
        progress_notify: args.switch("--progress-notify"),
        fragment: args.switch("--fragment"),
        filters: (0..).zip(FILTERS).filter_map(|(filter, flag)| args.switch(flag).then_some(filter)).collect(),
        ..Default::default()
    };
    let (key, range_end) = range(args)?;
    Ok(pb::WatchCreateRequest { key, range_end, ..options })
}

/// Parses the words after `txn`.
pub(super) fn txn(words: &[&str], variables: &Variables) -> Result<pb::TxnRequest, String> {
    let mut parser = TxnParser { words, variables };
    let txn = parser.txn(1)?;
    parser.words.first().map_or(Ok(txn), |word| Err(format!("unexpected `{word}`")))
}

/// Returns the sizes of the values in both branches of a transaction.
pub(super) fn put_sizes(txn: &pb::TxnRequest) -> Vec<u64> {
    let sizes = |op: &pb::RequestOp| match &op.request {
        Some(Op::RequestPut(put)) => vec![put.value.len() as u64],
        Some(Op::RequestTxn(txn)) => put_sizes(txn),
        _ => Vec::new(),
    };
    txn.success.iter().chain(&txn.failure).flat_map(sizes).collect()
}

/// Returns whether a request may delete a key that begins with `prefix`.
pub(super) fn deletes_under(request: &Request, prefix: &str) -> bool {
    let overlaps = |delete: &pb::DeleteRangeRequest| {
        delete.key.starts_with(prefix.as_bytes())
            || KeyRange::new(&delete.key, &delete.range_end).contains(format!("{prefix}0").as_bytes())
    };
    let mut ops = match request {
        Request::DeleteRange(delete) => return overlaps(delete),
        Request::Txn(txn) => Vec::from_iter(txn.success.iter().chain(&txn.failure)),
        _ => return false,
    };
    while let Some(op) = ops.pop() {
        match &op.request {
            Some(Op::RequestDeleteRange(delete)) if overlaps(delete) => return true,
            Some(Op::RequestTxn(txn)) => ops.extend(txn.success.iter().chain(&txn.failure)),
            _ => {}
        }
    }
    false
}

struct TxnParser<'a> {
    words: &'a [&'a str],
    variables: &'a Variables,
}

impl<'a> TxnParser<'a> {
    fn accept(&mut self, keyword: &str) -> bool {
        self.words.first() == Some(&keyword) && self.words.split_off_first().is_some()
    }

    /// Takes the words up to the next keyword.
    fn clause(&mut self) -> &'a [&'a str] {
        let length = self.words.iter().take_while(|word| !KEYWORDS.contains(word)).count();
        self.words.split_off(..length).unwrap_or_default()
    }

    fn txn(&mut self, depth: usize) -> Result<pb::TxnRequest, String> {
        if depth > DEPTH_MAX {
            return Err(format!("transactions nest at most {DEPTH_MAX} deep"));
        }
        let mut txn = pb::TxnRequest::default();
        self.accept("if");
        let mut has_more = self.words.first().is_some_and(|word| !KEYWORDS.contains(word));
        while has_more {
            txn.compare.push(self.compare()?);
            has_more = self.accept("and");
        }
        for (keyword, ops) in [("then", &mut txn.success), ("else", &mut txn.failure)] {
            while self.accept(if ops.is_empty() { keyword } else { "and" }) {
                ops.push(pb::RequestOp { request: Some(self.op(depth)?) });
            }
        }
        self.accept("end");
        Ok(txn)
    }

    fn op(&mut self, depth: usize) -> Result<Op, String> {
        if self.accept("txn") {
            return self.txn(depth + 1).map(Op::RequestTxn);
        }
        Arguments::read(self.clause(), self.variables, |args| match args.required("operation")? {
            "put" => put(args).map(Op::RequestPut),
            "get" => get(args).map(Op::RequestRange),
            "del" => delete(args).map(Op::RequestDeleteRange),
            other => Err(unknown("operation", other, ["put", "get", "del", "txn"])),
        })
    }

    fn compare(&mut self) -> Result<pb::Compare, String> {
        const FORM: &str = "expected a transaction such as `txn if mod(a) = 0 then put a 1 and del b else get a`";
        let [subject, operator, operand] = self.clause() else { return Err(FORM.into()) };
        let (target, keys) = subject.strip_suffix(')').and_then(|it| it.split_once('(')).ok_or(FORM)?;
        let (key, end) = keys.split_once("..").unwrap_or((keys, ""));
        let target = choice("comparison", target, &COMPARE_TARGETS)?;
        let number = || number(operand, self.variables);
        let operand = match COMPARE_TARGETS[target as usize] {
            "version" => TargetUnion::Version(number()?),
            "create" => TargetUnion::CreateRevision(number()?),
            "mod" => TargetUnion::ModRevision(number()?),
            "lease" => TargetUnion::Lease(number()?),
            _ => TargetUnion::Value(bytes(operand)),
        };
        let result = choice("operator", operator, &OPERATORS)?;
        Ok(pb::Compare { result, target, key: bytes(key), range_end: bytes(end), target_union: Some(operand) })
    }
}
