//! Limits how much work the watch hub does in one slice.

/// The approximate size of the responses that one slice of work produces.
const SLICE_BYTES: usize = 256 << 10;

/// The events and bytes that the current slice of work may still process.
#[derive(Debug)]
pub(super) struct Budget {
    events: usize,
    bytes: usize,
}

impl Budget {
    /// Returns the full budget of a slice that may process `events` events and watchers.
    pub fn of_a_slice(events: usize) -> Budget {
        Budget { events, bytes: SLICE_BYTES }
    }

    /// Whether the slice is over.
    pub fn is_spent(&self) -> bool {
        self.events == 0 || self.bytes == 0
    }

    /// Charges the budget for examined events or watchers.
    pub fn spend_events(&mut self, events: usize) {
        self.events = self.events.saturating_sub(events);
    }

    /// Charges the budget for bytes of responses.
    pub fn spend_bytes(&mut self, bytes: usize) {
        self.bytes = self.bytes.saturating_sub(bytes);
    }
}
