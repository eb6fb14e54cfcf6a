//! Tests scenario scripting: fault targets and triggers, client settings, and reseeding a run.

use std::collections::BTreeSet;

use detcd_core::api::Request;
use detcd_core::proto::etcdserverpb::request_op::Request::RequestRange;
use detcd_sim::history::HistoryEvent;
use detcd_sim::run::Turn;
use detcd_sim::scenario::Mix;
use detcd_sim::{RunOptions, RunReport, Scenario, TraceLine, Verdict, run_traced};

const HEAD: &str = "name = 'test'\nwhy = 'test'\nnodes = 5\nphases = { warmup_ms = 3000, faults_ms = 15000 }\n\
                    racks = { east = ['m1', 'm2'] }\n";

fn traced(text: &str, seed: u64, options: RunOptions) -> (RunReport, Vec<TraceLine>) {
    let (scenario, mut lines) = (Scenario::parse("", &format!("{HEAD}{text}")).expect("it is right"), Vec::new());
    let options = RunOptions { worded: Some(0..0), ..options };
    let report = run_traced(&scenario, seed, &options, &mut |line| lines.push(line.clone()));
    assert_eq!(report.verdict, Verdict::Ok);
    (report, lines)
}

fn faults(list: &str, seed: u64) -> (RunReport, Vec<TraceLine>) {
    traced(&format!("workload.ops_per_second = 10\nfaults = [{list}]"), seed, RunOptions::default())
}

fn strikes(lines: &[TraceLine]) -> Vec<&TraceLine> {
    lines.iter().filter(|line| matches!(line.facts.fault, Some((.., true)))).collect()
}

#[test]
fn each_member_is_struck_once_when_the_last_is_back() {
    let (_, lines) = faults("{ kind = 'crash', place = 'each member', at_ms = [0], duration_ms = 500 }", 1);
    let strikes = strikes(&lines);
    assert_eq!((strikes.len(), strikes.iter().map(|line| line.machine).collect::<BTreeSet<_>>().len()), (5, 5));
    for pair in strikes.windows(2) {
        let mut between = lines[pair[0].event as usize..pair[1].event as usize].iter();
        assert!(between.any(|it| it.machine == pair[0].machine && it.facts.status.is_some_and(|it| it.leader.0 != 0)));
    }
}

#[test]
fn links_racks_and_bridges_are_those_that_are_named() {
    for (fault, cut) in [
        ("kind = 'one-way-cut', place = 'm3', to = 'm1'", "31"),
        ("kind = 'isolate', place = 'm3, m4', to = 'm4'", "34 43"),
        ("kind = 'bridge', place = 'all east', via = 'm4'", "13 15 23 25 31 32 51 52"),
        ("kind = 'one-way-cut', place = 'all but east, m3', to = 'all east'", "41 42 51 52"),
    ] {
        let (_, lines) = faults(&format!("{{ {fault}, at_ms = [0], duration_ms = 500 }}"), 2);
        let links = lines.iter().flat_map(|line| &line.facts.cut);
        let links: BTreeSet<_> = links.map(|(from, to)| format!("{}{}", from.number(), to.number())).collect();
        assert_eq!(Vec::from_iter(links).join(" "), cut, "{fault}");
    }
}

#[test]
fn a_fault_comes_after_another_one_and_knows_whom_that_struck() {
    let list = "{ kind = 'crash', name = 'a', place = 'east', at_ms = [0], duration_ms = 900 }, \
                { kind = 'pause', after = 'a starts', at_ms = [7], place = 'east but a', duration_ms = 1 }, \
                { kind = 'client-cut', after = 'a ends', duration_ms = 1 }, \
                { kind = 'crash', after = 'a is back', place = 'a', duration_ms = 1 }";
    for seed in 0..4 {
        let (report, lines) = faults(list, seed);
        let [first, other, third, same] = strikes(&lines)[..] else { panic!("{:?}", report.faults) };
        assert_eq!([other.at - first.at, third.at - first.at], [7_000_000, 900_000_000]);
        assert_eq!(first.node.zip(other.node).map(|(one, other)| one + other), Some(1));
        assert!(same.at > third.at && same.facts.died == first.facts.died);
    }
}

#[test]
fn a_fault_without_an_effect_is_not_counted() {
    let down = "{ kind = 'crash', place = 'm1', at_ms = [0], duration_ms = 3000 }";
    let kinds = ["crash", "pause", "disk-stall", "sync-error", "no-space"];
    let others = kinds.map(|kind| format!("{{ kind = '{kind}', place = 'm1', at_ms = [500], duration_ms = 1500 }}"));
    assert_eq!(faults(&format!("{down}, {}", others.join(", ")), 1).0.fault_count(), 1);
    assert!(others[..4].iter().all(|alone| faults(alone, 1).0.fault_count() == 1));
}

#[test]
fn an_invalid_target_or_name_is_rejected_with_its_line() {
    for (field, what) in [
        ("place = 'west'", "there is no `west`; there are any, leader, follower, east, and m1 to m5"),
        ("place = 'any but m6'", "there is no `m6`"),
        ("after = 'east ends'", "no fault above"),
        ("name = 'east'", "is taken"),
        ("to = 'm1'", "takes no `to`"),
    ] {
        let text = format!("{HEAD}[[faults]]\nkind = 'crash'\n{field}\nat_ms = [0]\nduration_ms = 1");
        let error = Scenario::parse("", &text).expect_err(field);
        assert!(error.what.contains(what) && error.line == 8, "{error}");
    }
}

#[test]
fn leases_transactions_and_readers_are_as_the_workload_says() {
    let text = "[workload]\nops_per_second = 10\nlease_ttl_s = 3600\ntxn_writes = 20\nwatch_read_ms = 2000\n\
                mix = { multi_txn = 9, lease = 1, watch = 1, others = 0 }";
    assert!(Mix::added_to(text).is_empty() && Mix::added_to(&text.replace("others", "put"))[0] == "get = 20");
    let (_, lines) = traced(text, 3, RunOptions::default());
    let (mut seen, mut received) = (BTreeSet::new(), std::collections::BTreeMap::new());
    for line in lines.iter().filter(|line| line.at < 18_000_000_000) {
        for event in &line.facts.history {
            match event {
                HistoryEvent::Invoke { request: Request::LeaseGrant(grant), .. } => _ = seen.insert(grant.ttl),
                HistoryEvent::Invoke { request: Request::Txn(txn), .. } => {
                    let writes = txn.success.iter().filter(|op| !matches!(op.request, Some(RequestRange(_))));
                    seen.insert(writes.count() as i64);
                }
                HistoryEvent::Invoke { request, .. } => assert_ne!(request.name(), "range"),
                HistoryEvent::WatchReceive { watcher, response } if !response.events.is_empty() => {
                    let since_ns = received.insert(*watcher, line.at).map_or(0, |before| line.at - before);
                    assert!(since_ns == 0 || since_ns >= 2_000_000_000, "{since_ns}");
                }
                _ => {}
            }
        }
    }
    assert!(seen == [20, 21, 3600].into() && !received.is_empty(), "{seen:?}");
}

#[test]
fn a_reseeded_run_is_the_same_until_it_is_reseeded() {
    let at = 9_000_000_000;
    let run = |turn| traced("workload.ops_per_second = 10", 1, RunOptions { turn, ..RunOptions::default() });
    let [plain, one, again, other] = [None, Some(1), Some(1), Some(2)].map(|n| run(n.map(|n| Turn { at, weather: n })));
    let (parting, _) = plain.1.iter().zip(&one.1).find(|(a, b)| a.digest != b.digest).expect("they part");
    assert!((at..at + 200_000_000).contains(&parting.at));
    assert!(one.0.digest == again.0.digest && one.0.digest != other.0.digest);
}

#[test]
fn a_run_without_one_message_diverges_where_that_arrived() {
    let run =
        |lost_message| traced("workload.ops_per_second = 1", 1, RunOptions { lost_message, ..Default::default() }).1;
    let plain = run(None);
    let arrival = plain.iter().filter(|line| line.facts.from.is_some()).nth(50).expect("there are many");
    let parting = plain.iter().zip(run(Some(arrival.event))).find(|(one, other)| one.digest != other.digest);
    assert_eq!(parting.map(|(line, _)| line), Some(arrival));
}
