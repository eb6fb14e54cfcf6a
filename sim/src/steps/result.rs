//! Words the result of a step the same way at all levels, and matches it against `expect`.

use detcd_core::api::{Response, Status};
use detcd_core::proto::etcdserverpb::{self as pb, response_op::Response as OpResponse};
use detcd_core::proto::mvccpb::{self, event::EventType};

use super::{Reply, TIMEOUT, UNREACHABLE, no_leader};
use crate::scenario::parse_bytes;
use crate::scenario::steps::Variables;

/// The result of a step: its text, and whether it has succeeded. Members whose results differ have a line each.
pub(super) type Outcome = Result<String, String>;

/// How much of a value a result has.
const VALUE_BYTES_MAX: usize = 256;
/// How much of a result is reported.
const REPORTED_BYTES_MAX: usize = 200;

fn pair(kv: &mvccpb::KeyValue) -> String {
    let value = String::from_utf8_lossy(&kv.value[..kv.value.len().min(VALUE_BYTES_MAX)]);
    // `--size` pads with dots.
    let value = if value.ends_with("..") { value.trim_end_matches('.') } else { &value };
    format!("{}={value}", String::from_utf8_lossy(&kv.key)).replace('\n', " ")
}

fn list(first: String, rest: impl IntoIterator<Item = String>) -> String {
    Vec::from_iter([first].into_iter().chain(rest)).join(", ")
}

fn range(found: &pb::RangeResponse) -> String {
    list(format!("count {}", found.count), found.kvs.iter().map(pair))
}

fn deleted(done: &pb::DeleteRangeResponse) -> String {
    list(format!("deleted {}", done.deleted), done.prev_kvs.iter().map(pair))
}

fn txn(done: &pb::TxnResponse) -> String {
    let results = done.responses.iter().flat_map(|op| &op.response).filter_map(|op| match op {
        OpResponse::ResponseRange(it) => Some(range(it)),
        OpResponse::ResponsePut(it) => it.prev_kv.as_ref().map(pair),
        OpResponse::ResponseDeleteRange(it) => Some(deleted(it)),
        OpResponse::ResponseTxn(it) => Some(txn(it)),
    });
    list(if done.succeeded { "SUCCESS" } else { "FAILURE" }.into(), results)
}

/// Words a reply. `name` names the member with an ID.
pub(super) fn of_reply(reply: &Reply, name: impl Fn(u64) -> String) -> Outcome {
    let response = reply.as_ref().map_err(|error| {
        let is_timeout = error.contains("timed out") || error.contains(Status::DeadlineExceeded.message());
        if is_timeout { format!("{TIMEOUT}: {error}") } else { error.clone() }
    })?;
    let revision = response.header().map_or(0, |header| header.revision);
    Ok(match response {
        Response::Range(it) => range(it),
        Response::Put(it) => list(format!("revision {revision}"), it.prev_kv.as_ref().map(pair)),
        Response::DeleteRange(it) => deleted(it),
        Response::Txn(it) => txn(it),
        Response::LeaseGrant(it) => format!("TTL {}", it.ttl),
        Response::LeaseKeepAlive(it) if it.ttl <= 0 => return Err(Status::LeaseNotFound.message().into()),
        Response::LeaseKeepAlive(it) => format!("TTL {}", it.ttl),
        Response::LeaseTimeToLive(it) if it.granted_ttl == 0 => "expired".into(),
        Response::LeaseTimeToLive(it) => {
            list(format!("TTL {}", it.ttl), it.keys.iter().map(|key| String::from_utf8_lossy(key).into()))
        }
        Response::LeaseLeases(it) => format!("count {}", it.leases.len()),
        Response::Alarm(it) => {
            let alarm = |it: &pb::AlarmMember| format!("{} {}", it.alarm().as_str_name(), name(it.member_id));
            list(format!("count {}", it.alarms.len()), it.alarms.iter().map(alarm))
        }
        Response::MemberList(it) => {
            let member = |it: &pb::Member| {
                let role = if it.is_learner { "learner" } else { "voter" };
                format!("{} {role}{}", name(it.id), if it.name.is_empty() { " unstarted" } else { "" })
            };
            let members = std::collections::BTreeSet::from_iter(it.members.iter().map(member));
            list(format!("count {}", it.members.len()), members)
        }
        Response::Status(it) => {
            let pb::StatusResponse { raft_term, db_size, db_size_in_use, .. } = it;
            format!(
                "leader {}, term {raft_term}, revision {revision}, size {db_size}, used {db_size_in_use}",
                name(it.leader)
            )
        }
        Response::HashKv(it) => format!("hash {}", it.hash),
        _ => "ok".into(),
    })
}

/// Adds a response to what a watch has received.
pub(super) fn add_watched(outcome: &mut Option<Outcome>, response: &pb::WatchResponse) {
    if outcome.is_none() && *response == no_leader() {
        *outcome = Some(Err(format!("canceled: {}", response.cancel_reason)));
    }
    let Ok(text) = outcome.get_or_insert(Ok("created".into())) else { return };
    for (event, kv) in response.events.iter().filter_map(|event| Some((event, event.kv.as_ref()?))) {
        *text += &match event.r#type() {
            EventType::Put => format!(", PUT {}", pair(kv)),
            EventType::Delete => format!(", DELETE {}", String::from_utf8_lossy(&kv.key)),
        };
    }
    if response.canceled {
        let reason = if response.compact_revision > 0 { Status::Compacted.message() } else { &response.cancel_reason };
        *outcome = Some(Err(format!("{text}, canceled: {reason}")));
    }
}

/// Returns the start of a result as one line.
pub(super) fn reported(outcome: &Outcome) -> String {
    let (Ok(text) | Err(text)) = outcome;
    let start = text[..text.floor_char_boundary(REPORTED_BYTES_MAX)].replace(char::is_control, " ");
    if text.len() > REPORTED_BYTES_MAX { start + "…" } else { start }
}

/// Replaces each word of `expected` that is a variable.
pub(super) fn substitute(expected: &str, variables: &Variables) -> String {
    let value = |word: &str| Some(variables.get(word.strip_prefix('$')?)?.to_string());
    Vec::from_iter(expected.split(' ').map(|word| value(word).unwrap_or(word.into()))).join(" ")
}

fn words(text: &str) -> Vec<&str> {
    text.split([' ', ',', ';']).map(|word| word.trim_end_matches(':')).filter(|word| !word.is_empty()).collect()
}

/// Returns whether the result of each member is one of the alternatives in `expected`.
pub(super) fn matches(expected: &str, outcome: &Outcome) -> bool {
    let (Ok(text) | Err(text)) = outcome;
    let expected = expected.to_ascii_lowercase().replace(" = ", "=");
    let is_expected = |line: &str| expected.split('|').any(|one| holds(&words(one), &words(line), outcome.is_ok()));
    let text = text.to_ascii_lowercase();
    text.split('\n').all(is_expected)
}

fn holds(expected: &[&str], actual: &[&str], is_ok: bool) -> bool {
    let compare = |name: &str, bound: &str| {
        let found = actual.windows(2).find(|pair| pair[0] == name)?;
        Some(found[1].parse::<u64>().ok()?.cmp(&parse_bytes(bound)?))
    };
    // A key or a value matches its pair.
    let is_same = |(found, word): (&&str, &&str)| found == word || found.splitn(2, '=').any(|part| part == *word);
    match *expected {
        [] => false,
        ["any"] => true,
        ["ok"] => is_ok,
        ["error"] => !is_ok,
        [TIMEOUT | UNREACHABLE] if is_ok => false,
        ["without", ref rest @ ..] => is_ok && !holds(rest, actual, is_ok),
        [name, "<", bound] => compare(name, bound).is_some_and(|it| it.is_lt()),
        [name, "<=", bound] => compare(name, bound).is_some_and(|it| it.is_le()),
        [name, ">", bound] => compare(name, bound).is_some_and(|it| it.is_gt()),
        [name, ">=", bound] => compare(name, bound).is_some_and(|it| it.is_ge()),
        // `1` is a value, and does not match `count 1`.
        _ => actual
            .windows(expected.len())
            .any(|found| found[0].parse::<i64>().is_err() && found.iter().zip(expected).all(is_same)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_expectation_matches_whole_words_and_compares_figures() {
        let found = Ok("count 1, a=10".to_string());
        for expected in ["ok", "any", "a=10", "10", "count 1", "count >= 1", "count < 1KB", "without b", "b | A = 10"] {
            assert!(matches(expected, &found), "{expected}");
        }
        for expected in ["error", "a=1", "1", "count > 1", "TTL < 5", "without a", "without count > 0", "a="] {
            assert!(!matches(expected, &found), "{expected}");
        }
        assert!(!matches("h=db | timeout", &Ok("count 2, h=db:5432, t=timeout".into())));
        assert!(!matches("size < 10", &Ok("m1: size 8;\nm2: size 12".into())));
        let error = Err(Status::NotLeader.message().to_string());
        assert_eq!(
            ["error", "not leader", "ok", "without a"].map(|it| matches(it, &error)),
            [true, true, false, false]
        );
    }
}
