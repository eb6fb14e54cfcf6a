//! Prepares `MemberAdd` and `MemberUpdate` requests: validates the peer URLs and assigns the new member's ID.

use detcd_core::api::Status as Error;
use detcd_core::proto::etcdserverpb as pb;
use detcd_wire::grpc::Status;

use super::{CallMetadata, Services, status};
use crate::config::ids;
use crate::os::urls::Url;

impl Services {
    /// Validates and sorts the peer URLs of a new member, and assigns its ID. The ID includes the current time in
    /// nanoseconds, so it differs from that of any earlier member with these URLs, even one that was just removed.
    pub(super) async fn assign_member_id(
        &self,
        _: &CallMetadata,
        request: &mut pb::MemberAddRequest,
    ) -> Result<(), Status> {
        request.peer_ur_ls = sorted(&request.peer_ur_ls)?;
        let time = self.calls.host().calendar_nanos().to_string();
        request.id = ids::member_id(request.peer_ur_ls.iter().map(String::as_str), &time).0;
        Ok(())
    }

    /// Validates and sorts the peer URLs in a `MemberUpdate` request.
    pub(super) async fn check_update(
        &self,
        _: &CallMetadata,
        request: &mut pb::MemberUpdateRequest,
    ) -> Result<(), Status> {
        request.peer_ur_ls = sorted(&request.peer_ur_ls)?;
        Ok(())
    }
}

/// Validates a member's peer URLs, and returns them sorted.
fn sorted(urls: &[String]) -> Result<Vec<String>, Status> {
    let parsed: Result<Vec<Url>, _> = urls.iter().map(|url| Url::parse(url)).collect();
    let mut parsed = parsed.map_err(|_| status::to_grpc(Error::MemberBadUrls))?;
    parsed.sort();
    Ok(parsed.iter().map(Url::to_string).collect())
}
