//! The read by which probes and the archiver find out whether the member serves.

use bytes::Bytes;
use detcd_core::api::{Caller, Request, Status};
use detcd_core::proto::etcdserverpb::RangeRequest;

use super::calls::Calls;

/// The key that a health check reads; it need not exist.
const HEALTH_KEY: &[u8] = b"health";

/// Performs a health-check read, which is linearizable unless `serializable` is set. It needs no user and returns no
/// data.
pub async fn read(calls: &Calls, serializable: bool) -> Result<(), Status> {
    let key = Bytes::from_static(HEALTH_KEY);
    let request = RangeRequest { key, limit: 1, keys_only: true, serializable, ..RangeRequest::default() };
    match calls.call(Caller::Member, Request::Range(request)).await {
        // Liveness probes use this read, and a restart does not help a member whose data differs.
        Err(Status::Corrupt) if serializable => Ok(()),
        result => result.map(drop),
    }
}
