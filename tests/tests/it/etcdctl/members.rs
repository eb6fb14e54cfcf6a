//! `member` and `endpoint`.

use super::tool::{wait_until, with_etcdctl};

#[test]
fn members_and_their_state_are_shown() {
    with_etcdctl(|etcdctl| {
        let mut expected: Vec<String> = Vec::new();
        for member in etcdctl.cluster.members() {
            // The id is a hash of the peer URLs and the token, which differ from run to run.
            expected.push(format!("started, {}, {}, {}, false", member.name(), member.peer_url(), member.client_url()));
        }
        let listed = || {
            let said = etcdctl.says(&["member", "list"]);
            let without_ids = said.lines().filter_map(|line| line.split_once(", ")).map(|(_id, rest)| rest.to_owned());
            let mut lines: Vec<String> = without_ids.collect();
            lines.sort();
            lines
        };
        // A member is told by the log what another publishes of itself, which may take a moment.
        wait_until("the members are listed", || {
            let listed = listed();
            (listed == expected).then_some(()).ok_or_else(|| listed.join("\n"))
        });
        wait_until("all are healthy", || {
            // It tells on stderr, or on stdout, by its version.
            let said = etcdctl.start(&["endpoint", "health"]).all_that_is_said();
            let count = said.matches("is healthy: successfully committed proposal").count();
            (count == 3).then_some(()).ok_or(said)
        });
        // Without `http://`: for this one command etcdctl 3.4 makes a URL the authority of its requests. It asks one
        // after the other, and an election may come in between.
        let bare = format!("--endpoints={}", etcdctl.cluster.endpoints().join(",").replace("http://", ""));
        wait_until("one member leads, in the same term for all", || {
            let said = etcdctl.says(&["endpoint", "status", &bare]);
            let lines: Vec<Vec<&str>> = said.lines().map(|line| line.split(", ").collect()).collect();
            assert_eq!(lines.len(), 3, "{said}");
            assert!(lines.iter().all(|fields| fields[2] == "3.7.4"), "{said}");
            // Newer ones tell more about sizes before they come to whether the member leads, whether it learns, and its
            // term.
            let leads = lines[0].iter().position(|field| ["true", "false"].contains(field)).expect("it is told");
            let one_leads = lines.iter().filter(|fields| fields[leads] == "true").count() == 1;
            let one_term = lines.iter().all(|fields| fields[leads + 2] == lines[0][leads + 2]);
            (one_leads && one_term).then_some(()).ok_or(said)
        });
    });
}

#[test]
fn leadership_goes_to_the_member_that_is_named() {
    with_etcdctl(|etcdctl| {
        // Who leads, and who follows, as long as nobody is elected in between.
        wait_until("another member leads", || {
            let said = etcdctl.says(&["endpoint", "status", "-w", "json"]);
            let told: serde_json::Value = serde_json::from_str(&said).expect("JSON");
            let members = told.as_array().expect("a list").iter().map(|endpoint| &endpoint["Status"]);
            let follower = members.clone().map(|status| status["header"]["member_id"].as_u64().expect("a number"));
            let leader = members.clone().next().expect("three")["leader"].as_u64().expect("a number");
            let follower = follower.into_iter().find(|member| *member != leader).expect("two follow");
            let said = etcdctl.start(&["move-leader", &format!("{follower:x}")]).all_that_is_said();
            said.contains(&format!("Leadership transferred from {leader:x} to {follower:x}")).then_some(()).ok_or(said)
        });
    });
}
