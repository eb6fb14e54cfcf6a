//! Leader election: one process leads and publishes its progress, the others observe it, and one takes over if it
//! fails.
//!
//! ```text
//! cargo run -p detcd-examples --bin leader ann      # leads
//! cargo run -p detcd-examples --bin leader bob      # in another terminal: follows, until ann is stopped or killed
//! ```
//!
//! Ctrl-C makes the leader resign, and the next candidate takes over at once. After `kill -9`, it has to wait until the
//! leader's lease expires.

use std::time::Duration;

use clap::Parser;
use detcd_examples::{AppError, Cluster, Lease, print_line, retry_while, stopped};
use etcd_client::{Client, ProclaimOptions};
use tokio::time::sleep;

const ELECTION: &str = "leader";

/// Campaign in a leader election, and print what the current leader proclaims.
#[derive(Parser)]
pub(crate) struct Options {
    #[command(flatten)]
    cluster: Cluster,
    /// Name of this candidate.
    name: String,
    /// Lease TTL in seconds: how long the others wait before they replace a leader that died.
    #[arg(long, default_value_t = 5)]
    ttl: u32,
}

#[tokio::main]
async fn main() -> Result<(), AppError> {
    let options = Options::parse();
    run(options.cluster.client().await?, options).await
}

pub(crate) async fn run(client: Client, options: Options) -> Result<(), AppError> {
    let mut latest = None;
    tokio::select! {
        biased;
        () = campaign_forever(&client, &options, &mut latest) => {}
        () = follow_the_leader(client.clone()) => {}
        stop = stopped() => stop?,
    }
    // The leader's key is attached to its lease, so revoking the lease resigns.
    if let Some(lease) = latest {
        lease.revoke().await;
    }
    Ok(())
}

async fn campaign_forever(client: &Client, options: &Options, latest: &mut Option<Lease>) {
    loop {
        let ended = match Lease::grant(client, options.ttl).await {
            Ok(lease) => {
                *latest = Some(lease.clone());
                tokio::select! {
                    biased;
                    ended = lead(client.clone(), &lease, &options.name) => ended,
                    // If the lease may have expired, `lead` is canceled at once.
                    () = lease.clone().keep() => Ok(()),
                }
            }
            Err(error) => Err(error.into()),
        };
        let why = ended.err().unwrap_or_else(|| AppError("the lease has expired, or may have".into()));
        eprintln!("{} does not lead: {why:?}", options.name);
    }
}

/// Campaigns until elected, then leads for as long as the lease is certainly valid.
async fn lead(mut client: Client, lease: &Lease, name: &str) -> Result<(), AppError> {
    let words = format!("{name} leads");
    let won =
        retry_while(|| lease.is_valid(), async || client.campaign(ELECTION, words.as_str(), lease.id).await).await?;
    let Some(leader) = won.leader() else { return Err(AppError("the campaign response has no leader key".into())) };
    let as_leader = ProclaimOptions::new().with_leader(leader.clone());
    for step in 1.. {
        // The leader's exclusive work goes here. Check the lease before each step, because another process may have
        // become the leader while this one was paused.
        if !lease.is_valid() {
            break;
        }
        // A retry may proclaim the same value twice, and a delayed attempt may overwrite a later value. If that
        // matters, make the write conditional as `lock.rs` does.
        let words = format!("{name} is at step {step}");
        retry_while(|| lease.is_valid(), async || client.proclaim(words.as_str(), Some(as_leader.clone())).await)
            .await?;
        sleep(Duration::from_millis(500)).await;
    }
    Ok(())
}

/// Prints every value that the current leader proclaims. The leader runs this, too.
async fn follow_the_leader(mut client: Client) {
    loop {
        // `Observe` starts with the current value, so the stream can be reopened at any time.
        if let Ok(mut proclamations) = client.observe(ELECTION).await {
            while let Ok(Some(said)) = proclamations.message().await {
                print_line(said.kv().map_or("".into(), |kv| String::from_utf8_lossy(kv.value())));
            }
        }
        sleep(Duration::from_millis(500)).await;
    }
}
