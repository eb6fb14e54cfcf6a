//! Holds the costs of operations and the failover time to the budgets in `docs/reference/costs.md`.

use detcd_scenarios::doc_tables;
use detcd_sim::impact::Percentiles;
use detcd_sim::{RunOptions, RunReport, Scenario, run_unjudged};

/// By this time the cluster has a leader and has written its own first entries.
const WARMUP_MS: u64 = 4_000;

/// Runs a scenario until `for_ms` after its warm-up.
fn run(text: &str, seed: u64, for_ms: u64) -> RunReport {
    let phases = format!("phases = {{ warmup_ms = {WARMUP_MS}, faults_ms = 20000 }}");
    let scenario = Scenario::parse("", &format!("name = 'costs'\nwhy = ''\n{phases}\n{text}")).expect("valid");
    let options = RunOptions { until: Some((WARMUP_MS + for_ms) * 1_000_000), ..RunOptions::default() };
    let report = run_unjudged(&scenario, seed, &options);
    assert_eq!(report.verdict.violation(), None);
    report
}

/// Measures each row of the table below `heading`, whose last `N` cells are the budgets. A budget must be neither
/// exceeded nor more than a tenth too high.
fn check_budgets<const N: usize>(heading: &str, measure: impl Fn(&[&str]) -> [f64; N]) {
    let page = doc_tables::read("docs/reference/costs.md");
    let lines = page.lines().skip_while(|line| *line != heading).skip_while(|line| !line.starts_with("|---"));
    let rows: Vec<&str> = lines.skip(1).take_while(|line| line.starts_with('|')).collect();
    assert!(!rows.is_empty(), "no table below {heading}");
    let mut offences = String::new();
    for row in rows {
        let cells: Vec<&str> = row.trim_matches('|').split('|').map(|cell| cell.trim_matches([' ', '`'])).collect();
        let measured = measure(&cells).map(|value| (value * 100.0).round() / 100.0);
        let budgets = cells[cells.len() - N..].iter().map(|cell| cell.parse::<f64>().expect("a number"));
        if budgets.zip(measured).any(|(budget, value)| !(0.9 * budget..=budget).contains(&value)) {
            offences += &format!("\n{row} measures {measured:?}");
        }
    }
    assert!(offences.is_empty(), "budgets in docs/reference/costs.md are exceeded or too loose:{offences}");
}

/// Returns the number of operations and the costs in `for_ms` after the warm-up.
fn costs(kind: &str, members: &str, rate: u64, for_ms: u64) -> (f64, [f64; 4]) {
    let text = format!(
        "nodes = {members}\n[workload]\nclients = 60\nops_per_second = {rate}\nvalue_bytes = 100\n\
         long_values_permille = 0\nmix = {{ {kind} = 1, others = 0 }}"
    );
    let [before, after] = [0, for_ms].map(|ms| run(&text, 1, ms));
    let [from, to] = [before.costs, after.costs].map(|it| [it.messages, it.message_bytes, it.fsyncs, it.disk_bytes]);
    ((after.ops - before.ops) as f64, std::array::from_fn(|index| (to[index] - from[index]) as f64))
}

#[test]
fn an_idle_cluster_keeps_to_its_budget() {
    check_budgets("### Per idle second", |row| costs("put", row[0], 0, 20_000).1.map(|cost| cost / 20.0));
}

#[test]
fn each_kind_of_operation_keeps_to_its_budget() {
    check_budgets::<4>("### Per operation", |row| {
        let rate: u64 = row[2].parse().expect("a number");
        let for_ms = (400_000 / rate).max(1_000);
        let [(ops, busy), (_, idle)] = [rate, 0].map(|rate| costs(row[0], row[1], rate, for_ms));
        std::array::from_fn(|index| (busy[index] - idle[index]) / ops)
    });
}

#[test]
fn failover_keeps_to_its_budget() {
    check_budgets("### Failover", |row| {
        let text = format!(
            "nodes = 3\nworkload = {{ ops_per_second = 30, timeout_ms = 500, mix = {{ put = 1, others = 0 }} }}\n\
             faults = [{{ kind = '{}', place = 'leader', at_ms = [0], duration_ms = 9000 }}]",
            row[0]
        );
        let outages =
            Percentiles::of((0..50).map(|seed| run(&text, seed, 4_000).impact.faults[0].write_outage_ms).collect());
        [outages.p50 as f64, outages.p90 as f64]
    });
}
