//! A memory budget shared by all connections. It covers partly received requests, messages that the service has not
//! read, and responses that clients have not read. HTTP/2 flow control alone would allow many times the machine's
//! memory.
//!
//! While the total is within the budget, no connection is limited. Beyond it, each is entitled to an equal share, and
//! one that holds more is paused, loses a request, or is closed. So a client that hoards memory cannot harm the others.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

/// Smaller changes are not reported, to limit contention on the shared counter.
const REPORT_THRESHOLD_BYTES: usize = 4 << 10;

/// The memory budget that all connections share, and their current usage.
#[derive(Debug)]
pub struct Memory {
    bytes_max: usize,
    bytes: AtomicUsize,
    connections: AtomicUsize,
    is_scarce: AtomicBool,
}

/// One connection's usage of the budget. It is released on drop.
#[derive(Debug)]
pub(crate) struct Usage {
    memory: Arc<Memory>,
    bytes: usize,
}

impl Memory {
    /// Creates a budget of `bytes_max` bytes.
    pub fn new(bytes_max: usize) -> Arc<Memory> {
        Arc::new(Memory { bytes_max, bytes: 0.into(), connections: 0.into(), is_scarce: false.into() })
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

impl Usage {
    /// Registers a new connection with the budget.
    pub(crate) fn new(memory: &Arc<Memory>) -> Usage {
        memory.connections.fetch_add(1, Ordering::Relaxed);
        Usage { memory: Arc::clone(memory), bytes: 0 }
    }

    /// Sets the connection's usage. The shared total is updated only if the change is large enough.
    pub(crate) fn set(&mut self, bytes: usize) {
        if bytes.abs_diff(self.bytes) >= REPORT_THRESHOLD_BYTES {
            self.report(bytes);
        }
    }

    fn report(&mut self, bytes: usize) {
        self.memory.adjust(self.bytes, bytes);
        self.bytes = bytes;
    }

    /// Returns whether the budget is exhausted and this connection holds more than its equal share.
    pub(crate) fn exceeds_share(&self) -> bool {
        self.memory.held_bytes() > self.memory.bytes_max && self.bytes > self.share_bytes()
    }

    pub(crate) fn share_bytes(&self) -> usize {
        self.memory.bytes_max / self.memory.connections.load(Ordering::Relaxed).max(1)
    }
}

impl Drop for Usage {
    fn drop(&mut self) {
        self.report(0);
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
}
