//! The wire format between members: the handshake and length-prefixed frames.

use std::io;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use detcd_core::types::{ClusterId, NodeId};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// The first bytes of a connection; the digit is the version of this format.
const MAGIC: &[u8; 8] = b"detcd/1\n";
const HELLO_BYTES: usize = 32;
const WELCOME_BYTES: usize = 17;
const LENGTH_BYTES: usize = 4;

/// The maximum size of a frame in bytes.
pub const FRAME_BYTES_MAX: usize = 64 << 20;
const _: () = assert!(crate::config::REQUEST_BYTES_MAX as usize <= FRAME_BYTES_MAX / 2, "a request fits in a frame");

/// The handshake request, sent by the dialling member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hello {
    /// The sender's cluster ID.
    pub cluster: ClusterId,
    /// The sender's member ID.
    pub from: NodeId,
    /// The ID of the member that the sender wants to reach.
    pub to: NodeId,
}

impl Hello {
    /// The all-zero handshake with which a joining member requests the member list.
    pub const MEMBER_LIST_REQUEST: Hello = Hello { cluster: ClusterId(0), from: NodeId(0), to: NodeId(0) };
}

/// The handshake response, sent by the accepting member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Welcome {
    /// Whether the connection is accepted.
    pub verdict: HandshakeStatus,
    /// The responder's cluster ID.
    pub cluster: ClusterId,
    /// The responder's member ID.
    pub local: NodeId,
}

/// The outcome of a peer handshake. The order of the variants is the wire encoding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HandshakeStatus {
    /// The connection is accepted, and frames may follow.
    Taken,
    /// The members belong to different clusters.
    OtherCluster,
    /// The dialler wanted to reach a different member.
    OtherMember,
    /// The dialler is not a member of the cluster. Only older versions send this.
    NotAMember,
    /// The dialler was permanently removed from the cluster.
    Removed,
    /// The responder does not know the dialler yet, or cannot reach it. The dialler must send its peer URLs in one
    /// frame; regular frames may then follow.
    Unknown,
    /// The member list was requested, and follows in one frame.
    Members,
    /// The member list was requested from a member without data. The IDs are those of its flags; the cluster ID is 0 if
    /// it only joins. Releases up to 0.3.0 take this and the later ones for a failed request.
    Empty,
    /// The member list was requested from a member that is loading its data.
    Unready,
    /// The member list was requested from a member that has belonged to a cluster, and has none of its data.
    Lost,
}

impl HandshakeStatus {
    /// Returns a description of the outcome for the log.
    pub fn reason(self) -> &'static str {
        match self {
            HandshakeStatus::Taken => "accepted",
            HandshakeStatus::OtherCluster => {
                "cluster ID mismatch; the members differ in --initial-cluster, --initial-cluster-token or data"
            }
            HandshakeStatus::OtherMember => "a member with another ID listens at this URL",
            HandshakeStatus::NotAMember => "it does not know this member",
            HandshakeStatus::Removed => "this member was removed from the cluster",
            HandshakeStatus::Unknown => "the peer asks for this member's URLs",
            HandshakeStatus::Members => "the peer sent its member list",
            HandshakeStatus::Empty | HandshakeStatus::Lost => "the peer has no data yet",
            HandshakeStatus::Unready => "the peer is starting",
        }
    }
}

/// Writes the handshake request.
pub async fn write_hello(stream: &mut (impl AsyncWrite + Unpin), hello: Hello) -> io::Result<()> {
    let mut bytes = BytesMut::with_capacity(HELLO_BYTES);
    bytes.put_slice(MAGIC);
    bytes.put_u64(hello.cluster.0);
    bytes.put_u64(hello.from.0);
    bytes.put_u64(hello.to.0);
    write(stream, &bytes).await
}

/// Reads the handshake request. Fails if it does not start with this protocol version's magic bytes.
pub async fn read_hello(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Hello> {
    let mut bytes = [0; HELLO_BYTES];
    stream.read_exact(&mut bytes).await?;
    let mut rest = after_magic(&bytes)?;
    Ok(Hello { cluster: ClusterId(rest.get_u64()), from: NodeId(rest.get_u64()), to: NodeId(rest.get_u64()) })
}

/// Writes the handshake response.
pub async fn write_welcome(stream: &mut (impl AsyncWrite + Unpin), welcome: Welcome) -> io::Result<()> {
    let mut bytes = BytesMut::with_capacity(WELCOME_BYTES);
    bytes.put_u8(welcome.verdict as u8);
    bytes.put_u64(welcome.cluster.0);
    bytes.put_u64(welcome.local.0);
    write(stream, &bytes).await
}

/// Reads the handshake response.
pub async fn read_welcome(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Welcome> {
    let mut bytes = [0; WELCOME_BYTES];
    stream.read_exact(&mut bytes).await?;
    let mut rest = &bytes[..];
    use HandshakeStatus::{
        Empty, Lost, Members, NotAMember, OtherCluster, OtherMember, Removed, Taken, Unknown, Unready,
    };
    let verdicts = [Taken, OtherCluster, OtherMember, NotAMember, Removed, Unknown, Members, Empty, Unready, Lost];
    let number = rest.get_u8();
    let verdict = verdicts.into_iter().find(|verdict| *verdict as u8 == number);
    let verdict =
        verdict.ok_or_else(|| io::Error::other(format!("not a detcd peer port: unknown handshake status {number}")))?;
    Ok(Welcome { verdict, cluster: ClusterId(rest.get_u64()), local: NodeId(rest.get_u64()) })
}

fn after_magic(bytes: &[u8]) -> io::Result<&[u8]> {
    bytes.strip_prefix(MAGIC).ok_or_else(foreign_protocol)
}

pub(super) fn foreign_protocol() -> io::Error {
    io::Error::other("not detcd's peer protocol; is it an etcd member, a client or a TLS connection?")
}

/// Returns the big-endian length prefix for `frame`.
pub fn prefix(frame: &[u8]) -> [u8; LENGTH_BYTES] {
    u32::try_from(frame.len()).expect("nobody sends a frame beyond FRAME_BYTES_MAX").to_be_bytes()
}

/// Writes a length-prefixed frame and flushes the stream.
pub async fn write_frame(stream: &mut (impl AsyncWrite + Unpin), frame: &[u8]) -> io::Result<()> {
    write(stream, &[&prefix(frame), frame].concat()).await
}

async fn write(stream: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> io::Result<()> {
    stream.write_all(bytes).await?;
    stream.flush().await
}

/// Reads the next frame. Returns `None` if the peer closed the connection between frames.
///
/// Bytes read past the frame stay in `buffer` for the next call. The buffer grows only as data arrives, so a false
/// length prefix cannot force a large allocation.
pub async fn read_frame(stream: &mut (impl AsyncRead + Unpin), buffer: &mut BytesMut) -> io::Result<Option<Bytes>> {
    const READ_BYTES: usize = 64 << 10;
    loop {
        if buffer.len() >= LENGTH_BYTES {
            let length = usize::try_from((&buffer[..]).get_u32()).map_err(io::Error::other)?;
            if length > FRAME_BYTES_MAX {
                return Err(io::Error::other(format!("a frame of {length} bytes is too long")));
            }
            if buffer.len() >= LENGTH_BYTES + length {
                buffer.advance(LENGTH_BYTES);
                return Ok(Some(buffer.split_to(length).freeze()));
            }
        }
        buffer.reserve(READ_BYTES);
        // Frames are length-prefixed, so truncation is detected without TLS's `close_notify`.
        let is_end = |error: io::Error| if error.kind() == io::ErrorKind::UnexpectedEof { Ok(0) } else { Err(error) };
        if stream.read_buf(buffer).await.or_else(is_end)? == 0 {
            return if buffer.is_empty() { Ok(None) } else { Err(io::ErrorKind::UnexpectedEof.into()) };
        }
    }
}
