//! Each count has one definition: all places that print it agree with `--json`.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::html::{between, page, sim};

/// It has errors, regions, and a fault without an effect.
const SCENARIO: &str = "name = 'counted'\nnodes = 3\nphases.faults = '8s'\n\
    regions = { east = ['m1', 'm2'], west = ['m3'] }\nlinks = [{ from = 'east', to = 'west', latency = '5ms' }]\n\
    workload = { preset = 'kubernetes', ops_per_second = 50, timeout = '500ms', regions = ['east', 'west'] }\n\
    steps = [{ at = '1s', do = 'stop m3' }, { at = '2s', do = 'crash m1 for 2s' }, \
        { at = '3s', do = 'isolate m3 from m1 for 500ms' }, { at = '5s', do = 'start m3' }]";

/// Returns the cells of a line, which at least two spaces separate.
fn cells(line: &str) -> Vec<&str> {
    line.split("  ").map(str::trim).filter(|cell| !cell.is_empty()).collect()
}

fn row<'a>(table: &'a str, name: &str) -> Vec<&'a str> {
    table.lines().map(cells).find(|cells| cells.first() == Some(&name)).unwrap_or_else(|| panic!("{name} in {table}"))
}

/// Returns the numbers of the figure with this title on a page of several runs: the total, and then each region's.
fn on_page<'a>(html: &'a str, title: &str) -> Vec<&'a str> {
    let figure = between(html, &format!("<figcaption>{title}</figcaption>"), "<small")[0];
    between(figure, "</svg><span>", "</span>")
}

fn errors(impact: &Value) -> u64 {
    ["failed", "indeterminate", "unsent"].iter().filter_map(|field| impact[field].as_u64()).sum()
}

#[test]
fn the_screen_the_tables_and_the_pages_have_the_counts_of_the_json() {
    detcd_build::programs::directory(&["detcd-replay"]).expect("it builds");
    let folder = tempfile::tempdir().expect("a folder");
    let folder = folder.path();
    std::fs::write(folder.join("mine.toml"), SCENARIO).expect("written");
    let run: Value = serde_json::from_str(&sim(folder, "run mine.toml --seed 1 --json", 0)).expect("JSON");
    let impact = &run["impact"];
    let count = |field: &str| impact[field].as_u64().expect("a count");
    let all_errors = errors(impact);
    assert_eq!(count("planned"), count("succeeded") + all_errors + count("before_ready"));
    let faults = impact["faults"].as_array().expect("a list");
    let idle = faults.iter().filter(|fault| fault["had_no_effect"] == true).count();
    assert_eq!(run["faults"], faults.len() - idle);
    assert!(all_errors > 0 && idle > 0 && faults[0]["label"] == "stop m3", "{run}");
    let incidents = impact["incidents"].as_array().expect("a list");
    assert_eq!(incidents.iter().filter_map(|incident| incident["errors"].as_u64()).sum::<u64>(), all_errors);

    let screen = sim(folder, "run mine.toml --seed 1", 0);
    let report = page(folder, "run mine.toml --seed 1", 0);
    let largest = incidents.iter().max_by_key(|incident| incident["errors"].as_u64()).expect("an incident");
    for text in [
        format!("{} planned: {} succeeded, {all_errors} errors", count("planned"), count("succeeded")),
        format!("{} failed, {} indeterminate, {} never sent", count("failed"), count("indeterminate"), count("unsent")),
        format!("{} of {} writes", count("writes_unserved"), count("writes")),
        format!("longest outage {} ms", count("write_outage_ms")),
        format!("{} had an effect, {idle} had none", run["faults"]),
        format!("of {} operations suffered: {} errors", largest["operations"], largest["errors"]),
    ] {
        assert!(screen.contains(&text), "{text} in {screen}");
        assert!(report.contains(&text), "{text} in the report");
    }
    assert!(screen.contains(&format!("after {} leader change", run["leader_changes"])), "{screen}");

    let table = sim(folder, "run mine.toml calm --seed 1", 0);
    let columns = BTreeMap::from_iter(row(&table, "scenario").into_iter().zip(row(&table, "counted")));
    for (column, value) in [
        ("succeeded", &impact["succeeded"]),
        ("errors", &all_errors.into()),
        ("faults", &run["faults"]),
        ("leader changes", &run["leader_changes"]),
        ("events", &run["events"]),
        ("outage ms", &impact["write_outage_ms"]),
    ] {
        assert_eq!(columns[column], value.to_string(), "{column} in {table}");
    }
    let p99 = columns["p99 ms"];
    assert!(between(&screen, "\nwrites:", "\n")[0].contains(&format!("p99 {p99},")), "{p99} in {screen}");

    let sweep = sim(folder, "sweep mine.toml --seeds 1..2", 0);
    let pages = ["sweep mine.toml --seeds 1..2", "run mine.toml calm --seed 1"].map(|line| page(folder, line, 0));
    let west_errors = errors(&impact["regions"]["west"]);
    assert_eq!(row(&screen, "west").last(), Some(&west_errors.to_string().as_str()));
    for (title, column) in
        [("errors", "errors"), ("write outage, ms", "outage ms"), ("write latency p99, ms", "p99 ms")]
    {
        let statistics = format!("{0}/{0}", columns[column]);
        assert_eq!(row(&sweep, title)[1], statistics);
        pages.iter().for_each(|html| assert_eq!(on_page(html, title)[0], statistics, "{title}"));
    }
    assert_eq!(on_page(&pages[0], "errors")[2], format!("{west_errors}/{west_errors}"));
}

#[test]
fn a_sweep_and_its_page_have_the_same_statistics() {
    let folder = tempfile::tempdir().expect("a folder");
    std::fs::write(folder.path().join("mine.toml"), SCENARIO).expect("written");
    let table = sim(folder.path(), "sweep mine.toml --seeds 12 --html page.html", 0);
    let html = std::fs::read_to_string(folder.path().join("page.html")).expect("it was written");
    let lines = table.lines().skip_while(|line| !line.starts_with("write outage"));
    let in_table = Vec::from_iter(lines.take(3).map(|line| cells(line)[1]));
    assert_eq!(on_page(&html, "write outage, ms"), in_table, "the whole cluster and its two regions");
}
