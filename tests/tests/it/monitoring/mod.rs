//! Tests what an operator sees of real members: their metrics and their logs (`docs/reference/metrics.md`).

mod log;
mod memory;
mod metrics;

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use detcd_tests::calls::wait_for;
use detcd_tests::cluster::{Cluster, ClusterOptions};
use detcd_tests::launch;
use etcd_client::Client;
use serde_json::Value;

fn start(members: usize, flags: &str) -> Cluster {
    let flags = flags.split_whitespace().map(String::from).collect();
    Cluster::start(&ClusterOptions { program: launch::detcd(), members, flags }).expect("the members start")
}

async fn client(cluster: &Cluster, member: usize) -> Client {
    Client::connect([cluster.members()[member].client_url()], None).await.expect("it serves")
}

/// Returns the body of the response to an HTTP GET.
fn get(cluster: &Cluster, member: usize, path: &str) -> String {
    let mut stream = TcpStream::connect(("127.0.0.1", cluster.members()[member].client_port())).expect("it listens");
    stream.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes()).expect("written");
    let mut text = String::new();
    stream.read_to_string(&mut text).expect("a response");
    text.split_once("\r\n\r\n").expect("a head").1.to_string()
}

/// Returns the sum of the series of a metric whose labels contain all of `labels`.
pub fn metric(cluster: &Cluster, member: usize, name: &str, labels: &[&str]) -> f64 {
    let page = get(cluster, member, "/metrics");
    let series = page.lines().filter(|line| line.split(['{', ' ']).next() == Some(name));
    let series = series.filter(|line| labels.iter().all(|label| line.contains(label)));
    series.map(|line| line.rsplit(' ').next().and_then(|value| value.parse::<f64>().ok()).expect("a number")).sum()
}

/// Waits for a log line whose message contains `message` and whose JSON text contains `with`, and returns it.
fn logged(cluster: &Cluster, member: usize, message: &str, with: &str) -> Value {
    let find = || {
        let log = cluster.members()[member].log();
        let mut lines = log.lines().filter(|line| line.contains(with)).flat_map(serde_json::from_str::<Value>);
        lines.find(|line| line["msg"].as_str().is_some_and(|text| text.contains(message)))
    };
    wait_for(&format!("the log line {message:?} with {with:?}"), || find().is_some());
    find().expect("it was there")
}
