//! Limits how much work the watch hub does in one slice.

/// The approximate size of the responses that one slice of work produces.
const SLICE_BYTES: usize = 256 << 10;

/// The events and bytes that the current slice of work may still process.
#[derive(Debug)]
pub(super) struct Budget {
    events_max: usize,
    /// The events and watchers examined so far. The last turn of a slice may exceed the limit.
    pub events: usize,
    bytes: usize,
    /// Whether a stream has run out of credit.
    pub has_used_up_credit: bool,
}

impl Budget {
    /// Returns the full budget of a slice that may process `events` events and watchers.
    pub fn of_a_slice(events: usize) -> Budget {
        Budget { events_max: events, events: 0, bytes: SLICE_BYTES, has_used_up_credit: false }
    }

    /// Whether the slice is over.
    pub fn is_spent(&self) -> bool {
        self.events >= self.events_max || self.bytes == 0
    }

    /// Returns how many more responses the slice may produce. Each costs a watcher and an event.
    pub fn responses_left(&self) -> usize {
        self.events_max.saturating_sub(self.events).div_ceil(2)
    }

    /// Charges the budget for examined events or watchers.
    pub fn spend_events(&mut self, events: usize) {
        self.events += events;
    }

    /// Charges the budget for bytes of responses.
    pub fn spend_bytes(&mut self, bytes: usize) {
        self.bytes = self.bytes.saturating_sub(bytes);
    }
}
