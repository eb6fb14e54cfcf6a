//! Records meetings with members of other clusters, as [`detcd_core::start::meet`] judges them.

use std::time::Duration;

use detcd_core::start::{Meeting, Report, meet};
use detcd_core::{HaltReason, Instant};
use tokio::sync::watch;

use crate::logging::limited;

/// How long a meeting is reported. Probes repeat it every 4 seconds.
const REPORTED_FOR: Duration = Duration::from_secs(15);

/// When this member last met another cluster, and why it must halt, if it must.
#[derive(Debug, Default)]
pub struct Meetings(watch::Sender<(Option<Instant>, Option<HaltReason>)>);

impl Meetings {
    pub(crate) fn record(&self, now: Instant, own: &Report, other: &Report) {
        let halt = match meet(own, other) {
            None => return,
            Some(Meeting::TwoHistories) => None,
            Some(Meeting::Displaced) => Some(HaltReason::Displaced { by: other.from }),
            Some(Meeting::Bootstrapped) => Some(HaltReason::Bootstrapped { by: other.from }),
        };
        limited!(
            30,
            error,
            "remote-peer-id" = %other.from,
            "remote-peer-urls" = other.member(other.from).map(|it| it.peer_urls.join(",")),
            "remote-peer-cluster-id" = %other.cluster,
            "next-step" = "stop the members on the wrong side, and keep their data directories",
            "met a member of another cluster"
        );
        self.0.send_modify(|last| *last = (Some(now), last.1.take().or(halt)));
    }

    pub fn is_recent(&self, now: Instant) -> bool {
        self.0.borrow().0.is_some_and(|at| now.since(at) < REPORTED_FOR)
    }

    /// Waits until this member must halt.
    pub async fn halt_reason(&self) -> HaltReason {
        let mut changes = self.0.subscribe();
        let found = changes.wait_for(|(_, halt)| halt.is_some()).await;
        found.ok().and_then(|last| last.1.clone()).expect("the sender is alive")
    }
}
