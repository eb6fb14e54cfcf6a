//! Bytes between members: the handshake, and frames with their lengths.

use std::io;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use detcd_core::types::{ClusterId, NodeId};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// The first bytes of a connection; the digit is the version of this format.
const MAGIC: &[u8; 8] = b"detcd/1\n";
const HELLO_BYTES: usize = 32;
const WELCOME_BYTES: usize = 17;
const LENGTH_BYTES: usize = 4;

/// No frame is longer than this.
pub const FRAME_BYTES_MAX: usize = 64 << 20;

/// What the dialling member says first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hello {
    /// Its cluster.
    pub cluster: ClusterId,
    /// Who it is.
    pub from: NodeId,
    /// Whom it wants to reach.
    pub to: NodeId,
}

impl Hello {
    /// Who wants to join a cluster, and asks who its members are, says nothing else.
    pub const MEMBER_LIST_REQUEST: Hello = Hello { cluster: ClusterId(0), from: NodeId(0), to: NodeId(0) };
}

/// What the other one answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Welcome {
    /// Its verdict.
    pub verdict: HandshakeStatus,
    /// Its cluster.
    pub cluster: ClusterId,
    /// Who it is.
    pub local: NodeId,
}

/// Whether a connection is taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HandshakeStatus {
    /// Frames may follow.
    Taken,
    /// The clusters are different.
    OtherCluster,
    /// Another member was wanted.
    OtherMember,
    /// The dialling member does not belong to the cluster. Members of older versions say so.
    NotAMember,
    /// The dialling member was removed from the cluster, for good.
    Removed,
    /// It is not known yet, or not reached where it is known to listen. It is to say where it does, in one frame:
    /// others may follow then.
    Unknown,
    /// Who asked for the members gets them, in one frame.
    Members,
}

impl HandshakeStatus {
    /// The reason for an operator.
    pub fn reason(self) -> &'static str {
        match self {
            HandshakeStatus::Taken => "taken",
            HandshakeStatus::OtherCluster => "it belongs to another cluster",
            HandshakeStatus::OtherMember => "another member listens there",
            HandshakeStatus::NotAMember => "it does not know this member",
            HandshakeStatus::Removed => "this member was removed from the cluster",
            HandshakeStatus::Unknown => "it wants to know more",
            HandshakeStatus::Members => "it tells who the members are",
        }
    }
}

/// Writes a hello.
pub async fn write_hello(stream: &mut (impl AsyncWrite + Unpin), hello: Hello) -> io::Result<()> {
    let mut bytes = BytesMut::with_capacity(HELLO_BYTES);
    bytes.put_slice(MAGIC);
    bytes.put_u64(hello.cluster.0);
    bytes.put_u64(hello.from.0);
    bytes.put_u64(hello.to.0);
    write(stream, &bytes).await
}

/// Reads a hello.
pub async fn read_hello(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Hello> {
    let mut bytes = [0; HELLO_BYTES];
    stream.read_exact(&mut bytes).await?;
    let mut rest = after_magic(&bytes)?;
    Ok(Hello { cluster: ClusterId(rest.get_u64()), from: NodeId(rest.get_u64()), to: NodeId(rest.get_u64()) })
}

/// Writes a welcome.
pub async fn write_welcome(stream: &mut (impl AsyncWrite + Unpin), welcome: Welcome) -> io::Result<()> {
    let mut bytes = BytesMut::with_capacity(WELCOME_BYTES);
    bytes.put_u8(welcome.verdict as u8);
    bytes.put_u64(welcome.cluster.0);
    bytes.put_u64(welcome.local.0);
    write(stream, &bytes).await
}

/// Reads a welcome.
pub async fn read_welcome(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Welcome> {
    let mut bytes = [0; WELCOME_BYTES];
    stream.read_exact(&mut bytes).await?;
    let mut rest = &bytes[..];
    use HandshakeStatus::{Members, NotAMember, OtherCluster, OtherMember, Removed, Taken, Unknown};
    let verdicts = [Taken, OtherCluster, OtherMember, NotAMember, Removed, Unknown, Members];
    let number = rest.get_u8();
    let verdict = verdicts.into_iter().find(|verdict| *verdict as u8 == number);
    let verdict = verdict.ok_or_else(|| io::Error::other(format!("an unknown verdict {number}")))?;
    Ok(Welcome { verdict, cluster: ClusterId(rest.get_u64()), local: NodeId(rest.get_u64()) })
}

fn after_magic(bytes: &[u8]) -> io::Result<&[u8]> {
    bytes.strip_prefix(MAGIC).ok_or_else(|| io::Error::other("it does not speak detcd's protocol of this version"))
}

/// What stands before a frame: its length.
pub fn prefix(frame: &[u8]) -> [u8; LENGTH_BYTES] {
    u32::try_from(frame.len()).expect("nobody sends a frame beyond FRAME_BYTES_MAX").to_be_bytes()
}

/// Writes a frame.
pub async fn write_frame(stream: &mut (impl AsyncWrite + Unpin), frame: &[u8]) -> io::Result<()> {
    write(stream, &[&prefix(frame), frame].concat()).await
}

async fn write(stream: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> io::Result<()> {
    stream.write_all(bytes).await?;
    stream.flush().await
}

/// Reads the next frame; `None` if the other end closed the connection between two frames.
///
/// `buffer` holds what was read beyond. A length is believed only as far as bytes follow it.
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
        // Frames say themselves where they end, so TLS need not take its leave.
        let is_end = |error: io::Error| if error.kind() == io::ErrorKind::UnexpectedEof { Ok(0) } else { Err(error) };
        if stream.read_buf(buffer).await.or_else(is_end)? == 0 {
            return if buffer.is_empty() { Ok(None) } else { Err(io::ErrorKind::UnexpectedEof.into()) };
        }
    }
}
