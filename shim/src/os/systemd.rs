//! Sends systemd notifications for units with `Type=notify` or `WatchdogSec=`. Debian's etcd unit waits for the
//! readiness notification.

use std::io;
#[cfg(target_os = "linux")]
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};

use sd_notify::NotifyState;

use super::host::Host;

/// How often per watchdog period a member that did not respond is probed again.
const PROBES_PER_PERIOD_MAX: u32 = 100;

/// Notifies systemd that the member is ready to serve (`READY=1`).
pub fn ready() {
    notify(NotifyState::Ready);
}

/// Notifies systemd that the member is shutting down (`STOPPING=1`).
pub fn stopping() {
    notify(NotifyState::Stopping);
}

/// Pings systemd's watchdog twice per watchdog period while `probe` succeeds. Never returns, and does nothing
/// if the watchdog is disabled.
pub async fn watchdog(host: &Host, probe: impl AsyncFn() -> bool) {
    let enabled = sd_notify::watchdog_enabled().filter(|timeout| !timeout.is_zero());
    let Some(timeout) = enabled else { return std::future::pending().await };
    loop {
        let is_responsive = probe().await;
        if is_responsive {
            notify(NotifyState::Watchdog);
        }
        // An overloaded member rejects some probes, and waiting another half period after one would miss the deadline.
        host.sleep(if is_responsive { timeout / 2 } else { timeout / PROBES_PER_PERIOD_MAX }).await;
    }
}

fn notify(state: NotifyState<'_>) {
    if let Err(error) = send(&state) {
        tracing::warn!(%state, %error, "failed to notify systemd; check NOTIFY_SOCKET and the unit's NotifyAccess=");
    }
}

fn send(state: &NotifyState<'_>) -> io::Result<()> {
    let Some(socket) = std::env::var_os("NOTIFY_SOCKET").filter(|socket| !socket.is_empty()) else { return Ok(()) };
    // sd_notify(3): a leading `@` means the abstract namespace, which the crate's own `notify` does not support.
    let address = match socket.as_bytes() {
        #[cfg(target_os = "linux")]
        [b'@', name @ ..] => SocketAddr::from_abstract_name(name)?,
        #[cfg(not(target_os = "linux"))]
        [b'@', ..] => return Err(io::Error::other("a socket in the abstract namespace requires Linux")),
        _ => SocketAddr::from_pathname(&socket)?,
    };
    UnixDatagram::unbound()?.send_to_addr(format!("{state}\n").as_bytes(), &address).map(drop)
}
