//! Reads the values of watch events from disk. An event is never skipped: its stream waits for a repair, and ends if
//! that takes too long. Clients then resume their watchers, on any member.

use std::sync::Arc;
use std::time::Duration;

use detcd_core::state_machine::Unreadable;
use detcd_core::watch::{SharedEvent, WatchMessage};

use crate::driver::calls::Calls;

const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Returns whether `message` must be encoded through [`with_values`].
pub(super) fn reads_disk(message: &WatchMessage) -> bool {
    message.events().iter().any(SharedEvent::reads_disk)
}

/// Calls `encode` while the values of the events are in memory. If one has to be read, that is on a blocking thread.
///
/// # Errors
/// Fails if a value cannot be read within the request timeout.
pub(super) async fn with_values<T: Send + 'static>(
    calls: &Arc<Calls>,
    message: WatchMessage,
    encode: fn(WatchMessage) -> T,
) -> Result<T, Box<Unreadable>> {
    if let Some(_held) = message.events().iter().map(SharedEvent::held).collect::<Option<Vec<_>>>() {
        return Ok(encode(message));
    }
    let deadline = calls.host().now() + calls.timeout();
    loop {
        let message = message.clone();
        let current = calls.view();
        let keeper = Arc::clone(calls);
        let attempt = move || {
            let held: Result<Vec<_>, _> = message.events().iter().map(|event| event.load(&current)).collect();
            let held = held?.concat();
            keeper.keep_values(held.clone());
            Ok(encode(message))
        };
        match calls.read_disk(attempt).await {
            Err(_) if calls.host().now() < deadline => calls.host().sleep(RETRY_INTERVAL).await,
            result => return result,
        }
    }
}
