//! Drills of the limits on a member's connections and TLS handshakes (contract, section 1).

// `connection_limit` requires: 1 Client connections
// `connection_limit` forbids: 1 Client connections
// `handshake_limit` requires: 1 Client TLS handshakes in progress
// `handshake_limit` forbids: 1 Client TLS handshakes in progress

use futures_util::FutureExt as _;
use futures_util::future::join_all;
use tokio::io::AsyncReadExt as _;

use super::http2::Http2;
use crate::clients::frames::SETTINGS;
use crate::drills::connections::{DELAY_MAX, closing, next_frame, opening};
use crate::drills::{Drill, DrillResult, or_retry, skip_unless};
use crate::host::socket::TcpStream;
use crate::host::tcp::CLIENT_PORT;
use crate::host::world::{MS, SECOND, sleep, within};

/// The file descriptors that a member keeps from its clients.
const FILES_KEPT: usize = 512;
const HANDSHAKES_MAX: usize = 1_024;
/// How many sockets are opened or closed at once. The executor is slow with thousands of ready tasks.
const BATCH: usize = 256;

impl Drill {
    /// Opens TCP connections on which the client sends nothing.
    async fn silent_sockets(&self, count: usize) -> DrillResult<Vec<TcpStream>> {
        let mut sockets = Vec::new();
        while sockets.len() < count {
            let batch = (0..BATCH.min(count - sockets.len())).map(|_| self.clients.open_tcp(self.machine, CLIENT_PORT));
            sockets.extend(or_retry(join_all(batch).await.into_iter().collect::<Option<Vec<_>>>(), "connecting")?);
        }
        Ok(sockets)
    }
}

/// Returns how many of these silent sockets the member has closed.
fn count_closed(sockets: &mut [TcpStream]) -> usize {
    sockets.iter_mut().filter_map(|socket| socket.read_u8().now_or_never()).count()
}

async fn close_all(mut sockets: Vec<TcpStream>) {
    while !sockets.is_empty() {
        sockets.truncate(sockets.len().saturating_sub(BATCH));
        sleep(MS).await;
    }
}

/// A member serves as many connections as its limit on open files allows. The next one waits until another ends.
pub(super) async fn connection_limit(drill: &Drill) -> DrillResult {
    // With TLS, silent connections would meet the limit on handshakes first.
    skip_unless(!drill.world.settings.has_tls)?;
    drill.once_in(4)?;
    drill.skip_on_slow_links()?;
    drill.wait_for_no_clients().await?;
    let process = or_retry(drill.world.lock().machines[drill.machine].environment.upgrade(), "the member")?;
    let limit = detcd::environment::Environment::files_max(&*process) - FILES_KEPT;
    let mut sockets = drill.silent_sockets(limit - 1).await?;
    let _last = Http2::open(drill).await?;
    let mut surplus = drill.open_with(&opening()).await?;
    let early = within(2 * SECOND, next_frame(&mut surplus, SETTINGS)).await;
    ensure!(early.is_none(), "connection {} does not wait, but gets {early:?}", limit + 1);
    ensure!(count_closed(&mut sockets) == 0, "a connection is closed to make room for another");
    sockets.pop();
    or_retry(within(DELAY_MAX, next_frame(&mut surplus, SETTINGS)).await.flatten(), "a connection that has waited")?;
    close_all(sockets).await;
    Ok(())
}

/// A member keeps 1,024 stalled TLS handshakes. For another one it drops the oldest, once that is a second old.
pub(super) async fn handshake_limit(drill: &Drill) -> DrillResult {
    skip_unless(drill.world.settings.has_tls)?;
    drill.skip_on_slow_links()?;
    drill.wait_for_no_clients().await?;
    let began = drill.world.now();
    let mut oldest = drill.silent_sockets(1).await?;
    let mut others = drill.silent_sockets(HANDSHAKES_MAX - 1).await?;
    if drill.flip(0) {
        drill.sleep_after(began, 2 * SECOND).await;
        ensure!(count_closed(&mut oldest) == 0, "one of {HANDSHAKES_MAX} handshakes is dropped");
    }
    let age_min = drill.true_time(drill.machine, SECOND).max(drill.world.now() - began);
    others.extend(drill.silent_sockets(1).await?);
    drill.check_timeout("the oldest of too many handshakes", began, age_min, closing(&mut oldest[0])).await?;
    sleep(SECOND).await;
    ensure!(count_closed(&mut others) == 0, "one handshake too many drops several");
    Http2::open(drill).await?;
    close_all(others).await;
    Ok(())
}
