//! Flow control for watch streams. A stream's credit is the number of response bytes that the node may produce ahead of
//! the client.
//!
//! A client that does not read pins as much memory as its stream has credit, so the total credit is bounded. Each
//! stream gets an equal share of [`TOTAL_BYTES`], up to [`STREAM_BYTES_MAX`], and shares shrink as more streams open.
//! Credit cannot be taken back from a client that never reads, so the sum may exceed the total by a factor of 1 +
//! ln(streams / streams with a full share), which is less than 7. A stream may overrun its credit only to finish the
//! current revision.

/// What all streams share.
const TOTAL_BYTES: u64 = 128 << 20;
/// A stream has no more than this. A client that reads has it again in the time of a turn of the node.
const STREAM_BYTES_MAX: u64 = 512 << 10;
/// Credit is given back in portions of at least this part of what the stream has, so that small events do not cost an
/// input each.
const PORTION: u64 = 4;

/// Returns the window of one stream in bytes when `streams_open` streams are open, including that one.
pub fn share_bytes(streams_open: usize) -> u64 {
    let streams_open = u64::try_from(streams_open).unwrap_or(u64::MAX).max(1);
    (TOTAL_BYTES / streams_open).clamp(1, STREAM_BYTES_MAX)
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

    #[test]
    fn few_streams_have_all_they_can_use_and_many_share_the_total() {
        assert_eq!(share_bytes(1), STREAM_BYTES_MAX);
        assert_eq!(share_bytes(256), STREAM_BYTES_MAX);
        assert_eq!(share_bytes(257), TOTAL_BYTES / 257);
        assert_eq!(share_bytes(65_536), 2048);
        assert_eq!(share_bytes(usize::MAX), 1);
    }

    /// Every client of so many streams gets its share and never reads.
    #[test]
    fn clients_that_never_read_hold_up_a_bounded_sum() {
        let sum: u64 = (1..=65_536).map(share_bytes).sum();
        assert!(sum < 7 * TOTAL_BYTES, "{sum}");
    }

    proptest! {
        /// Whatever is taken and however shares change: what the node may make beyond what was taken is the window less
        /// what is owed, a stream whose client took everything has at least three quarters of its window, and it has
        /// its share at the end.
        #[test]
        fn no_byte_is_lost_and_none_given_twice(
            first in 1u64..1000,
            takes in proptest::collection::vec((0u64..3000, 1u64..1000), 1..50),
        ) {
            let mut credit = Credit::new(first);
            // Bytes that the node may still make, or has made and nobody has taken: less than nothing if it made more.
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
