//! Decides how long a stranded member holds a request before it passes the node's refusal on (contract, section 1).
//!
//! etcd holds every request until its timeout, and so serves it if a stall ends in time. A quick error is better only
//! for a client that repeats the request. Others would fail where etcd does not, and some HTTP clients move to another
//! member only after a timeout of their own.

use std::time::Duration;

use detcd_core::Instant;
use detcd_core::api::Status;

use super::{CallMetadata, Services};

/// How long a write is held that its client repeats. etcd's Go client makes 100 attempts, 25 ms apart, and with this
/// they last as long as the request timeout.
const BRIEF_HOLD: Duration = Duration::from_millis(50);

/// That client also repeats a read that etcd has held for the whole timeout. So a read is held for one of this many
/// parts of the time until its deadline, and its 100 attempts last until then.
const DEADLINE_PARTS: u32 = 32;

/// The memory that a held call is charged beside its request.
const CALL_BYTES: usize = 1 << 10;

/// A client's library, as far as it decides what the client repeats.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Library {
    /// etcd's Go client repeats watches and most unary calls.
    Go,
    /// jetcd reopens watches. It repeats a read only twice, and no write.
    Java,
    /// detcd's commands choose their member, and handle its errors.
    Own,
    #[default]
    Other,
}

impl Library {
    /// Recognizes a gRPC library. It puts its name last, after any that the application has set.
    pub(super) fn of(user_agent: &[u8]) -> Library {
        match user_agent.rsplit(|byte| *byte == b' ').next().unwrap_or_default() {
            name if name.starts_with(b"grpc-go/") => Library::Go,
            name if name.starts_with(b"grpc-java") => Library::Java,
            b"detcd" => Library::Own,
            _ => Library::Other,
        }
    }
}

impl Services {
    /// Holds a request of `bytes` that began at `began` and has failed with `why`, if a stranded member has refused it
    /// and has the memory. Returns true if the member has recovered in time, so that the request should be submitted
    /// again. `library` repeats the request otherwise.
    pub(super) async fn outlasts_stranding(
        &self,
        metadata: &CallMetadata,
        library: Library,
        why: Status,
        began: Instant,
        bytes: usize,
    ) -> bool {
        let is_read = why == Status::Stranded;
        if !(is_read || why == Status::NotForwarded) || !self.calls.status().is_stranded {
            return false;
        }
        let bytes = u32::try_from(CALL_BYTES + bytes).unwrap_or(u32::MAX);
        let Ok(_memory) = self.held_bytes_free.try_acquire_many(bytes) else { return false };
        // On etcd, a read may wait for the ReadIndex round of others, and then for its own.
        let timeout = self.calls.timeout() * if is_read { 2 } else { 1 };
        let time_left = timeout.saturating_sub(self.calls.host().now().since(began));
        let hold = match library {
            Library::Go if is_read => metadata.timeout.map_or(time_left, |it| BRIEF_HOLD.max(it / DEADLINE_PARTS)),
            Library::Go | Library::Own => BRIEF_HOLD,
            Library::Java | Library::Other => time_left,
        };
        tokio::select! {
            biased;
            () = self.stops() => false,
            () = self.disconnects(metadata) => false,
            has_recovered = self.recovers_within(hold.min(time_left)) => has_recovered,
        }
    }

    /// Waits until a watch stream should end, because its watchers are silent while another member has their events.
    pub(super) async fn strands_watchers(&self, metadata: &CallMetadata) {
        let hold = if metadata.library == Library::Other { self.calls.timeout() } else { BRIEF_HOLD };
        loop {
            self.calls.stranded_is(true).await;
            if !self.recovers_within(hold).await {
                return;
            }
        }
    }

    /// Waits until the member sends this client away. It never does that to the gateway's: they cannot tell the end of
    /// a stream from the end of their lease.
    pub(super) async fn disconnects(&self, metadata: &CallMetadata) {
        if metadata.gateway_peer.is_some() {
            std::future::pending::<()>().await;
        }
        self.calls.disconnecting_is(true).await;
    }

    async fn recovers_within(&self, time: Duration) -> bool {
        self.calls.host().within(time, self.calls.stranded_is(false)).await.is_some()
    }
}
