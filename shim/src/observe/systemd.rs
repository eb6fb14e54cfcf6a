//! Sends systemd notifications for units with `Type=notify` or `WatchdogSec=`. Debian's etcd unit waits for the
//! readiness notification.

use sd_notify::NotifyState;

use crate::member::Member;
use crate::runtime::host::Host;

/// Notifies systemd that the member is ready to serve (`READY=1`).
pub fn ready() {
    notify(NotifyState::Ready);
}

/// Notifies systemd that the member is shutting down (`STOPPING=1`).
pub fn stopping() {
    notify(NotifyState::Stopping);
}

/// Pings systemd's watchdog twice per watchdog period while the member is responsive. Never returns, and does nothing
/// if the watchdog is disabled.
pub async fn watchdog(host: &Host, member: &Member) {
    let Some(timeout) = sd_notify::watchdog_enabled() else { return std::future::pending().await };
    loop {
        if member.is_responsive().await {
            notify(NotifyState::Watchdog);
        }
        host.sleep(timeout / 2).await;
    }
}

fn notify(state: NotifyState<'_>) {
    if let Err(error) = sd_notify::notify(&[state]) {
        tracing::warn!(%error, "cannot tell systemd how the member stands");
    }
}
