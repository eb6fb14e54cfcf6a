//! Tests of the scenario parser. An invalid scenario must give a one-line error with the file, the line and the allowed
//! values.

use super::*;

const GOOD: &str = r#"
name = "leader-partition"
why = "A cut-off leader must not answer."
nodes = { min = 3, max = 5 }

[phases]
faults_ms = 20000

[network]
loss_permille = { min = 0, max = 20 }

[workload]
clients = 12
mix = { put = 3, get = 2 }

[[faults]]
kind = "isolate"
place = "leader"
per_minute = 12
duration_ms = { min = 500, max = 4000 }

[[faults]]
kind = "loss"
at_ms = [100, 9000]
duration_ms = 1000
strength = 300
"#;

fn error(text: &str) -> String {
    let line = Scenario::parse("bad.toml", text).expect_err("must be refused").to_string();
    assert!(!line.contains('\n'), "one line: {line}");
    line
}

#[test]
fn a_good_scenario_is_read_whole() {
    let scenario = Scenario::parse("good.toml", GOOD).expect("good");
    assert_eq!(scenario.nodes, Span::new(3, 5));
    assert_eq!(scenario.phases.faults_ms, Span::fixed(20_000));
    assert_eq!(scenario.phases.warmup_ms, Phases::default().warmup_ms);
    assert_eq!(scenario.workload.expect("given").clients, Span::fixed(12));
    assert_eq!(scenario.faults.expect("given")[1].strength, Some(Span::fixed(300)));
    assert_eq!(scenario.disk, None);
}

#[test]
fn a_scenario_survives_being_written_and_read_again() {
    let scenario = Scenario::parse("good.toml", GOOD).expect("good");
    let text = toml::to_string(&scenario).expect("writable");
    assert_eq!(Scenario::parse("again.toml", &text).expect("readable"), scenario);
}

#[test]
fn a_scenario_that_names_no_nodes_is_refused() {
    assert_eq!(error("name = \"a\"\nwhy = \"b\"\n"), "bad.toml:1: missing field `nodes`");
}

#[test]
fn an_unknown_field_is_refused_with_its_line_and_the_likeliest_choice() {
    let line = error(&GOOD.replace("loss_permille", "los_permille"));
    assert_eq!(line, "bad.toml:10: unknown field `los_permille`; did you mean `loss_permille`?");
}

#[test]
fn an_unknown_fault_is_refused_with_line_and_choices() {
    let line = error(&GOOD.replace("\"isolate\"", "\"earthquake\""));
    assert!(line.starts_with("bad.toml:17: unknown variant `earthquake`; the nearest are `"), "{line}");
}

#[test]
fn numbers_out_of_range_are_refused_with_their_range() {
    let nodes = |what: &str| error(&GOOD.replace("{ min = 3, max = 5 }", what));
    assert_eq!(nodes("0"), "bad.toml:4: `nodes` must be between 1 and 7");
    assert_eq!(nodes("8"), "bad.toml:4: `nodes` must be between 1 and 7");
    assert_eq!(nodes("-1"), "bad.toml:4: the number must not be negative");
    assert_eq!(nodes("{ min = 5, max = 3 }"), "bad.toml:4: `min` must not be greater than `max`");
    let text = nodes("\"three\"");
    assert!(text.ends_with("expected a whole number, or { min = A, max = B }"), "{text}");
    assert_eq!(
        error(&GOOD.replace("strength = 300", "strength = 3000")),
        "bad.toml:26: fault `loss` requires a `strength` between 1 and 1000"
    );
}

#[test]
fn numbers_that_no_run_comes_to_its_end_with_are_refused() {
    let wrong = |lines: &str, what: &str| {
        let line = error(&format!("name = \"a\"\nwhy = \"b\"\nnodes = 3\n{lines}\n"));
        assert_eq!(line, format!("bad.toml:{}: {what}", 3 + lines.lines().count()));
    };
    wrong("[knobs]\nheartbeat_interval_ms = 0", "`heartbeat_interval_ms` must be between 1 and 60000");
    wrong("[knobs]\nheartbeat_interval_ms = 60000", "`heartbeat_interval_ms` must be less than the election timeout");
    wrong(
        "[phases]\nfaults_ms = 3600000\n[workload]\nops_per_second = 100000",
        "`ops_per_second` is too high: a run has at most 10000000 operations",
    );
    wrong("[knobs]\nappends_in_flight_max = 0", "`appends_in_flight_max` must be between 1 and 1000000");
    wrong("[knobs]\nlog_bytes_max = 0", "`log_bytes_max` must be between 1 and 18446744073709551615");
    wrong(
        "[knobs]\nheartbeat_interval_ms = 100\nelection_timeout_ms = 100",
        "`election_timeout_ms` must be greater than the heartbeat interval",
    );
    wrong("[phases]\nfaults_ms = 18446744073709551615", "`faults_ms` must be between 1 and 86400000");
    wrong("network = { tail_us = 1, loss_permille = 2000 }", "`loss_permille` must be between 0 and 1000");
    wrong("network.loss_permille = 2000", "`loss_permille` must be between 0 and 1000");
    wrong("[network]\nloss_permille = 2000", "`loss_permille` must be between 0 and 1000");
    wrong("[workload]\nvalue_bytes = 9223372036854775807", "`value_bytes` must be between 0 and 1048576");
    wrong("[workload]\nops_per_second = 9223372036854775807", "`ops_per_second` must be between 0 and 1000000");
    wrong(
        "[[faults]]\nkind = \"pause\"\nduration_ms = 1\nper_minute = 5000000",
        "`per_minute` must be between 0 and 6000",
    );
    wrong(
        "[[faults]]\nkind = \"pause\"\nduration_ms = 1\nat_ms = [30000]",
        "`at_ms` must be before the end of the fault phase (30000 ms)",
    );
}

#[test]
fn a_fault_needs_a_rate_or_times_and_not_both() {
    let line = error(&GOOD.replace("per_minute = 12\n", ""));
    assert!(line.ends_with("fault `isolate` requires exactly one of `per_minute` and `at_ms`"), "{line}");
}

#[test]
fn a_repeated_fault_takes_a_duration_unless_it_is_over_at_once_and_flaps_only_if_it_cuts_links() {
    let fault = |lines: &str| format!("name = \"a\"\nwhy = \"b\"\nnodes = 3\n[[faults]]\nat_ms = [1]\n{lines}\n");
    assert!(Scenario::parse("good.toml", &fault("kind = \"clock-step\"\nstrength = 10")).is_ok());
    assert!(Scenario::parse("good.toml", &fault("kind = \"ring\"\nduration_ms = 9\nflap_ms = 3")).is_ok());
    let wrong = |lines: &str, what: &str| {
        let line = error(&fault(lines));
        assert!(line.ends_with(what), "{line}");
    };
    wrong("kind = \"pause\"\nevery = '1s'", "fault `pause` requires `duration_ms`");
    wrong("kind = \"clock-step\"\nstrength = 1\nduration_ms = 1", "fault `clock-step` takes no `duration_ms`");
    wrong("kind = \"pause\"\nduration_ms = 9\nflap_ms = 3", "fault `pause` takes no `flap_ms`");
    wrong("kind = \"split\"\nduration_ms = 9\nflap_ms = 0", "`flap_ms` must be at least 1");
}

#[test]
fn a_span_picks_both_of_its_ends() {
    assert_eq!(Span::new(3, 5).pick(0), 3);
    assert_eq!(Span::new(3, 5).pick(u64::MAX), 5);
    assert_eq!(Span::new(0, u64::MAX).pick(u64::MAX), u64::MAX);
    assert_eq!(Span::fixed(7).pick(12_345), 7);
}

#[test]
fn lock_workers_are_left_out_unless_they_are_asked_for_and_their_numbers_have_ranges() {
    let text = |locks: &str| {
        GOOD.replace("[[faults]]\nkind = \"isolate\"", &format!("{locks}\n[[faults]]\nkind = \"isolate\""))
    };
    let read = |locks: &str| Scenario::parse("good.toml", &text(locks)).expect("good").workload.expect("given").locks;
    assert_eq!(read(""), None);
    assert_eq!(read("[workload.locks]"), Some(LockSpec::default()));
    let workers = read("[workload.locks]\nworkers = { min = 1, max = 9 }").expect("asked for").workers;
    assert_eq!(workers, Span::new(1, 9));
    let wrong = |locks: &str| error(&text(&format!("[workload.locks]\n{locks}")));
    assert!(wrong("workers = 101").ends_with("`workers` must be between 0 and 100"));
    assert!(wrong("locks = 0").ends_with("`locks` must be between 1 and 100"));
    assert!(wrong("pause_permille = 1001").ends_with("`pause_permille` must be between 0 and 1000"));
    assert!(wrong("service_permille = 1001").ends_with("`service_permille` must be between 0 and 1000"));
    assert!(wrong("ttl = 3").contains("unknown field `ttl`"));
}

#[test]
fn an_alias_is_read_like_its_field_and_written_under_the_released_name() {
    for (section, name, alias) in
        [("users", "guests_permille", "non_root_permille"), ("members", "seeking_permille", "auto_promote_permille")]
    {
        let text = |lines: String| format!("name = \"a\"\nwhy = \"b\"\nnodes = 3\n[{section}]\n{lines}\n");
        let read = |field: &str| Scenario::parse("good.toml", &text(format!("{field} = 123"))).expect("good");
        assert_eq!(read(alias), read(name));
        let written = toml::to_string(&read(alias)).expect("writable");
        assert!(written.contains(&format!("{name} = 123")) && !written.contains(alias), "{written}");
        for field in [name, alias] {
            let line = error(&text(format!("{field} = 1001")));
            assert_eq!(line, format!("bad.toml:5: `{field}` must be between 0 and 1000"));
        }
        let both = error(&text(format!("{name} = 1\n{alias} = 1")));
        assert!(both.contains("duplicate field"), "{both}");
    }
}

#[test]
fn a_scenario_as_people_type_it_reads_like_the_strict_one() {
    let typed = r#"
Name = "Mine"
why = "Case Matters Here."
nodes = 3
phases.FAULTS_MS = "1m 30s"
network.delay_min_us = { min = "1.5ms", max = 2000 }
regions = { East = "M1" }
workload = { regions = "EAST", lease_ttl_s = "1m", Mix = { Put = 7, others = 0 } }
links = { from = "East", latency_us = "5 ms" }
[faults]
kind = "Crash"
place = "All Followers"
at_ms = "2s"
duration_ms = "5S"
"#;
    let strict = r#"
name = "mine"
why = "Case Matters Here."
nodes = 3
phases.faults_ms = 90000
network.delay_min_us = { min = 1500, max = 2000 }
racks = { east = ["m1"] }
workload = { regions = ["east"], lease_ttl_s = 60, mix = { put = 7, others = 0 } }
links = [{ from = "east", latency_us = 5000 }]
faults = [{ kind = "crash", place = "all followers", at_ms = [2000], duration_ms = 5000 }]
"#;
    let scenario = Scenario::parse("", strict).expect("strict");
    assert_eq!(Scenario::parse("", typed).as_ref(), Ok(&scenario));
    let mix = scenario.workload.expect("given").mix;
    assert_eq!((mix.put, mix.get), (7, 0));
    let fault = FaultSpec::parse("{ kind = 'Lost-Reply', duration_ms = '1s' }").expect("a fault");
    assert_eq!((fault.kind, fault.duration_ms), (FaultKind::LostReply, Some(Span::fixed(1_000))));
}

#[test]
fn all_errors_come_at_once_in_file_order_and_none_follows_from_another() {
    let text = r#"nmae = "a"
why = "b"
nodes = 3
[phases]
faults_ms = "1 fortnight"
[[faults]]
kind = "crash"
duraton = "5s"
at_ms = "1m"
place = "leder"
[[faults]]
kind = "isolat"
flap_ms = { min = 1, mux = 2 }
[[faults]]
kind = "loss"
per_minute = 9999
duration_ms = "1500us"
strength = 0
[network]
loss_permille = 2000
tail_permille = 2000
"#;
    let errors = Scenario::parse_with_all_errors("", text).expect_err("invalid");
    let expected = [
        (1, "did you mean `name`?"),
        (5, "`faults_ms` must be a whole number of ms"),
        (8, "did you mean `duration_ms`?"),
        (10, "did you mean `leader`?"),
        (12, "did you mean `isolate`?"),
        (13, "did you mean `max`?"),
        (16, "`per_minute` must be between"),
        (17, "`duration_ms` must be a whole number of ms"),
        (18, "requires a `strength`"),
        (20, "`loss_permille` must be between"),
        (21, "`tail_permille` must be between"),
    ];
    assert_eq!(errors.len(), expected.len(), "{errors:#?}");
    for (error, (line, what)) in errors.iter().zip(expected) {
        assert!(error.line == line && error.what.contains(what), "{error}");
    }
    assert_eq!(Scenario::parse_with_all_errors("", "").expect_err("empty").len(), 2);
}

#[test]
fn no_deleted_or_retyped_line_makes_the_parser_panic_or_fail_silently() {
    let lines: Vec<&str> = GOOD.lines().collect();
    for index in 0..lines.len() {
        let field = lines[index].split(" = ").next().unwrap_or_default();
        for value in ["'5s'", "'x'", "[]", "[[1]]", "{}", "[{}]", "{ min = 'x' }", "1.5", "18446744073709551615"] {
            let line = if lines[index].contains(" = ") { format!("{field} = {value}") } else { String::new() };
            let text = [&lines[..index], &[line.as_str()], &lines[index + 1..]].concat().join("\n");
            let errors = Scenario::parse_with_all_errors("", &text).err();
            assert!(errors.as_ref().is_none_or(|errors| !errors.is_empty()), "{text}");
        }
    }
}
