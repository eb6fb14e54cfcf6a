//! Minimal put and get calls to real members, and polling for a condition with a timeout.

use std::time::{Duration, Instant};

use etcd_client::{Client, Error, GetOptions};

/// The timeout for anything that is expected to happen.
pub const WITHIN: Duration = Duration::from_secs(30);

/// Writes `value` to the key that these tests share.
///
/// # Errors
/// Returns the member's or the transport's error.
pub async fn put(url: &str, value: &str) -> Result<(), Error> {
    answered(async { Client::connect([url], None).await?.put("k", value, None).await.map(drop) }).await
}

/// Reads the shared key from the member's local store, with a serializable read.
///
/// # Errors
/// Returns the member's or the transport's error.
pub async fn own_value(url: &str) -> Result<Option<String>, Error> {
    let own = GetOptions::new().with_serializable();
    let found = answered(async { Client::connect([url], None).await?.get("k", Some(own)).await }).await?;
    Ok(found.kvs().first().map(|kv| kv.value_str().expect("text").to_owned()))
}

/// Awaits `call`, and panics if it hangs. A member may return an error, but it must respond.
async fn answered<T>(call: impl Future<Output = T>) -> T {
    tokio::time::timeout(WITHIN, call).await.expect("the member answers, or ends the connection")
}

/// Polls until `is_there` returns true.
///
/// # Panics
/// If that takes longer than [`WITHIN`].
pub fn wait_for(what: &str, mut is_there: impl FnMut() -> bool) {
    let start = Instant::now();
    while !is_there() {
        assert!(start.elapsed() < WITHIN, "waited in vain for {what}");
        std::thread::sleep(Duration::from_millis(20));
    }
}
