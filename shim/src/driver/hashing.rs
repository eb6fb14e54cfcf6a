//! Computes the node's MVCC hashes in the background.
//!
//! Each compaction hashes the whole store. A low thread priority is not enough to keep that from delaying writes on a
//! busy machine, so the thread also pauses while entries are applied, unless the hash is urgent.

use std::sync::Arc;

use detcd_core::Input;
use detcd_core::effect::HashWork;
use tokio::sync::mpsc;

use super::Published;
use super::inbox::Inbox;
use super::lanes::Pace;
use crate::os::host::Host;

/// While entries are being applied, hashing uses at most 1/N of a CPU.
const TIME_PER_WORK: u32 = 32;
const RECORDS_PER_SLICE: usize = 256;

/// Computes each hash in `queue`, and passes it to the node. Needs a dedicated thread.
pub(crate) async fn run(
    host: Host,
    mut queue: mpsc::UnboundedReceiver<HashWork>,
    published: Arc<Published>,
    inbox: Arc<Inbox>,
) {
    host.lower_priority();
    let (status, mut pace) = (published.status(), Pace::default());
    while let Some(work) = queue.recv().await {
        let (mut partial_hashes, mut hash, mut cpu_time) = (work.partial_hashes(), 0, host.cpu_time());
        while let Some(partial) = partial_hashes.by_ref().take(RECORDS_PER_SLICE).last() {
            hash = partial;
            let began = std::mem::replace(&mut cpu_time, host.cpu_time());
            if !published.is_hash_urgent() {
                pace.charge(cpu_time.saturating_sub(began) * TIME_PER_WORK);
                let rest = pace.rest(host.now(), status.borrow().applied);
                if !rest.is_zero() {
                    host.pause(rest).await;
                }
            }
        }
        inbox.enqueue(Input::Hashed { id: work.id, hash }.into());
    }
}
