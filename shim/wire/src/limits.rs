//! Per-client resource limits. Each is above what real clients need. A client that exceeds one loses the call or its
//! connection, and other clients are not affected.

use std::time::Duration;

/// The largest limit on the concurrent streams of a connection, and as in etcd the default. jetcd opens one for each
/// watcher. Their headers count towards the memory budget.
pub const STREAMS_MAX: usize = u32::MAX as usize;
/// The receive window of each stream. It is large enough that a request of ordinary size never waits for a
/// WINDOW_UPDATE.
pub const STREAM_WINDOW_BYTES: u32 = 1 << 20;
/// The receive window of a connection, shared by all its streams.
pub const CONNECTION_WINDOW_BYTES: u32 = 4 << 20;
/// The maximum size of a request's headers, both compressed and decoded. A token or cookie takes a few kilobytes.
pub const FIELDS_BYTES_MAX: usize = 64 << 10;
/// The maximum number of HEADERS and CONTINUATION frames that one header block may span.
pub const FIELDS_FRAMES_MAX: u32 = 64;
/// How long a client may stall: before sending the connection preface, in the middle of a header block or frame, or
/// (when memory is short, or the service does not wait for slow readers) without reading its responses.
pub const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// How long an unfinished plain HTTP/2 request may be silent after its response has ended, before its stream is reset.
pub(crate) const LINGERING_SILENCE_MAX: Duration = Duration::from_secs(1);
/// The size of a connection's write buffer. When it is full, the server stops reading from the client and pauses its
/// calls.
pub const UNSENT_BYTES_MAX: usize = 256 << 10;
/// A part of a response that is at least this long is charged to the memory budget once, however many responses have
/// it.
pub const SHARED_BYTES_MIN: usize = 32 << 10;

/// The rate limit on stream resets, whether the client sends them or provokes them. Unlimited resets are a denial of
/// service (CVE-2023-44487, CVE-2025-8671). The limit is generous because a client whose calls time out together
/// cancels many at once, and its connection, with all its watches, must survive that. Streams that have been open for
/// a second do not count.
pub const RESETS: RateLimit = RateLimit::new(16_384, 10_000);
/// The rate limit on frames that make no progress: SETTINGS, PRIORITY, GOAWAY, frames of unknown types, empty DATA and
/// CONTINUATION frames, and acknowledgements of pings. WINDOW_UPDATE and the frames of a closed stream count once they
/// outnumber what the client had cause to send. DATA with a payload never counts: a whole window may be in flight.
pub const IDLE_FRAMES: RateLimit = RateLimit::new(2_000, 200);

/// The connection settings that an operator can configure. The defaults are etcd's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConnectionConfig {
    /// The maximum number of concurrent streams on a connection; at most [`STREAMS_MAX`].
    pub streams_max: usize,
    /// The minimum interval between keepalive pings from a client that has open calls.
    pub ping_pause_min: Duration,
    /// How long a client may be idle before the server sends it a keepalive ping; `None` disables pings.
    pub silence_max: Option<Duration>,
    /// How long to wait for the reply to a keepalive ping before closing the connection.
    pub sign_time_max: Duration,
}

impl Default for ConnectionConfig {
    fn default() -> ConnectionConfig {
        ConnectionConfig {
            streams_max: STREAMS_MAX,
            ping_pause_min: Duration::from_secs(5),
            silence_max: Some(Duration::from_secs(2 * 3600)),
            sign_time_max: Duration::from_secs(20),
        }
    }
}

/// A token bucket with a burst size and a refill rate per second.
#[derive(Clone, Debug)]
pub struct RateLimit {
    most: u64,
    per_second: u64,
    /// The tokens in use, in thousandths of a token.
    spent: u64,
    at: Duration,
}

impl RateLimit {
    const fn new(most: u64, per_second: u64) -> RateLimit {
        RateLimit { most, per_second, spent: 0, at: Duration::ZERO }
    }

    /// Takes one token at time `now`. Returns `false` if the limit is exceeded.
    #[must_use]
    pub fn take(&mut self, now: Duration) -> bool {
        let since = u64::try_from(now.saturating_sub(self.at).as_millis()).unwrap_or(u64::MAX);
        if since > 0 {
            self.spent = self.spent.saturating_sub(since.saturating_mul(self.per_second));
            self.at = now;
        }
        self.spent += 1_000;
        self.spent <= self.most * 1_000
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_refill_over_time() {
        let mut limit = RateLimit::new(3, 10);
        let second = Duration::from_secs(1);
        let taken = |limit: &mut RateLimit, now| (0..20).take_while(|_| limit.take(now)).count();
        assert_eq!(taken(&mut limit, second), 3);
        assert!(!limit.take(second));
        assert_eq!(taken(&mut limit, second + Duration::from_millis(400)), 2, "two were taken beyond it");
        assert_eq!(taken(&mut limit, 100 * second), 3);
    }
}
