//! Tracks whether this member has a leader, for clients that send etcd's require-leader metadata (contract, section 1).
//!
//! There is briefly no leader during an election and after a restart. Requests wait through such gaps instead of
//! failing, because etcd's client library permanently cancels a watch that is rejected with "no leader".

use std::time::Duration;

use detcd_core::NodeStatus;
use detcd_core::types::NodeId;
use tokio::sync::watch;

use super::Published;
use crate::os::host::Host;

/// Tracks whether this member knows a leader. Cheap to clone.
#[derive(Clone)]
pub struct Leadership {
    status: watch::Receiver<NodeStatus>,
    /// Whether the member has had no leader for longer than the timeout.
    is_lost: watch::Receiver<bool>,
}

impl Leadership {
    /// Starts tracking. The leader is considered lost after `timeout` without one, or when the node has exited.
    pub fn follow(host: &Host, published: &Published, timeout: Duration) -> Leadership {
        let (lost, is_lost) = watch::channel(false);
        let status = published.status();
        host.spawn_detached(watch_leaders(host.clone(), status.clone(), timeout, lost));
        Leadership { status, is_lost }
    }

    /// Waits until a leader is known and returns true, or until the leader is considered lost and returns false.
    pub async fn is_there(&self) -> bool {
        let mut status = self.status.clone();
        tokio::select! {
            biased;
            led = status.wait_for(|status| status.leader != NodeId(0)) => led.is_ok(),
            () = self.lost() => false,
        }
    }

    /// Waits until the leader is considered lost.
    pub async fn lost(&self) {
        // An error means that the tracking task has ended, because the node has exited.
        let _ = self.is_lost.clone().wait_for(|is_lost| *is_lost).await;
    }
}

async fn watch_leaders(
    host: Host,
    mut status: watch::Receiver<NodeStatus>,
    timeout: Duration,
    lost: watch::Sender<bool>,
) {
    let leads = |status: &NodeStatus| status.leader != NodeId(0);
    // Start the timeout only after loading: until then, the node cannot hear from a leader.
    if status.wait_for(|status| status.phase.takes_part()).await.is_err() {
        return;
    }
    while status.wait_for(|status| !leads(status)).await.is_ok() {
        let led_again = host.within(timeout, status.wait_for(leads)).await.map(|led| led.is_ok());
        if led_again.is_none() {
            lost.send_replace(true);
        }
        if led_again == Some(false) || status.wait_for(leads).await.is_err() {
            return;
        }
        lost.send_replace(false);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::driver::fake_node::FakeNode;

    #[tokio::test]
    async fn only_a_long_time_without_a_leader_counts_as_leaderless() {
        let fake = FakeNode::new(1);
        let timeout = Duration::from_secs(2);
        let follow = || Leadership::follow(fake.calls.host(), fake.published(), timeout);
        let mut leadership = follow();
        let mut rounds = 0;
        while rounds < 3 {
            let begin = fake.calls.host().now();
            fake.lead(0);
            let short = tokio::time::timeout(Duration::from_millis(700), leadership.is_there()).await;
            fake.lead(2);
            if fake.calls.host().now().since(begin) >= timeout {
                // The test was descheduled for longer than the timeout, so start over.
                leadership = follow();
                rounds = 0;
                continue;
            }
            assert!(short.is_err(), "it is neither there nor lost");
            assert!(leadership.is_there().await);
            assert!(tokio::time::timeout(Duration::from_millis(10), leadership.lost()).await.is_err());
            rounds += 1;
        }
        fake.lead(0);
        assert!(!tokio::time::timeout(Duration::from_secs(60), leadership.is_there()).await.expect("nobody leads"));
        assert!(!leadership.is_there().await, "now it is known at once");
        fake.lead(3);
        assert!(leadership.is_there().await);
    }
}
