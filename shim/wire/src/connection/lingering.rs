//! Delays the reset of a stream whose response has ended before its request.
//!
//! RFC 9113, section 8.1, lets a server stop such a request with `RST_STREAM(NO_ERROR)`, and forbids the client to
//! discard the response for that. curl 7.88 does discard it if it reads both at once. So the stream lingers: its input
//! is ignored, and it is reset only if the client falls silent without ending it.

use std::time::Duration;

use super::Connection;
use crate::frame::{self, Reason, kind};
use crate::limits::LINGERING_SILENCE_MAX;

/// The window that a lingering stream gets, so that its client can finish. curl 7.88 spins forever if the reset finds
/// it blocked by flow control.
const WINDOW_BYTES: u32 = 1 << 30;

impl Connection {
    /// Lets stream `number` linger if its response ends early. The caller must then call
    /// [`Connection::reset_lingering`].
    pub fn allow_lingering(&mut self, number: u32) {
        if let Some(stream) = self.streams.get_mut(&number) {
            stream.may_linger = true;
        }
    }

    /// Resets the streams that have been silent for too long, counted from the first call after their response or
    /// their last input. Returns when the next one is due.
    pub fn reset_lingering(&mut self, now: Duration) -> Option<Duration> {
        let mut due = Vec::new();
        for (number, reset_at) in &mut self.lingering {
            if *reset_at.get_or_insert(now + LINGERING_SILENCE_MAX) <= now {
                due.push(*number);
            }
        }
        for number in due {
            self.reset(number, Reason::NoError);
        }
        self.lingering.values().flatten().min().copied()
    }

    pub(super) fn start_lingering(&mut self, number: u32) {
        self.lingering.insert(number, None);
        frame::write(self.out.buffer(), kind::WINDOW_UPDATE, 0, number, &WINDOW_BYTES.to_be_bytes());
    }

    /// Closes stream `number` if it lingers.
    pub(super) fn stop_lingering(&mut self, number: u32) {
        if self.lingering.remove(&number).is_some() {
            self.remember_closed(number, true);
        }
    }
}
