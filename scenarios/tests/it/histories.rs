//! Tests of the history checker on incomplete and imported histories: missing information must not cause a false
//! violation, and the information that is present must still be checked.

use std::process::Command;

use detcd_history::check::{CheckReport, check_from, check_history};
use detcd_history::import::Origin;
use serde_json::{Value, json};

/// Checks the history that consists of `parts`, with one second between lines.
fn judged(parts: &[Vec<Value>]) -> CheckReport {
    let mut text = json!({"format": "detcd-history", "version": 1, "members": [1]}).to_string();
    for (second, mut line) in (0u64..).zip(parts.concat()) {
        line["at_ns"] = (second * 1_000_000_000).into();
        text += &format!("\n{line}");
    }
    check_history(text.as_bytes()).expect("a recorder can have seen that")
}

#[track_caller]
fn expect(parts: &[Vec<Value>], status: u8, part: &str) {
    let checked = judged(parts);
    assert!(checked.exit_status() == status && checked.to_string().contains(part), "{checked}");
}

/// Returns the lines of an operation. It never returns if `answer` is null, and fails if that is a string.
fn call(op: u64, name: &str, request: Value, answer: Value) -> Vec<Value> {
    let end = match answer {
        Value::Null => None,
        Value::String(text) => Some(json!({"event": "return", "op": op, "refused": text})),
        answer => Some(json!({"event": "return", "op": op, "response": {name: answer}})),
    };
    [json!({"event": "invoke", "op": op, "client": op, "request": {name: request}})].into_iter().chain(end).collect()
}

fn at(revision: i64) -> Value {
    json!({"header": {"revision": revision}})
}

fn put(op: u64, value: &str, answer: Value) -> Vec<Value> {
    call(op, "put", json!({"key": "k", "value": value}), answer)
}

fn get(op: u64, value: &str) -> Vec<Value> {
    let kvs = if value.is_empty() { json!([]) } else { json!([{"key": "k", "value": value}]) };
    call(op, "range", json!({"key": "k"}), json!({"kvs": kvs}))
}

fn event(revision: i64, value: &str) -> Value {
    json!({"kv": {"key": "k", "value": value, "create_revision": 2, "mod_revision": revision, "version": revision - 1}})
}

fn witness(event: Value) -> Vec<Value> {
    vec![json!({"event": "revision", "revision": event["kv"]["mod_revision"], "events": [event]})]
}

/// Returns the lines of a watcher that starts at revision 1, without its `created` response.
fn watcher(events: &[Value]) -> Vec<Value> {
    vec![
        json!({"event": "watch", "watcher": 1, "client": 9, "request": {"key": "k", "start_revision": 1}}),
        json!({"event": "receive", "watcher": 1, "response": {"header": {"revision": 3}, "events": events}}),
        json!({"event": "watch-end", "watcher": 1}),
    ]
}

#[test]
fn values_alone_are_checked_and_too_little_information_is_inconclusive() {
    let written = || [put(1, "a", json!({})), put(2, "b", json!({}))].concat();
    expect(&[written(), get(3, "b")], 0, "checked key by key, because line 3 has no header");
    expect(&[written(), get(3, "a")], 1, "line 7: linearizability violated");
    expect(&[written(), put(3, "a", Value::Null), get(4, "b"), get(5, "a")], 0, "ok");
    expect(&[written(), put(3, "c", "no route".into()), get(4, "c")], 1, "which no client had written");
    expect(&[put(1, "a", at(3)), put(2, "b", at(3))], 1, "3 was seen before it began");
    expect(
        &[put(1, "a", at(2)), witness(event(2, "a")), put(2, "b", at(3))],
        4,
        "the reference watcher ends at revision 2",
    );
    let stray = call(3, "range", json!({"key": "j"}), json!({"kvs": [{"key": "k", "value": "b"}]}));
    expect(&[written(), stray], 1, "outside the requested range");
    expect(&[put(1, "a", Value::Null)], 4, "inconclusive: no request got a response");
    expect(&[put(1, "a", json!("connection refused"))], 4, "every response was a refusal");
}

#[test]
fn a_watcher_is_judged_with_a_late_witness_and_with_none() {
    let (written, [a, b]) = ([put(1, "a", at(2)), put(2, "b", at(3))].concat(), [event(2, "a"), event(3, "b")]);
    for revisions in [[witness(a.clone()), witness(b.clone())].concat(), Vec::new()] {
        expect(&[written.clone(), watcher(&[a.clone(), b.clone()]), revisions.clone()], 0, "not checked");
        for wrong in [vec![b.clone()], vec![a.clone(), a.clone()], vec![a.clone(), event(3, "a")]] {
            expect(&[written.clone(), watcher(&wrong), revisions.clone()], 1, "watches violated");
        }
    }
}

#[test]
fn keys_deleted_before_their_lease_expires_need_a_request_that_explains_it() {
    let leased = |ttl: i64| {
        let grant =
            call(1, "lease_grant", json!({"TTL": ttl}), json!({"header": {"revision": 1}, "ID": 7, "TTL": ttl}));
        [grant, call(2, "put", json!({"key": "k", "value": "a", "lease": 7}), at(2))].concat()
    };
    let mut attached = event(2, "a");
    attached["kv"]["lease"] = 7.into();
    let revisions =
        [witness(attached), witness(json!({"type": "DELETE", "kv": {"key": "k", "mod_revision": 3}}))].concat();
    let revoke = |answer| call(3, "lease_revoke", json!({"ID": 7}), answer);
    let delete = |key: &str| call(3, "delete_range", json!({"key": key}), Value::Null);
    expect(&[leased(10), revisions.clone()], 1, "lease 7 ended 4990 ms too early");
    expect(&[leased(10), delete("k"), revisions.clone()], 0, "not checked: ends of leases");
    for gone in [revisions, get(4, "")] {
        expect(&[leased(5), gone.clone()], 0, "ok");
        for (other, status) in [(revoke(Value::Null), 0), (revoke("no route".into()), 1), (delete("j"), 1)] {
            expect(&[leased(10), other, gone.clone()], status, "");
        }
    }
}

#[test]
fn jepsens_registers_mutexes_and_lists_are_judged() {
    let written = "0 :invoke :write 1\nINFO - 0 :ok :write 1\n:nemesis :info :start nil\n";
    let edn = |ops: &[&str]| {
        let both =
            |op| format!("{{:process 0 :type :invoke {op}}} ; then\n#jepsen.history.Op{{:process 0 :type :ok {op}}}");
        format!("[{}]", ops.iter().map(both).collect::<String>())
    };
    let appended = ":f :txn :value [[:append 1 2] [:append 1 3]]";
    for (text, statuses) in [
        (format!("{written}0 :invoke :read nil\n0 :ok :read 2"), [1, 1]),
        (format!("{written}1 :invoke :cas [1 2]\n1 :info :cas :timed-out\n0 :invoke :read nil\n0 :ok :read 2"), [0, 0]),
        (format!("{written}1 :invoke :cas [1 2]\n1 :fail :cas [1 2]"), [0, 1]),
        (edn(&[":f :write :value [:x 1]", ":f :read :value [:y nil]", ":f :cas :value [:x [1 2]]"]), [0, 0]),
        (edn(&[":f :put :key 1 :value [1 2]", ":f :get :key 1 :value [9 2]"]), [1, 1]),
        (edn(&[":f :acquire", ":f :acquire"]), [1, 1]),
        (edn(&[appended, ":f :txn :value [[:r 1 [2 3]]]"]), [0, 0]),
        (edn(&[appended, ":f :txn :value [[:r 1 [2]]]"]), [1, 1]),
        (edn(&[":f :add :value 1", ":f :read :value 1"]), [4, 4]),
    ] {
        let status = |origin| check_from(origin, text.as_bytes(), None).expect(&text).exit_status();
        assert_eq!([Origin::Jepsen, Origin::Porcupine].map(status), statuses, "{text}");
    }
    for text in ["0 :ok :read 1", "[{:process 0 :type :invoke :f :read}", "a letter", &"{".repeat(100_000)] {
        assert!(check_from(Origin::Jepsen, text.as_bytes(), None).is_err());
    }
}

#[test]
fn a_lost_write_is_found_in_a_report_of_etcds_robustness_tests() {
    let put = json!({"Type": "put-operation", "Put": {"Key": "k", "Value": {"Hash": 7}}});
    let put = json!({"Type": "txn", "Txn": {"OperationsOnSuccess": [put]}});
    let get = json!({"Type": "range", "Range": {"Start": "k"}});
    for (output, call, status) in
        [(json!({"Revision": 2}), 3, 1), (json!({"Revision": 2}), 2, 0), (json!({"Error": "late"}), 3, 0)]
    {
        let put = json!({"Input": put, "Call": 1, "Return": 2, "Output": output});
        let text = format!("{put:#}{}", json!({"Input": get, "Call": call, "Return": 4, "Output": {"Revision": 1}}));
        assert_eq!(check_from(Origin::EtcdRobustness, text.as_bytes(), None).map(|it| it.exit_status()), Ok(status));
    }
}

fn strip(value: &mut Value, fields: &[&str]) {
    match value {
        Value::Array(all) => all.iter_mut().for_each(|one| strip(one, fields)),
        Value::Object(all) => {
            all.retain(|name, _| !fields.contains(&name.as_str()));
            all.iter_mut().filter(|(name, _)| *name != "request").for_each(|(_, one)| strip(one, fields));
        }
        _ => {}
    }
}

#[test]
fn a_right_history_stays_right_without_witness_or_numbers_and_when_it_is_exported() {
    let folder = tempfile::tempdir().expect("a folder");
    let said = |words: &str| {
        let output = Command::new(env!("CARGO_BIN_EXE_detcd-sim")).args(words.split(' ')).current_dir(&folder).output();
        String::from_utf8(output.expect("it can be run").stdout).expect("text")
    };
    let seeds = crate::sized(1, 3);
    let mut exported = [("porcupine", Origin::Porcupine, 0), ("elle", Origin::Jepsen, 0)];
    for seed in 0..seeds {
        let whole = said(&format!("record swarm --seed {seed}"));
        for fields in [&[][..], &["header", "create_revision", "mod_revision", "version"]] {
            let lines = whole.lines().filter(|line| !line.contains(r#""event":"revision""#)).map(|line| {
                let mut line: Value = serde_json::from_str(line).expect("JSON");
                line.get_mut("response").into_iter().for_each(|response| strip(response, fields));
                format!("{line}\n")
            });
            let checked = check_history(lines.collect::<String>().as_bytes()).expect("it can be read");
            assert!(checked.exit_status() == 0 && checked.by_key.is_some(), "seed {seed}: {checked}");
        }
        let recorded = check_history(whole.as_bytes()).expect("it can be read").acknowledged;
        std::fs::write(folder.path().join("h"), whole).expect("written");
        for (tool, origin, acknowledged) in &mut exported {
            let checked = check_from(*origin, said(&format!("export {tool} h")).as_bytes(), None).expect("it is EDN");
            assert_eq!(checked.exit_status(), 0, "seed {seed}, {tool}: {checked}");
            // An export omits the operations that its format cannot express.
            assert!(checked.acknowledged > recorded / 10, "seed {seed}, {tool}: {checked}, but {recorded} recorded");
            *acknowledged += checked.acknowledged;
        }
        let trace: Value = serde_json::from_str(&said("export perfetto h")).expect("JSON");
        let begun = trace["traceEvents"].as_array().into_iter().flatten().filter(|event| event["ph"] == "B").count();
        assert!(said("check h").starts_with(&format!("ok: {begun} operations")));
    }
    // A single run of the swarm may be short.
    for (tool, _, acknowledged) in exported {
        assert!(acknowledged > 100 * seeds, "{tool}: only {acknowledged} acknowledged operations");
    }
}
