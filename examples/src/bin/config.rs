//! A configuration store with change history, change notifications and rollback.
//!
//! ```text
//! cargo run -p detcd-examples --bin config listen shop/          # in one terminal
//! cargo run -p detcd-examples --bin config set shop/rate 7       # in another one, more than once
//! cargo run -p detcd-examples --bin config history shop/rate     # the revisions of its values
//! cargo run -p detcd-examples --bin config rollback shop/rate 2  # the value that it had at revision 2
//! ```
//!
//! Updates use compare-and-swap: with `--seen 5`, a key is changed only if it was last modified at revision 5.

use clap::{Parser, Subcommand};
use detcd_examples::{AppError, Cluster, Pairs, a_few_times, follow, print_line, retry_while};
use etcd_client::{Client, Compare, CompareOp, Error, GetOptions, KeyValue, Txn, TxnOp, TxnOpResponse};
use tonic::Code;

/// Store configuration values, watch them, list their history and roll them back.
#[derive(Parser)]
pub(crate) struct Options {
    #[command(flatten)]
    cluster: Cluster,
    /// Change the key only if it was last modified at this revision; 0 requires that it does not exist.
    #[arg(long, global = true, value_name = "REVISION")]
    seen: Option<i64>,
    #[command(subcommand)]
    action: Action,
}

#[derive(Subcommand)]
enum Action {
    /// Set a key to a new value.
    Set { key: String, value: String },
    /// List the past values of a key, newest first.
    History { key: String },
    /// Restore the value that a key had at a revision.
    Rollback { key: String, revision: i64 },
    /// Print the keys under a prefix, then watch them and print every change.
    Listen { prefix: String },
}

#[tokio::main]
async fn main() -> Result<(), AppError> {
    let options = Options::parse();
    run(options.cluster.client().await?, options).await
}

pub(crate) async fn run(mut client: Client, options: Options) -> Result<(), AppError> {
    match options.action {
        Action::Set { key, value } => replace(&mut client, &key, value.as_bytes(), options.seen).await,
        Action::History { key } => history(&mut client, &key).await,
        Action::Rollback { key, revision } => {
            let Some(old) = value_at(&mut client, &key, revision).await? else {
                return Err(AppError(format!("{key} had no value at revision {revision}")));
            };
            replace(&mut client, &key, old.value(), options.seen).await
        }
        Action::Listen { prefix } => {
            let mut before = Pairs::new();
            Ok(follow(&mut client, &prefix, |now| print_changes(&mut before, now)).await?)
        }
    }
}

/// Reads a key at a revision; revision 0 means the latest.
async fn value_at(client: &mut Client, key: &str, revision: i64) -> Result<Option<KeyValue>, Error> {
    let at = GetOptions::new().with_revision(revision);
    let found = retry_while(a_few_times(), async || client.get(key, Some(at.clone())).await).await?;
    Ok(found.kvs().first().cloned())
}

/// Writes the value with a compare-and-swap transaction, so that a concurrent update is not overwritten.
async fn replace(client: &mut Client, key: &str, value: &[u8], seen: Option<i64>) -> Result<(), AppError> {
    let seen = match seen {
        Some(revision) => revision,
        None => value_at(client, key, 0).await?.map_or(0, |kv| kv.mod_revision()),
    };
    let txn = Txn::new()
        .when([Compare::mod_revision(key, CompareOp::Equal, seen)])
        .and_then([TxnOp::put(key, value, None)])
        .or_else([TxnOp::get(key, None)]);
    let answer = retry_while(a_few_times(), async || client.txn(txn.clone()).await).await?;
    let newest = match answer.op_responses().first() {
        Some(TxnOpResponse::Get(found)) => found.kvs().first().cloned(),
        _ => None,
    };
    let revision = match newest {
        // The response to an earlier attempt may have been lost. Then the key already has our value.
        Some(newest) if newest.value() == value => newest.mod_revision(),
        Some(newest) => {
            let (revision, value) = (newest.mod_revision(), String::from_utf8_lossy(newest.value()));
            return Err(AppError(format!("{key} has changed: revision {revision} is {value}")));
        }
        None if !answer.succeeded() => return Err(AppError(format!("{key} has changed: it was deleted"))),
        None => answer.header().map_or(0, |header| header.revision()),
    };
    print_line(format!("revision {revision}: {}", String::from_utf8_lossy(value)));
    Ok(())
}

/// Prints the key's values from newest to oldest, back to its creation or to the compacted revision.
async fn history(client: &mut Client, key: &str) -> Result<(), AppError> {
    let mut revision = 0;
    loop {
        let kv = match value_at(client, key, revision).await {
            Ok(Some(kv)) => kv,
            Ok(None) => return Err(AppError(format!("{key} has no value"))),
            Err(Error::GRpcStatus(status)) if status.code() == Code::OutOfRange && revision > 0 => {
                print_line("older revisions are compacted");
                return Ok(());
            }
            Err(error) => return Err(error.into()),
        };
        print_line(format!("revision {}: {}", kv.mod_revision(), String::from_utf8_lossy(kv.value())));
        if kv.version() == 1 {
            return Ok(());
        }
        revision = kv.mod_revision() - 1;
    }
}

fn print_changes(before: &mut Pairs, now: &Pairs) {
    for (key, value) in now.iter().filter(|(key, value)| before.get(*key) != Some(*value)) {
        print_line(format!("{key} = {value}"));
    }
    for key in before.keys().filter(|key| !now.contains_key(*key)) {
        print_line(format!("{key} is gone"));
    }
    before.clone_from(now);
}
