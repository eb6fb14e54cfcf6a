//! Bounds what an event costs, in counts that are the same on every machine.

use super::*;

#[test]
fn an_event_takes_few_checker_calls_and_allocations() {
    let text = "name = 'cost'\nwhy = ''\nnodes = 3\nswarm = true\nphases.faults_ms = 10_000";
    let scenario = Scenario::parse("", text).expect("it is valid");
    let mut events = 0;
    let mut calls = 0;
    let mut allocations = 0;
    for seed in 0..4 {
        let mut world = World::new(&scenario, seed, &RunOptions::default(), None);
        allocations += allocation_counter::measure(|| world.run_event_loop()).count_total;
        assert_eq!(world.run.checkers.violation, None);
        events += world.run.record.events;
        calls += world.run.checkers.calls;
    }
    println!("{events} events take {calls} checker calls and {allocations} allocations");
    assert!(calls <= 22 * events);
    assert!(allocations <= 8 * events);
}
