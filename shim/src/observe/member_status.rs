//! What a member tells the consoles of its peers about itself. It names no key and no client.

use std::sync::PoisonError;

use detcd_core::Role;
use detcd_core::config::RELEASE;
use serde::{Deserialize, Serialize};

use crate::runtime::driver::Published;

/// The last frame of the response to a probe, as JSON. Fields may be added.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct MemberStatus {
    pub id: u64,
    pub version: String,
    pub is_leader: bool,
    pub term: u64,
    pub commit: u64,
    pub applied: u64,
    pub is_disk_full: bool,
    /// `None` without `--enable-console`.
    pub usage: Option<Usage>,
}

/// The totals of a member's statistics.
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Usage {
    /// The size of the WAL and the checkpoints.
    pub disk_bytes: u64,
    /// The mean latency of recent WAL fsyncs.
    pub fsync_s: Option<f32>,
    pub requests_per_s: f64,
    pub sent_bytes_per_s: f64,
    pub lagging_watchers: usize,
}

impl MemberStatus {
    /// Returns the status of this member.
    pub fn of(published: &Published) -> MemberStatus {
        let status = *published.status().borrow();
        MemberStatus {
            id: status.member.0,
            version: RELEASE.into(),
            is_leader: status.role == Role::Leader,
            term: status.term.0,
            commit: status.commit.0,
            applied: status.applied.0,
            is_disk_full: status.is_disk_full,
            usage: *published.usage.lock().unwrap_or_else(PoisonError::into_inner),
        }
    }
}
