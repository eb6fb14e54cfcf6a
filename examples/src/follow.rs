//! Mirrors all keys under a prefix with a range read followed by a watch.

use std::collections::BTreeMap;

use etcd_client::{Client, Error, EventType, GetOptions, KeyValue, WatchOptions};

use crate::retry_while;

/// The key-value pairs under a prefix.
pub type Pairs = BTreeMap<String, String>;

/// Calls `on_change` with all pairs under `prefix`: once at the start, and again after every change. Resumes the watch
/// after a lost connection, and reads everything again after a compaction.
///
/// # Errors
/// Returns only if a member rejects a request with an error that is not retryable.
pub async fn follow(client: &mut Client, prefix: &str, mut on_change: impl FnMut(&Pairs)) -> Result<(), Error> {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let pair = |kv: &KeyValue| (text(kv.key()), text(kv.value()));
    loop {
        let found =
            retry_while(|| true, async || client.get(prefix, Some(GetOptions::new().with_prefix())).await).await?;
        let mut pairs: Pairs = found.kvs().iter().map(pair).collect();
        let mut next = found.header().map_or(0, |header| header.revision()) + 1;
        on_change(&pairs);
        let mut is_compacted = false;
        while !is_compacted {
            let options = WatchOptions::new().with_prefix().with_start_revision(next);
            let mut watch = retry_while(|| true, async || client.watch(prefix, Some(options.clone())).await).await?;
            // If the connection is lost, the next watch resumes after the last event received.
            while let Ok(Some(response)) = watch.message().await {
                if response.canceled() {
                    is_compacted = true;
                    break;
                }
                for event in response.events() {
                    let Some(kv) = event.kv() else { continue };
                    next = kv.mod_revision() + 1;
                    let (key, value) = pair(kv);
                    match event.event_type() {
                        EventType::Put => pairs.insert(key, value),
                        EventType::Delete => pairs.remove(&key),
                    };
                }
                if !response.events().is_empty() {
                    on_change(&pairs);
                }
            }
        }
    }
}
