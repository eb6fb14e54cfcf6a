//! Decides when a peer's URLs are dialled.

use std::io;
use std::time::Duration;

use detcd_core::Instant;
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use tokio::sync::watch;

use super::Dialer;
use crate::os::host::Stream;
use crate::os::urls::Url;

/// The pause after a failed attempt, which doubles each time.
const PAUSE_MIN: Duration = Duration::from_millis(20);
/// Each URL is dialled once in this time, on which a sole founder relies.
const PAUSE_MAX: Duration = Duration::from_millis(500);
const PENDING_MAX: usize = 16;

/// Dials the URLs in turn. An unanswered attempt does not delay the next, because the kernel takes a second or more to
/// retransmit a SYN.
pub(super) struct Redial<'a> {
    dialer: &'a Dialer,
    urls: watch::Receiver<Vec<Url>>,
    pending: FuturesUnordered<BoxFuture<'a, (Url, io::Result<Stream>)>>,
    attempts: usize,
    pause: Duration,
    /// When the next attempt begins.
    due: Instant,
}

impl<'a> Redial<'a> {
    pub fn new(dialer: &'a Dialer, urls: watch::Receiver<Vec<Url>>) -> Redial<'a> {
        Redial { dialer, urls, pending: FuturesUnordered::new(), attempts: 0, pause: PAUSE_MIN, due: dialer.host.now() }
    }

    /// Returns the next attempt that ends.
    pub async fn next(&mut self) -> (Url, io::Result<Stream>) {
        let host = &self.dialer.host;
        loop {
            if host.now() >= self.due {
                self.begin_attempt();
            }
            let wait = self.due.since(host.now());
            if self.pending.is_empty() {
                host.sleep(wait).await;
            } else if let Some(Some(attempt)) = host.within(wait, self.pending.next()).await {
                return attempt;
            }
        }
    }

    /// Cancels the pending attempts, once a handshake has succeeded. An open connection alone may lead to anybody.
    pub fn cancel_pending(&mut self) {
        self.pending.clear();
    }

    /// Schedules the attempt after a failure.
    pub fn back_off(&mut self) {
        self.pause = (self.pause * 2).min(PAUSE_MAX);
        self.due = self.due.min(self.turn_after(self.pause));
    }

    /// Schedules the attempt after a connection that has worked.
    pub fn restart(&mut self) {
        self.pause = PAUSE_MIN;
        self.due = self.dialer.host.now() + PAUSE_MIN;
    }

    fn begin_attempt(&mut self) {
        self.due = self.turn_after(PAUSE_MAX);
        let urls = self.urls.borrow();
        if urls.is_empty() || self.pending.len() == PENDING_MAX {
            return;
        }
        let url = urls[self.attempts % urls.len()].clone();
        let dialer = self.dialer;
        self.attempts += 1;
        self.pending.push(Box::pin(async move {
            let opened = dialer.open(&url).await;
            (url, opened)
        }));
    }

    /// Returns when the next URL is due, if all are dialled within `round`.
    fn turn_after(&self, round: Duration) -> Instant {
        let turns = u32::try_from(self.urls.borrow().len()).unwrap_or(u32::MAX);
        self.dialer.host.now() + round / turns.max(1)
    }
}
