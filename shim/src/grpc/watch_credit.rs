//! Flow control for watch streams. A stream's credit is the number of response bytes that the node may produce ahead of
//! the client.
//!
//! A client that does not read pins as much memory as its stream has credit, so the total credit is bounded. Each
//! stream gets an equal share of the budget, up to [`STREAM_BYTES_MAX`], and shares shrink as more streams open.
//! Credit cannot be taken back from a client that never reads, so the sum may exceed the total by a factor of 1 +
//! ln(streams / streams with a full share), about 7 for 65,536. A stream may overrun its credit only to finish the
//! current revision.
//!
//! Most streams are idle. So those that have once filled their window share the budget again, among themselves.

/// The largest window of one stream. That suffices because a reading client's credit returns within one step of the
/// node.
const STREAM_BYTES_MAX: u64 = 512 << 10;
/// Credit is returned in batches of at least 1/N of the window, so that small events do not cost a node input each.
const PORTION: u64 = 4;
/// The memory that a queued response takes beyond its encoded size.
const RESPONSE_OVERHEAD_BYTES: u64 = 192;
/// About the encoded size of a response with one tiny event.
pub const RESPONSE_BYTES_MIN: u64 = 64;

/// Returns the total credit with which responses of `response_bytes` take `memory_bytes`.
pub fn total_credit(memory_bytes: u64, response_bytes: u64) -> u64 {
    let response_bytes = response_bytes.max(RESPONSE_BYTES_MIN);
    memory_bytes * response_bytes / (response_bytes + RESPONSE_OVERHEAD_BYTES)
}

/// Returns the window of one stream in bytes when `streams_open` streams are open, including that one.
pub fn share_bytes(total_bytes: u64, streams_open: usize) -> u64 {
    let streams_open = u64::try_from(streams_open).unwrap_or(u64::MAX).max(1);
    (total_bytes / streams_open).clamp(1, STREAM_BYTES_MAX)
}

/// The flow-control window of one watch stream.
#[derive(Debug)]
pub struct Credit {
    /// The window size: the sum of the node's unused credit, the responses not yet read, and `owed_bytes`. The node may
    /// overrun it to finish a revision.
    window_bytes: u64,
    /// Bytes that the client has read but that have not been returned to the node as credit yet.
    owed_bytes: u64,
}

impl Credit {
    /// Creates the window of a stream that has just been granted `share_bytes` of credit.
    pub fn new(share_bytes: u64) -> Credit {
        Credit { window_bytes: share_bytes, owed_bytes: 0 }
    }

    /// Returns whether responses of this size may have used up the node's credit.
    pub fn is_filled_by(&self, bytes: u64) -> bool {
        bytes >= self.window_bytes - self.window_bytes / PORTION
    }

    /// Records that the client has read `bytes`. Once a quarter of the window has been read, returns the credit to
    /// grant to the node, which moves the window towards the stream's current share.
    pub fn taken(&mut self, bytes: u64, share_bytes: impl FnOnce() -> u64) -> Option<u64> {
        self.owed_bytes += bytes;
        if self.owed_bytes < self.window_bytes.div_ceil(PORTION) {
            return None;
        }
        let (share, owed) = (share_bytes(), std::mem::take(&mut self.owed_bytes));
        let given = (share + owed).saturating_sub(self.window_bytes);
        self.window_bytes = share.max(self.window_bytes.saturating_sub(owed));
        (given > 0).then_some(given)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const TOTAL_BYTES: u64 = 128 << 20;

    fn share_bytes(streams_open: usize) -> u64 {
        super::share_bytes(TOTAL_BYTES, streams_open)
    }

    #[test]
    fn few_streams_have_all_they_can_use_and_many_share_the_total() {
        assert_eq!(share_bytes(1), STREAM_BYTES_MAX);
        assert_eq!(share_bytes(256), STREAM_BYTES_MAX);
        assert_eq!(share_bytes(257), TOTAL_BYTES / 257);
        assert_eq!(share_bytes(65_536), 2048);
        assert_eq!(share_bytes(usize::MAX), 1);
    }

    /// The worst case: many streams each get their share, and no client reads.
    #[test]
    fn the_credit_of_clients_that_never_read_is_bounded() {
        let sum: u64 = (1..=65_536).map(share_bytes).sum();
        assert!(sum < 7 * TOTAL_BYTES, "{sum}");
    }

    proptest! {
        /// For any reads and any changes of the share, the credit outstanding equals the window minus `owed_bytes`. A
        /// client that has read everything has at least three quarters of its window, and the window converges to the
        /// share.
        #[test]
        fn no_byte_is_lost_and_none_given_twice(
            first in 1u64..1000,
            takes in proptest::collection::vec((0u64..3000, 1u64..1000), 1..50),
        ) {
            let mut credit = Credit::new(first);
            // Credit granted minus bytes read. It is negative if the node overran its credit.
            let mut ahead = i128::from(first);
            for (bytes, share) in takes {
                ahead -= i128::from(bytes);
                let was = credit.window_bytes;
                if let Some(given) = credit.taken(bytes, || share) {
                    ahead += i128::from(given);
                    prop_assert_eq!(credit.window_bytes, share);
                    prop_assert_eq!(credit.owed_bytes, 0);
                }
                prop_assert_eq!(ahead, i128::from(credit.window_bytes) - i128::from(credit.owed_bytes));
                prop_assert!(credit.window_bytes <= was.max(share));
                prop_assert!(ahead > 0, "a stream never starves");
            }
        }
    }
}
