//! Runs the node in turns with the connections, on the runtime's only worker thread.
//!
//! With one or two CPUs, passing each request to another thread and back costs more than running both at once gains.
//! In turns, the worker reads all ready sockets, the node takes their inputs as one batch, and the worker writes the
//! responses.

use std::time::Duration;

use detcd_core::Instant;
use futures_util::future::BoxFuture;

use crate::driver::inbox::Inbox;
use crate::os::host::Host;

/// The schedule of a node that shares its thread.
#[derive(Default)]
pub struct Turns {
    /// It is kept between turns, because starting a timer can take a system call.
    timer: Option<(Instant, BoxFuture<'static, ()>)>,
    /// Until then, a node that has work keeps the thread.
    ends_at: Instant,
}

/// The node's turn may last twice as long as the other tasks' last one, up to this limit. With a fixed number of steps,
/// busy connections would starve the work that is done in slices.
const TURN_TIME_MAX: Duration = Duration::from_millis(100);

/// The resolution of the runtime's timers.
const TIMER_RESOLUTION: Duration = Duration::from_millis(1);

impl Turns {
    /// Waits for an input, for at most `timeout`, and then lets the other ready tasks add theirs. May return early.
    pub(super) async fn wait(&mut self, host: &Host, inbox: &Inbox, timeout: Duration) {
        if timeout.is_zero() && host.now() < self.ends_at {
            return;
        }
        if !timeout.is_zero() {
            let deadline = host.now() + timeout;
            self.timer.take_if(|(at, _)| *at > deadline + TIMER_RESOLUTION);
            let (_, timer) = self.timer.get_or_insert_with(|| {
                let host = host.clone();
                (deadline, Box::pin(async move { host.sleep(deadline.since(host.now())).await }))
            });
            tokio::select! {
                biased;
                () = inbox.filled() => {}
                () = timer => self.timer = None,
            }
        }
        let yielded_at = host.now();
        host.yield_now().await;
        let now = host.now();
        self.ends_at = now + (2 * now.since(yielded_at)).min(TURN_TIME_MAX);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn a_node_with_work_keeps_the_thread_after_a_long_turn_of_the_others() {
        let host = Host::start();
        let inbox = Inbox::default();
        let mut turns = Turns::default();
        let began = host.now();
        tokio::join!(biased; turns.wait(&host, &inbox, Duration::ZERO), host.pause(TURN_TIME_MAX / 2));
        assert!(turns.ends_at.since(began) > TURN_TIME_MAX);
        for (ends_at, keeps_thread) in [(Instant::NEVER, true), (began, false)] {
            turns.ends_at = ends_at;
            assert_eq!(turns.wait(&host, &inbox, Duration::ZERO).now_or_never().is_some(), keeps_thread);
        }
    }
}
