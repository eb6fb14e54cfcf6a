//! A memory budget shared by all connections. It covers partly received requests, messages that the service has not
//! read, and responses that clients have not read. HTTP/2 flow control alone would allow many times the machine's
//! memory.
//!
//! While the total is within the budget, no connection is limited. Beyond it, each is entitled to an equal share, and
//! one that holds more is paused, loses a request, or is closed. So a client that hoards memory cannot harm the others.
//!
//! Long parts of responses may be the same bytes for many clients. Those count once towards the total, and in full
//! towards the share of each connection.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Smaller changes are not reported, to limit contention on the shared counter.
const REPORT_THRESHOLD_BYTES: usize = 4 << 10;
/// Requests may take 1/N of the budget whatever responses hold, so that readers cannot get a writer refused.
const REQUEST_PARTS: usize = 4;

/// The address and the length of bytes that are alive.
type Location = (usize, usize);

/// The memory budget that all connections share, and their current usage.
#[derive(Debug)]
pub struct Memory {
    bytes_max: usize,
    bytes: AtomicUsize,
    /// The part of `bytes` that requests take.
    request_bytes: AtomicUsize,
    /// The number of holders of each shared part. The order is never used.
    holders: Mutex<BTreeMap<Location, usize>>,
    connections: AtomicUsize,
    is_scarce: AtomicBool,
}

/// One connection's usage of the budget. It is released on drop.
#[derive(Debug)]
pub(crate) struct Usage {
    memory: Arc<Memory>,
    bytes: usize,
    request_bytes: usize,
    /// What the connection holds beside `bytes`, under a [`SharedCharge`].
    shared_bytes: usize,
}

/// One holder's claim on a part of a response. The budget is charged for as long as there is any.
#[derive(Debug)]
pub(crate) struct SharedCharge {
    memory: Arc<Memory>,
    location: Location,
}

impl Memory {
    /// Creates a budget of `bytes_max` bytes.
    pub fn new(bytes_max: usize) -> Arc<Memory> {
        Arc::new(Memory {
            bytes_max,
            bytes: 0.into(),
            request_bytes: 0.into(),
            holders: Mutex::default(),
            connections: 0.into(),
            is_scarce: false.into(),
        })
    }

    fn holders(&self) -> MutexGuard<'_, BTreeMap<Location, usize>> {
        self.holders.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns whether requests take more than what is reserved for them.
    pub(crate) fn has_many_requests(&self) -> bool {
        self.request_bytes.load(Ordering::Relaxed) > self.bytes_max / REQUEST_PARTS
    }

    /// Says whether the process is low on memory. Connections then lose what they hold for a client that does not read,
    /// even within the budget.
    pub fn set_scarce(&self, is_scarce: bool) {
        self.is_scarce.store(is_scarce, Ordering::Relaxed);
    }

    pub(crate) fn is_scarce(&self) -> bool {
        self.is_scarce.load(Ordering::Relaxed)
    }

    /// Returns the size of the budget.
    pub fn budget_bytes(&self) -> usize {
        self.bytes_max
    }

    /// Changes a charge from `before` to `after` bytes. A service uses this for what it holds on behalf of clients.
    pub fn adjust(&self, before: usize, after: usize) {
        self.bytes.fetch_add(after.wrapping_sub(before), Ordering::Relaxed);
    }

    /// Returns the bytes that all connections currently hold, accurate to 4 KiB per connection.
    pub fn held_bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }
}

impl SharedCharge {
    /// Charges `part`, unless another holder has. It must outlive the charge.
    pub(crate) fn new(memory: &Arc<Memory>, part: &[u8]) -> SharedCharge {
        let location = (part.as_ptr().addr(), part.len());
        let mut holders = memory.holders();
        let count = holders.entry(location).or_default();
        *count += 1;
        if *count == 1 {
            memory.adjust(0, part.len());
        }
        SharedCharge { memory: Arc::clone(memory), location }
    }
}

impl Drop for SharedCharge {
    fn drop(&mut self) {
        let mut holders = self.memory.holders();
        let count = holders.get_mut(&self.location).expect("a charge is counted");
        *count -= 1;
        if *count == 0 {
            holders.remove(&self.location);
            self.memory.adjust(self.location.1, 0);
        }
    }
}

impl Usage {
    /// Registers a new connection with the budget.
    pub(crate) fn new(memory: &Arc<Memory>) -> Usage {
        memory.connections.fetch_add(1, Ordering::Relaxed);
        Usage { memory: Arc::clone(memory), bytes: 0, request_bytes: 0, shared_bytes: 0 }
    }

    /// Sets the connection's usage. The shared total is updated only if the change is large enough.
    pub(crate) fn set(&mut self, bytes: usize) {
        if bytes.abs_diff(self.bytes) >= REPORT_THRESHOLD_BYTES {
            self.report(bytes);
        }
    }

    /// Like [`Usage::set`], and says how much of that requests take, and what else the connection holds that is shared.
    pub(crate) fn set_in_detail(&mut self, bytes: usize, request_bytes: usize, shared_bytes: usize) {
        self.set(bytes);
        self.shared_bytes = shared_bytes;
        if request_bytes.abs_diff(self.request_bytes) >= REPORT_THRESHOLD_BYTES {
            self.report_requests(request_bytes);
        }
    }

    fn report_requests(&mut self, bytes: usize) {
        self.memory.request_bytes.fetch_add(bytes.wrapping_sub(self.request_bytes), Ordering::Relaxed);
        self.request_bytes = bytes;
    }

    fn report(&mut self, bytes: usize) {
        self.memory.adjust(self.bytes, bytes);
        self.bytes = bytes;
    }

    /// Returns whether the budget is exhausted and this connection holds more than its equal share.
    pub(crate) fn exceeds_share(&self) -> bool {
        self.memory.held_bytes() > self.memory.bytes_max && self.bytes + self.shared_bytes > self.share_bytes()
    }

    pub(crate) fn share_bytes(&self) -> usize {
        self.memory.bytes_max / self.memory.connections.load(Ordering::Relaxed).max(1)
    }
}

impl Drop for Usage {
    fn drop(&mut self) {
        self.report(0);
        self.report_requests(0);
        self.memory.connections.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_connection_above_its_share_is_limited() {
        let memory = Memory::new(1_000_000);
        let [mut hoarder, mut modest] = [(); 2].map(|()| Usage::new(&memory));
        hoarder.set(1_000_000);
        assert!(!hoarder.exceeds_share(), "nobody else wants it");
        modest.set(300_000);
        assert_eq!((hoarder.exceeds_share(), modest.exceeds_share()), (true, false));
        hoarder.set(600_000);
        assert!(!hoarder.exceeds_share());
        modest.set(100_000);
        modest.set(101_000);
        drop(hoarder);
        assert_eq!(memory.held_bytes(), 100_000);
        drop(modest);
        assert_eq!(memory.held_bytes(), 0);
    }

    #[test]
    fn a_shared_part_is_charged_once_until_its_last_holder_is_gone() {
        let memory = Memory::new(1_000_000);
        let parts = [vec![0; 100_000], vec![0; 100_000]];
        let mut charges = Vec::from_iter([0, 1, 0, 0].map(|part| SharedCharge::new(&memory, &parts[part])));
        for expected in [200_000, 200_000, 200_000, 100_000, 0] {
            assert_eq!(memory.held_bytes(), expected);
            charges.pop();
        }
        assert!(memory.holders().is_empty());
    }
}
