//! Tests joining a cluster whose members have different member lists.

use std::sync::Arc;

use detcd_core::state_machine::StateMachine;
use detcd_core::{NodeStatus, Phase};

use super::*;
use crate::config::flags::{self, Command};
use crate::net::port::{Acceptor, Port};
use crate::peers::{Inbound, Outboxes};
use crate::runtime::dns::mock::Zone;
use crate::runtime::driver::Published;
use crate::runtime::host::Host;
use crate::runtime::host::Task;
use crate::runtime::inbox::Inbox;

const CLUSTER: ClusterId = ClusterId(0xc1);
const OWN_URL: &str = "http://own:1";

/// Starts a peer on a free port whose member list is `members`, each with its ID, name and peer URL.
async fn knows(host: &Host, members: &[(u64, &str, &str)]) -> (String, Task) {
    let member = |(id, name, url): &(u64, &str, &str)| {
        let (name, peer_urls) = (name.to_string(), vec![url.to_string()]);
        Member { id: NodeId(*id), name, peer_urls }
    };
    let members: Vec<Member> = members.iter().map(member).collect();
    let status = NodeStatus { member: NodeId(1), ..NodeStatus::of_phase(Phase::Serving) };
    let published = Published::new(StateMachine::genesis(CLUSTER, &members).view(), status);
    let inbound = Inbound::new(host.clone(), Arc::new(published), Arc::new(Inbox::default()), Outboxes::default());
    let listener = host.listen(&Url::parse("http://127.0.0.1:0").expect("a URL")).await.expect("a free port");
    let url = format!("http://{}", listener.address().expect("an address"));
    (url, host.spawn(inbound.serve(Port { listener, acceptor: Acceptor::Plain })))
}

/// Returns the configuration of the empty member `own`, which joins the peers at `others`.
fn joins(others: &[&str], own_url: &str) -> Config {
    let named: Vec<String> = (1..).zip(others).map(|(number, url)| format!("other{number}={url},")).collect();
    let line = format!(
        "--name own --data-dir /nowhere/own --initial-advertise-peer-urls {own_url} --initial-cluster {}own={own_url} \
        --initial-cluster-state existing",
        named.concat()
    );
    match flags::parse(line.split_whitespace().map(String::from), []) {
        Ok(Command::Run(given)) => Config::new(&given).expect("a configuration"),
        other => panic!("{line}: {other:?}"),
    }
}

#[tokio::test]
async fn a_lagging_peer_does_not_keep_a_member_from_joining() {
    let (host, _) = Zone::host(&[]);
    // The first peer still lists the former member that had this URL.
    let (lags, _lags) = knows(&host, &[(1, "other1", "http://a:1"), (7, "gone", OWN_URL)]).await;
    let (leads, _leads) = knows(&host, &[(1, "other1", "http://a:1"), (8, "", OWN_URL)]).await;
    let joining = Joining::begin(&joins(&[&lags, &leads], OWN_URL), &Dialer::plain(&host)).await.expect("it is added");
    assert_eq!(joining.map(|joining| (joining.cluster, joining.own)), Some((CLUSTER, NodeId(8))));
    let refused =
        Joining::begin(&joins(&[&lags], OWN_URL), &Dialer::plain(&host)).await.expect_err("it has been there before");
    assert!(matches!(refused, JoinError::Bootstrapped(NodeId(7))), "{refused}");
}

#[tokio::test]
async fn a_member_that_has_joined_keeps_its_id_wherever_it_listens_later() {
    let (host, _) = Zone::host(&[]);
    let (other, _other) = knows(&host, &[(1, "other1", "http://a:1"), (8, "", OWN_URL)]).await;
    let joining = Joining::begin(&joins(&[&other], OWN_URL), &Dialer::plain(&host))
        .await
        .expect("it is added")
        .expect("it joins");
    let from_saved =
        Joining::from_saved(&joining.member_list, &joins(&[&other], "http://moved:1")).expect("it is known");
    assert_eq!(from_saved, joining);
}

#[tokio::test]
async fn a_member_joins_under_another_name_for_its_address_and_past_a_silent_peer() {
    let (host, _) = Zone::host(&[("own", &["10.0.0.2"]), ("gone", &["10.0.0.2"])]);
    let silent = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let silent = format!("http://{}", silent.local_addr().expect("an address"));
    let members = [(1, "other1", "http://a:1"), (7, "gone", "http://gone:1"), (8, "", "http://10.0.0.2:1")];
    let (other, _other) = knows(&host, &members).await;
    let (config, dialer) = (joins(&[&silent, &other], OWN_URL), Dialer::plain(&host));
    let joining = host.within(Duration::from_secs(4), Joining::begin(&config, &dialer)).await;
    assert_eq!(
        joining.expect("no timeout is awaited").expect("it is added").map(|joining| joining.own),
        Some(NodeId(8))
    );
}
