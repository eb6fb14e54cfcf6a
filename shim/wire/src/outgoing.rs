//! A write buffer for vectored I/O. Frame headers and short payloads are copied into one contiguous buffer; long bodies
//! are referenced without copying.

use std::collections::VecDeque;
use std::io::{self, IoSlice};

use bytes::{Buf, Bytes};

/// Shorter bodies are copied into the buffer, which is cheaper than a separate I/O slice.
const COPY_BELOW_BYTES: usize = 2 << 10;
/// An empty buffer shrinks to this capacity.
const KEPT_BYTES_MAX: usize = 16 << 10;
/// The maximum number of I/O slices in one vectored write.
const PIECES_MAX: usize = 64;
/// Once this much of a buffer that never empties is written, the rest is moved to its front.
const WRITTEN_BYTES_MAX: usize = 64 << 10;

/// An ordered queue of bytes that wait to be written to a socket.
#[derive(Debug, Default)]
pub struct Outgoing {
    buffer: Vec<u8>,
    /// How much of `buffer` has been written.
    written: usize,
    /// Bodies, each with the offset in `buffer` at which it is to be written.
    bodies: VecDeque<(usize, Bytes)>,
    body_bytes: usize,
}

impl Outgoing {
    /// Returns the number of unwritten bytes.
    pub fn len(&self) -> usize {
        self.buffer.len() - self.written + self.body_bytes
    }

    /// Returns whether everything has been written.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the contiguous buffer. Bytes appended to it are written after everything queued so far.
    pub fn buffer(&mut self) -> &mut Vec<u8> {
        &mut self.buffer
    }

    /// The former name of [`Outgoing::buffer`].
    #[doc(hidden)]
    pub fn words(&mut self) -> &mut Vec<u8> {
        self.buffer()
    }

    /// Queues `bytes`. Short ones are copied; long ones are kept by reference.
    pub fn body(&mut self, bytes: Bytes) {
        if bytes.len() < COPY_BELOW_BYTES {
            self.buffer.extend_from_slice(&bytes);
        } else {
            self.body_bytes += bytes.len();
            self.bodies.push_back((self.buffer.len(), bytes));
        }
    }

    /// Passes the queued bytes to `write` until all are written or it returns `WouldBlock`. Returns the number of bytes
    /// written.
    ///
    /// # Errors
    /// Returns any other error of `write`, or `WriteZero` if it accepts no bytes.
    pub fn write(&mut self, mut write: impl FnMut(&[IoSlice<'_>]) -> io::Result<usize>) -> io::Result<usize> {
        let waiting = self.len();
        while !self.is_empty() {
            let mut pieces = [IoSlice::new(&[]); PIECES_MAX];
            let count = self.pieces(&mut pieces);
            match write(&pieces[..count]) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(length) => self.advance(length),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) => return Err(error),
            }
        }
        Ok(waiting - self.len())
    }

    /// Fills `into` with slices of the first unwritten bytes, and returns how many slices it filled.
    pub fn pieces<'a>(&'a self, into: &mut [IoSlice<'a>]) -> usize {
        let (mut at, mut count) = (self.written, 0);
        let ends = self.bodies.iter().map(|(position, body)| (*position, &body[..]));
        for (position, body) in ends.chain([(self.buffer.len(), &[][..])]) {
            for piece in [&self.buffer[at..position], body] {
                if count == into.len() {
                    return count;
                }
                if !piece.is_empty() {
                    into[count] = IoSlice::new(piece);
                    count += 1;
                }
            }
            at = position;
        }
        count
    }

    /// Removes `bytes` bytes from the front of the queue, after they were written.
    pub fn advance(&mut self, mut bytes: usize) {
        loop {
            let position = self.bodies.front().map_or(self.buffer.len(), |(position, _)| *position);
            let copied = bytes.min(position - self.written);
            self.written += copied;
            bytes -= copied;
            let Some((_, body)) = self.bodies.front_mut().filter(|_| bytes > 0) else { break };
            let length = bytes.min(body.len());
            body.advance(length);
            self.body_bytes -= length;
            bytes -= length;
            if body.is_empty() {
                self.bodies.pop_front();
            }
        }
        if self.is_empty() {
            self.buffer.clear();
            self.buffer.shrink_to(KEPT_BYTES_MAX);
            self.written = 0;
        } else if self.written >= WRITTEN_BYTES_MAX {
            self.buffer.drain(..self.written);
            self.bodies.iter_mut().for_each(|(position, _)| *position -= self.written);
            self.written = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn written_bytes_do_not_accumulate_with_a_slow_client() {
        let mut outgoing = Outgoing::default();
        for _ in 0..1_000 {
            outgoing.buffer().extend([1; 1_000]);
            outgoing.body(vec![2; 3_000].into());
            let waiting = outgoing.len();
            outgoing.advance(waiting.min(4_000) - usize::from(waiting == 4_000));
        }
        assert_eq!(outgoing.len(), 1);
        assert!(outgoing.buffer().capacity() < 4 * WRITTEN_BYTES_MAX);
    }

    proptest! {
        #[test]
        fn everything_goes_out_once_and_in_order(
            parts in proptest::collection::vec((any::<bool>(), 0_usize..5_000), 0..12),
            steps in proptest::collection::vec(1_usize..9_000, 1..12),
        ) {
            let (mut outgoing, mut expected, mut read) = (Outgoing::default(), Vec::new(), Vec::new());
            for (number, (is_body, length)) in parts.into_iter().enumerate() {
                let bytes = vec![u8::try_from(number).expect("few"); length];
                expected.extend_from_slice(&bytes);
                if is_body { outgoing.body(bytes.into()) } else { outgoing.buffer().extend(bytes) }
            }
            for step in steps.into_iter().cycle() {
                prop_assert_eq!(outgoing.len(), expected.len() - read.len());
                let mut pieces = [IoSlice::new(&[]); 3];
                let count = outgoing.pieces(&mut pieces);
                let all = pieces[..count].iter().flat_map(|piece| piece.iter().copied()).take(step).collect::<Vec<_>>();
                if all.is_empty() {
                    break;
                }
                outgoing.advance(all.len());
                read.extend(all);
            }
            prop_assert_eq!(read, expected);
            prop_assert!(outgoing.is_empty() && outgoing.buffer().capacity() <= KEPT_BYTES_MAX);
        }
    }
}
