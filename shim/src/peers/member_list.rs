//! The response to a request for the member list: the list, the time and the status, each in one frame. Older releases
//! end after the first or the second.

use std::io;

use bytes::BytesMut;
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::start::{Listed, Report};
use detcd_core::types::{ClusterId, LogIndex, NodeId};
use prost::Message as _;
use tokio::io::{AsyncRead, AsyncWrite};

use super::wire::{read_frame, write_frame};
use crate::driver::Published;
use crate::driver::member_status::MemberStatus;
use crate::os::host::Host;
use crate::os::urls::Url;

/// A member's list of the members, and its status.
#[derive(Clone, Debug)]
pub struct MemberList {
    pub list: pb::MemberListResponse,
    /// The member's wall clock.
    pub unix_ns: Option<u128>,
    pub status: Option<MemberStatus>,
}

impl MemberList {
    /// Returns this member's, unless it has no state yet.
    pub fn of(published: &Published, host: &Host) -> Option<MemberList> {
        let view = published.view();
        let status = MemberStatus::with_view(published, &view);
        let header = pb::ResponseHeader {
            cluster_id: view.cluster_id().0,
            member_id: status.id,
            revision: view.revision(),
            ..Default::default()
        };
        let list = pb::MemberListResponse { header: Some(header), members: view.members().cloned().collect() };
        let has_state = status.id != 0 && view.applied() > LogIndex(0);
        has_state.then(|| MemberList { list, unix_ns: Some(host.calendar_nanos()), status: Some(status) })
    }

    pub(super) async fn write(&self, stream: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
        write_frame(stream, &self.list.encode_to_vec()).await?;
        write_frame(stream, &self.unix_ns.unwrap_or_default().to_be_bytes()).await?;
        write_frame(stream, &serde_json::to_vec(&self.status)?).await
    }

    /// Returns `None` if the stream ends without a list.
    pub(super) async fn read(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Option<MemberList>> {
        let buffer = &mut BytesMut::new();
        let Some(list) = read_frame(stream, buffer).await? else { return Ok(None) };
        let time = read_frame(stream, buffer).await?.and_then(|frame| frame.first_chunk().copied());
        let status = read_frame(stream, buffer).await?.and_then(|frame| serde_json::from_slice(&frame).ok());
        let list = pb::MemberListResponse::decode(list).map_err(io::Error::other)?;
        Ok(Some(MemberList { list, unix_ns: time.map(u128::from_be_bytes), status }))
    }

    /// Converts it for the core, without name lookups.
    pub fn report(&self) -> Report {
        let header = self.list.header.unwrap_or_default();
        let status = self.status.clone().unwrap_or_default();
        let directory_of = |member: &pb::Member| status.directories.get(&member.id).copied().unwrap_or(0);
        Report {
            cluster: ClusterId(header.cluster_id),
            flags_cluster: ClusterId(status.flags_cluster),
            incarnation: status.incarnation,
            version: status.cluster_version,
            from: NodeId(header.member_id),
            leader: NodeId(status.leader),
            applied: status.applied,
            has_writes: header.revision > 1 || status.has_users_or_leases,
            is_disputed: status.is_disputed,
            members: self.list.members.iter().map(|member| listed(member, directory_of(member))).collect(),
        }
    }
}

/// Converts a member that is bound to `directory`, or to none if that is 0.
pub(super) fn listed(member: &pb::Member, directory: u64) -> Listed {
    Listed {
        id: NodeId(member.id),
        name: member.name.clone(),
        peer_urls: peer_urls(member).iter().map(Url::to_string).collect(),
        resolves_to_own: false,
        has_started: !member.client_ur_ls.is_empty(),
        is_learner: member.is_learner,
        directory,
    }
}

/// Returns a member's valid peer URLs, sorted.
pub fn peer_urls(member: &pb::Member) -> Vec<Url> {
    let mut urls: Vec<Url> = member.peer_ur_ls.iter().filter_map(|url| Url::parse(url).ok()).collect();
    urls.sort();
    urls
}
