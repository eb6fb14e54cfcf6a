//! What systemd is told, if it asks (`Type=notify`, `WatchdogSec=`), as etcd tells it: Debian's unit of etcd waits for
//! it.

use sd_notify::NotifyState;

use crate::member::Member;
use crate::runtime::host::Host;

/// Tells that the member serves.
pub fn ready() {
    tell(NotifyState::Ready);
}

/// Tells that it stops.
pub fn stopping() {
    tell(NotifyState::Stopping);
}

/// Gives signs of life as often as they are wanted, for as long as the member answers; for ever, if none are.
pub async fn live(host: &Host, member: &Member) {
    let Some(patience) = sd_notify::watchdog_enabled() else { return std::future::pending().await };
    loop {
        if member.answers().await {
            tell(NotifyState::Watchdog);
        }
        host.sleep(patience / 2).await;
    }
}

fn tell(state: NotifyState<'_>) {
    if let Err(error) = sd_notify::notify(&[state]) {
        tracing::warn!(%error, "cannot tell systemd how the member stands");
    }
}
