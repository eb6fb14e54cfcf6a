//! Minimal put and get calls to real members, and polling for a condition with a timeout.

use std::time::{Duration, Instant};

use etcd_client::{Client, Error, GetOptions};

/// How long anything may take that has to happen.
pub const WITHIN: Duration = Duration::from_secs(30);

/// Writes `value` at the key that these tests share.
///
/// # Errors
/// What the member answers.
pub async fn put(url: &str, value: &str) -> Result<(), Error> {
    answered(async { Client::connect([url], None).await?.put("k", value, None).await.map(drop) }).await
}

/// What the member has in its own store, whatever the others have.
///
/// # Errors
/// What the member answers.
pub async fn own_value(url: &str) -> Result<Option<String>, Error> {
    let own = GetOptions::new().with_serializable();
    let found = answered(async { Client::connect([url], None).await?.get("k", Some(own)).await }).await?;
    Ok(found.kvs().first().map(|kv| kv.value_str().expect("text").to_owned()))
}

/// A member may refuse, but not leave its client without a word.
async fn answered<T>(call: impl Future<Output = T>) -> T {
    tokio::time::timeout(WITHIN, call).await.expect("the member answers, or ends the connection")
}

/// Asks until it is so.
///
/// # Panics
/// It is not, within [`WITHIN`].
pub fn wait_for(what: &str, is_there: impl Fn() -> bool) {
    let start = Instant::now();
    while !is_there() {
        assert!(start.elapsed() < WITHIN, "waited in vain for {what}");
        std::thread::sleep(Duration::from_millis(20));
    }
}
