//! A lease with a keepalive loop. Keys attached to it are deleted when its owner stops renewing it.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use etcd_client::{Client, Error};
use tokio::time::{Instant, sleep, timeout};

use crate::{a_few_times, retry_while};

/// A lease, with a conservative local estimate of when it expires.
#[derive(Clone)]
pub struct Lease {
    /// The lease ID, to attach keys and locks to.
    pub id: i64,
    client: Client,
    ttl: Duration,
    until: Arc<Mutex<Instant>>,
}

impl Lease {
    /// Grants a new lease with a TTL of `ttl_s` seconds.
    ///
    /// # Errors
    /// Fails if the request is rejected, or still fails after several retries.
    pub async fn grant(client: &Client, ttl_s: u32) -> Result<Lease, Error> {
        retry_while(a_few_times(), async || {
            // Count the TTL from the request, not from the response, so that the estimate of the expiry is never late.
            let requested_at = Instant::now();
            let granted = client.lease_client().grant(ttl_s.into(), None).await?;
            let ttl = Duration::from_secs(granted.ttl().unsigned_abs());
            Ok(Lease { id: granted.id(), client: client.clone(), ttl, until: Arc::new(Mutex::new(requested_at + ttl)) })
        })
        .await
    }

    /// Returns whether the lease is certainly still valid, judging by the local clock alone.
    pub fn is_valid(&self) -> bool {
        Instant::now() < *self.until.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Keeps renewing the lease. Returns when it has expired, or may have.
    pub async fn keep(self) {
        while self.is_valid() {
            let requested_at = Instant::now();
            // Each renewal opens its own stream with a short timeout, so that a member that hangs delays only one
            // attempt.
            match timeout(self.ttl / 8, self.client.lease_client().keep_alive(self.id)).await {
                Ok(Ok(_)) => {
                    *self.until.lock().unwrap_or_else(PoisonError::into_inner) = requested_at + self.ttl;
                    sleep(self.ttl / 3).await;
                }
                Ok(Err(Error::LeaseKeepAliveError(_))) => return,
                _ => sleep(self.ttl / 40).await,
            }
        }
    }

    /// Revokes the lease, which deletes its keys. If no member responds, gives up and lets the lease expire.
    pub async fn revoke(self) {
        let revoked = retry_while(|| self.is_valid(), async || self.client.lease_client().revoke(self.id).await);
        let _ = timeout(self.ttl, revoked).await;
    }
}
