//! A distributed lock with fencing: every write checks, in the same transaction, that the writer still holds the lock.
//!
//! ```text
//! cargo run -p detcd-examples --bin lock ann      # counts up while it has the lock
//! cargo run -p detcd-examples --bin lock bob      # in another terminal: waits for ann, then goes on counting
//! ```
//!
//! A lock alone does not guarantee mutual exclusion. Suspend ann with Ctrl-Z until bob counts, then resume her with
//! `fg`: she still believes that she holds the lock. Her next write fails, because its transaction requires that her
//! lock key still exists.

use std::time::Duration;

use clap::Parser;
use detcd_examples::{AppError, Cluster, Lease, a_few_times, print_line, retry_while, stopped};
use etcd_client::{Client, Compare, CompareOp, LockOptions, Txn, TxnOp};
use tokio::time::sleep;

const LOCK: &str = "counting";
const COUNTER: &str = "counter";

/// Acquire a distributed lock, and increment a counter while holding it.
#[derive(Parser)]
pub(crate) struct Options {
    #[command(flatten)]
    cluster: Cluster,
    /// Name of this process, used in its output.
    name: String,
    /// Number of increments before the lock is released.
    #[arg(long, default_value_t = 20)]
    writes: i64,
    /// Lease TTL in seconds: how long others wait for the lock if its holder dies.
    #[arg(long, default_value_t = 5)]
    ttl: u32,
}

#[tokio::main]
async fn main() -> Result<(), AppError> {
    let options = Options::parse();
    run(options.cluster.client().await?, options).await
}

pub(crate) async fn run(mut client: Client, options: Options) -> Result<(), AppError> {
    let lease = Lease::grant(&client, options.ttl).await?;
    // The keepalive's result is not checked. If the lease expires, the lock key is deleted and the next write fails.
    let keeper = tokio::spawn(lease.clone().keep());
    let done = tokio::select! {
        biased;
        done = count(&mut client, &lease, &options) => done,
        stop = stopped() => Ok(stop?),
    };
    // Releases the lock, or the place in the queue. If the revocation fails, the lease must be left to expire.
    keeper.abort();
    lease.revoke().await;
    done
}

async fn count(client: &mut Client, lease: &Lease, options: &Options) -> Result<(), AppError> {
    let name = &options.name;
    // A retry with the same lease keeps its place in the queue.
    let with_lease = LockOptions::new().with_lease(lease.id);
    let lock = retry_while(|| lease.is_valid(), async || client.lock(LOCK, Some(with_lease.clone())).await).await?;
    let found = retry_while(a_few_times(), async || client.get(lock.key(), None).await).await?;
    let Some(held) = found.kvs().first() else {
        return Err(AppError(format!("{name} lost the lock right after acquiring it")));
    };
    let is_held = Compare::create_revision(lock.key(), CompareOp::Equal, held.create_revision());
    print_line(format!("{name} has the lock"));

    let found = retry_while(a_few_times(), async || client.get(COUNTER, None).await).await?;
    // Each write increments the key's version, so the version equals the counter.
    let counted = found.kvs().first().map_or(0, |kv| kv.version());
    for number in counted + 1..=counted + options.writes {
        // If a response is lost, the write is retried, and the first attempt may still be applied, even after later
        // writes. Comparing the version makes each write take effect at most once.
        let turn = Compare::version(COUNTER, CompareOp::Equal, number - 1);
        let write = Txn::new().when([turn]).and_then([TxnOp::put(COUNTER, number.to_string(), None)]);
        let proven = Txn::new().when([is_held.clone()]).and_then([TxnOp::txn(write)]);
        if !retry_while(a_few_times(), async || client.txn(proven.clone()).await).await?.succeeded() {
            return Err(AppError(format!("{name} has lost the lock and may not write {number}")));
        }
        print_line(format!("{name} counts {number}"));
        sleep(Duration::from_millis(500)).await;
    }
    Ok(())
}
