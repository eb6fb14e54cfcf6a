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

/// The timer of a node that shares its thread. It is kept between turns, because starting one can take a system call.
#[derive(Default)]
pub struct Turns {
    timer: Option<(Instant, BoxFuture<'static, ()>)>,
}

/// The resolution of the runtime's timers.
const TIMER_RESOLUTION: Duration = Duration::from_millis(1);

impl Turns {
    /// Waits for an input, for at most `timeout`, and then lets the other ready tasks add theirs. May return early.
    pub(super) async fn wait(&mut self, host: &Host, inbox: &Inbox, timeout: Duration) {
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
        tokio::task::yield_now().await;
    }
}
