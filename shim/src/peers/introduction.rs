//! The exchanges that can follow the peer handshake: a member announces its URLs to a peer that cannot reach it, or a
//! joining member fetches the member list.

use std::io;
use std::time::Duration;

use bytes::BytesMut;
use detcd_core::StoreView;
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::types::{LogIndex, NodeId};
use prost::Message;
use tokio::io::{AsyncRead, AsyncWrite};

use super::dialer::{Dialer, Dialled};
use super::wire::{HandshakeStatus, Hello, read_frame, read_welcome, write_frame, write_hello};
use crate::config::urls::Url;
use crate::runtime::host::{Host, Stream};

/// How long one member may take to tell who is there.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(2);

/// Sends this member's peer URLs in one frame.
pub(super) async fn write_urls(stream: &mut (impl AsyncWrite + Unpin), urls: &[Url]) -> io::Result<()> {
    let local = pb::Member { peer_ur_ls: urls.iter().map(Url::to_string).collect(), ..pb::Member::default() };
    write_frame(stream, &local.encode_to_vec()).await
}

/// Reads the peer URLs that the remote member announces. Bytes read past that frame stay in `buffer`.
pub(super) async fn read_urls(stream: &mut (impl AsyncRead + Unpin), buffer: &mut BytesMut) -> io::Result<Vec<Url>> {
    let other: pb::Member = read(stream, buffer).await?;
    let urls: Result<Vec<Url>, _> = other.peer_ur_ls.iter().map(|url| Url::parse(url)).collect();
    urls.map_err(io::Error::other)
}

/// Sends the member list in `view` to a joining member. Fails if this member has not applied any entry yet.
pub(super) async fn write_member_list(
    stream: &mut (impl AsyncWrite + Unpin),
    view: &StoreView,
    local: NodeId,
) -> io::Result<()> {
    if view.applied() == LogIndex(0) {
        return Err(io::Error::other("somebody asks for the members, and this one has just been told of them itself"));
    }
    let header = pb::ResponseHeader { cluster_id: view.cluster_id().0, member_id: local.0, ..Default::default() };
    let list = pb::MemberListResponse { header: Some(header), members: view.members().cloned().collect() };
    write_frame(stream, &list.encode_to_vec()).await
}

/// Fetches the member list from the member at `url`.
pub async fn introduction(dialer: &Dialer, url: &Url) -> io::Result<pb::MemberListResponse> {
    ask_in_time(&dialer.host, dialer.connect(url)).await
}

/// Fetches the member list over `stream`, an open connection to `url` on which no TLS handshake has been made yet.
pub async fn introduction_on(dialer: &Dialer, url: &Url, stream: Stream) -> io::Result<pb::MemberListResponse> {
    ask_in_time(&dialer.host, dialer.secure(stream, url)).await
}

async fn ask_in_time(
    host: &Host,
    dialled: impl Future<Output = io::Result<Dialled>>,
) -> io::Result<pb::MemberListResponse> {
    let asked = host.within(ANSWER_TIME_MAX, async { ask(dialled.await?).await }).await;
    asked.ok_or(io::ErrorKind::TimedOut)?.map_err(crate::net::tls::describe_error)
}

async fn ask(mut stream: Dialled) -> io::Result<pb::MemberListResponse> {
    write_hello(&mut stream, Hello::MEMBER_LIST_REQUEST).await?;
    match read_welcome(&mut stream).await?.verdict {
        HandshakeStatus::Members => read(&mut stream, &mut BytesMut::new()).await,
        _ => Err(io::Error::other("the peer's version is too old to send its member list")),
    }
}

async fn read<M: Message + Default>(stream: &mut (impl AsyncRead + Unpin), buffer: &mut BytesMut) -> io::Result<M> {
    let frame = read_frame(stream, buffer).await?.ok_or(io::ErrorKind::UnexpectedEof)?;
    M::decode(frame).map_err(io::Error::other)
}
