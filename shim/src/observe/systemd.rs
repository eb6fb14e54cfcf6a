//! What systemd is told, if it asks (`Type=notify`, `WatchdogSec=`), as etcd tells it: Debian's unit of etcd waits for
//! it.

use sd_notify::NotifyState;

use crate::member::Member;
use crate::runtime::host::Host;

/// Tells that the member serves.
pub fn ready() {
    notify(NotifyState::Ready);
}

/// Tells that it stops.
pub fn stopping() {
    notify(NotifyState::Stopping);
}

/// Gives signs of life as often as they are wanted, for as long as the member answers; for ever, if none are.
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
