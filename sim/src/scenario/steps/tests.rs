//! Tests of the syntax of steps.

use super::*;
use crate::plan::Plan;
use crate::workload::{self, OpKind, Seen};

fn parse(steps: &str) -> Result<Scenario, String> {
    Scenario::parse("f", &format!("name = 'a'\nnodes = 3\nsteps = [\n'put a 1',\n{steps}]"))
        .map_err(|it| it.to_string())
}

#[test]
fn every_request_of_the_workload_is_read_as_it_was_spelled() {
    let scenario =
        Scenario::parse("", "name = 'a'\nnodes = 3\nworkload.realistic_values_permille = 100").expect("valid");
    let plan = Plan::draw(&scenario, 1, &Default::default());
    let mut seen = Seen::of_revision(100);
    let mut speller = Speller::default();
    speller.is_exact = true;
    for op in &plan.ops {
        let (text, command) = if let OpKind::Watch { .. } = op.kind {
            let mut request = workload::watch_create(op.draw, &plan.workload, &seen);
            request.filters.sort_unstable();
            (Speller::watch(&request), Command::Watch(Watch { request, requires_leader: false }))
        } else {
            let request = workload::request(op, &plan.workload, &mut seen);
            (speller.request(&request).expect("it has a command"), Command::Send(request))
        };
        assert_eq!(Command::parse(&text, &Variables::new()), Ok(command), "{text}");
    }
}

#[test]
fn other_spellings_mean_the_same() {
    for pair in [
        ["etcdctl get --rev 3 \"a b\"", "get a\\x20b --rev=3"],
        ["txn mod(\"a\") > \"0\" then put a 'and'", "txn if mod(a) > 0 then put a \\x61nd end"],
        ["KILL m1 and m2", "kill all m1, m2"],
        ["loss 30% on m1 for 1 minute", "loss m1 by 300 for 60s"],
        ["partition m1 from followers", "isolate m1 to all followers"],
        ["restart m1 for 1s", "stop m1 for 1s"],
        ["start m1 --quota-backend-bytes=2048", "start m1 with quota=2KiB"],
    ] {
        let [one, other] = pair.map(|text| Command::parse(text, &Variables::new()).expect(text));
        assert_eq!(one, other);
    }
}

#[test]
fn a_mistake_is_reported_in_a_short_message_with_its_line() {
    for (step, expected) in [
        ("'crsh m1'", "did you mean `crash`?"),
        ("'get a --prefx'", "did you mean `--prefix`?"),
        ("'crash m4'", "there is no `m4`"),
        ("'member add m3'", "from m4 to m15"),
        ("'put a 1 --lease=session'", "`session` is neither"),
        ("'disk-stall m1'", "needs a duration"),
        ("'slow-dns m1 by 1s'", "requires a `[server]` section"),
        ("'fill 100000 keys of 1MB'", "at most 1GiB"),
        ("'start m1 election_timeout=50ms'", "greater than the heartbeat"),
        ("'sleep 2d'", "at most a day"),
        ("{ do = 'crash m1', expect = 'ok' }", "only a request"),
        ("{ until = 'm1 ready', expect = 'ok' }", "lets it time out"),
        ("'copy m1'", "copy HOST to HOSTS"),
        ("'copy m4 to m1'", "no host m4"),
        ("'restore all with --token=2'", "unknown flag"),
        ("'backup m1 with --auto-replace'", "takes no flags"),
        ("'start m1 with --initial-cluster-token=a'", "is a number"),
        ("'isolate m1', 'backup'", "only `stop`"),
        ("'crash m1 for 1s', 'backup'", "end it with `start`"),
        ("'backup', 'del w --prefix'", "a deletion of the writer's keys"),
        ("'backup', 'txn then del writer/1'", "a deletion of the writer's keys"),
        ("'start m1 with --force-new-cluster'", "use the step `force`"),
        ("'start m1 with --initial-cluster-state existing'", "expected `--initial-cluster-state=VALUE`"),
        ("'snapshot save'", "use the steps `backup`"),
        ("'watch a', 'backup'", "not supported beside an operator"),
        ("{ do = 'backup', background = true }", "cannot run in the background"),
        ("{ until = 'nothing' }", "no step above"),
        ("{ do = 'get a', until = 'leader' }", "either `do` or `until`"),
        (&format!("'{}'", "txn then ".repeat(9)), "at most 8 deep"),
        (&format!("'put a {}'", "x".repeat(5_000)), "at most 4096 bytes"),
        (&"'heal', ".repeat(1_000), "at most 1000 steps"),
    ] {
        let error = parse(step).expect_err(step);
        assert!(error.starts_with("f:5: ") && error.contains(expected) && error.len() < 250, "{error}");
    }
}

#[test]
fn a_step_is_written_as_it_is_read() {
    let text = r#"{ after = "1500us", do = "get A", via = "m2", expect = "ok", within = "2s", background = true }"#;
    assert_eq!(parse(text).expect("valid").steps[1].to_string(), text);
}

#[test]
fn only_a_restart_without_a_duration_is_waited_for() {
    for (text, expected) in [("restart m1", true), ("restart m1 for 1s", false), ("restart m1\tfor\t1s", false)] {
        let command = Command::parse(text, &Variables::new());
        assert!(matches!(command, Ok(Command::Fault { is_awaited, .. }) if is_awaited == expected), "{text}");
    }
}

#[test]
fn an_operators_step_selects_the_server_level_but_a_wipe_alone_does_not() {
    let has_operator = |steps: &str| parse(steps).expect(steps).has_operator_steps();
    assert!(has_operator("'backup'") && has_operator("'stop m1', 'start m1 with --auto-replace'"));
    assert!(!has_operator("'wipe m1'") && has_operator("'wipe m1']\nserver = {}\nlinks = ["));
    assert!(parse("'backup']\nprogram = {}\nlinks = [").is_err_and(|error| error.contains("not supported with")));
}

#[test]
fn a_released_sequence_is_read_as_steps() {
    let text = "name = 'a'\nnodes = 3\nserver.operator.sequence = [
        'copy m1', 'start m1 with list=m1', 'wait m1', 'image m1', 'start m1', 'kill m2 with token=2 existing',
        'sleep 1500ms', 'copy m2', 'add m2', 'restore m2', 'wipe m1', 'expect m2']";
    let scenario = Scenario::parse("", text).expect("valid");
    let expected = [
        r#"{ do = "wipe all" }"#,
        r#"{ do = "start m1 with --initial-cluster=m1" }"#,
        r#"{ until = "m1 ready", expect = "any", within = "15s" }"#,
        r#"{ do = "image m1" }"#,
        r#"{ do = "stop m1" }"#,
        r#"{ do = "start m1" }"#,
        r#"{ do = "kill m2" }"#,
        r#"{ do = "sleep 1500ms" }"#,
        r#"{ do = "copy m1 to m2" }"#,
        r#"{ do = "member add m2", expect = "any" }"#,
        r#"{ do = "restore m2 with --initial-cluster-token=2 --initial-cluster-state=existing", expect = "any" }"#,
        r#"{ do = "stop m1" }"#,
        r#"{ do = "wipe m1" }"#,
        r#"{ until = "m2 ready" }"#,
    ];
    assert_eq!(Vec::from_iter(scenario.steps.iter().map(Step::to_string)), expected);
    assert_eq!((scenario.first_step_problem(), scenario.steps[13].line), (None, Some(5)));
}
