//! The server side of WebSocket framing (RFC 6455, section 5), without extensions.
//!
//! Payloads are passed on as they arrive instead of being assembled into messages, so that the gateway's size limit,
//! timeout and memory budget apply as they do to an HTTP body.

use std::io;

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufWriter};
use tokio::sync::{Mutex, mpsc};

const CONTINUATION: u8 = 0;
const TEXT: u8 = 1;
const BINARY: u8 = 2;
const CLOSE: u8 = 8;
const PING: u8 = 9;
const PONG: u8 = 10;
/// The bit of the first byte that marks the last frame of a message.
const FINAL: u8 = 0x80;
/// The bit of the second byte that marks a masked payload.
const MASKED: u8 = 0x80;
/// The longest payload whose length fits in the second byte, and the limit for control frames.
const SHORT_BYTES_MAX: u8 = 125;
/// How much of a payload is read at once.
const CHUNK_BYTES: u64 = 16 << 10;

/// The status code with which the server closes a connection.
#[derive(Clone, Copy)]
pub enum Close {
    /// The call has succeeded.
    Normal = 1000,
    /// The client sent an invalid frame.
    ProtocolError = 1002,
    /// The client sent text that is not UTF-8.
    InvalidText = 1007,
    /// The call has failed, with the error in the last message.
    Failed = 1011,
}

/// The sending half of a connection. Responses and replies to control frames share it, one whole frame at a time.
pub struct Writer<W>(Mutex<BufWriter<W>>);

impl<W: AsyncWrite + Unpin> Writer<W> {
    /// Wraps the sending half of a socket.
    pub fn new(socket: W) -> Writer<W> {
        Writer(Mutex::new(BufWriter::new(socket)))
    }

    /// Sends a text message.
    pub async fn text(&self, text: &[u8]) -> io::Result<()> {
        self.frame(TEXT, text).await
    }

    /// Sends a fragment of a text message.
    pub async fn fragment(&self, text: &[u8], is_first: bool, is_last: bool) -> io::Result<()> {
        let opcode = if is_first { TEXT } else { CONTINUATION };
        self.write(if is_last { FINAL | opcode } else { opcode }, text).await
    }

    /// Sends a close frame, which must be the last one.
    pub async fn close(&self, code: Close) -> io::Result<()> {
        self.frame(CLOSE, &(code as u16).to_be_bytes()).await
    }

    async fn frame(&self, opcode: u8, payload: &[u8]) -> io::Result<()> {
        self.write(FINAL | opcode, payload).await
    }

    async fn write(&self, first: u8, payload: &[u8]) -> io::Result<()> {
        let length = (payload.len() as u64).to_be_bytes();
        let (marker, extended) = match payload.len() {
            short if short <= SHORT_BYTES_MAX.into() => (length[7], &length[8..]),
            ..=0xffff => (126, &length[6..]),
            _ => (127, &length[..]),
        };
        let mut socket = self.0.lock().await;
        for part in [&[first, marker][..], extended, payload] {
            socket.write_all(part).await?;
        }
        socket.flush().await
    }
}

/// Reads frames until the client closes the connection or violates the protocol. Sends the payload of each message to
/// `chunks`, followed by a newline, or discards it if the receiver is gone. Replies to pings and to the close frame.
pub async fn receive(
    mut socket: impl AsyncRead + Unpin,
    writer: &Writer<impl AsyncWrite + Unpin>,
    chunks: mpsc::Sender<Bytes>,
) -> io::Result<()> {
    // `text` is `None` in a binary message.
    let (mut is_in_message, mut text) = (false, None);
    loop {
        let [first, second] = socket.read_u16().await?.to_be_bytes();
        // The reserved bits are left in the opcode, which they make invalid.
        let (is_final, opcode, marker) = (first & FINAL != 0, first & !FINAL, second & !MASKED);
        let is_valid = match opcode {
            TEXT | BINARY => !is_in_message,
            CONTINUATION => is_in_message,
            CLOSE | PING | PONG => is_final && marker <= SHORT_BYTES_MAX,
            _ => false,
        };
        if !is_valid || second & MASKED == 0 {
            return writer.close(Close::ProtocolError).await;
        }
        let mut left = match marker {
            126 => socket.read_u16().await?.into(),
            127 => socket.read_u64().await?,
            short => short.into(),
        };
        if left > i64::MAX.unsigned_abs() {
            return writer.close(Close::ProtocolError).await;
        }
        let mut mask = socket.read_u32().await?.to_be_bytes();
        if opcode >= CLOSE {
            let mut payload = vec![0; marker.into()];
            socket.read_exact(&mut payload).await?;
            unmask(&mut payload, &mut mask);
            match opcode {
                CLOSE => return writer.frame(CLOSE, &close_reply(&payload)).await,
                PING => writer.frame(PONG, &payload).await?,
                _ => {}
            }
            continue;
        }
        if opcode != CONTINUATION {
            text = (opcode == TEXT).then(Utf8::default);
        }
        while left > 0 {
            let mut chunk = Vec::with_capacity(left.min(CHUNK_BYTES) as usize);
            if (&mut socket).take(left).read_buf(&mut chunk).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            left -= chunk.len() as u64;
            unmask(&mut chunk, &mut mask);
            if text.as_mut().is_some_and(|text| !text.accept(&chunk)) {
                return writer.close(Close::InvalidText).await;
            }
            drop(chunks.send(chunk.into()).await);
        }
        is_in_message = !is_final;
        if is_final {
            if text.as_ref().is_some_and(|text| !text.unfinished.is_empty()) {
                return writer.close(Close::InvalidText).await;
            }
            drop(chunks.send(Bytes::from_static(b"\n")).await);
        }
    }
}

/// Returns the payload of the reply to a close frame: the same status code, if the frame is valid (sections 5.5.1 and
/// 7.4, and IANA's codes up to 1014).
fn close_reply(payload: &[u8]) -> Vec<u8> {
    let code = match payload.split_first_chunk().map(|(code, reason)| (u16::from_be_bytes(*code), reason)) {
        None if payload.is_empty() => return Vec::new(),
        Some((code @ (1000..=1003 | 1007..=1014 | 3000..=4999), reason)) => {
            str::from_utf8(reason).map_or(Close::InvalidText as u16, |_| code)
        }
        _ => Close::ProtocolError as u16,
    };
    code.to_be_bytes().into()
}

/// Checks that a text message is UTF-8 (section 8.1), while it arrives in chunks.
#[derive(Default)]
struct Utf8 {
    /// The beginning of a character at the end of the last chunk.
    unfinished: Vec<u8>,
}

impl Utf8 {
    /// Takes the next chunk, and returns whether the message can still be valid.
    fn accept(&mut self, chunk: &[u8]) -> bool {
        let bytes = [&std::mem::take(&mut self.unfinished), chunk].concat();
        let Err(error) = str::from_utf8(&bytes) else { return true };
        self.unfinished = bytes[error.valid_up_to()..].to_vec();
        error.error_len().is_none()
    }
}

/// Unmasks the next bytes of a payload, and rotates `mask` for the bytes after them.
fn unmask(bytes: &mut [u8], mask: &mut [u8; 4]) {
    bytes.iter_mut().zip(mask.iter().cycle()).for_each(|(byte, key)| *byte ^= key);
    mask.rotate_left(bytes.len() % 4);
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The masked text "Hello" of RFC 6455, section 5.7, in a frame that starts with `first`.
    fn hello(first: u8) -> Vec<u8> {
        vec![first, 0x85, 0x37, 0xfa, 0x21, 0x3d, 0x7f, 0x9f, 0x4d, 0x51, 0x58]
    }

    /// Feeds `input` three bytes at a time. Returns the payloads that are passed on, and the bytes sent to the client.
    async fn exchange(input: &[u8]) -> (Vec<u8>, Vec<u8>) {
        let ((mut client, server), (chunks, mut received)) = (tokio::io::duplex(3), mpsc::channel(1_000));
        let writer = Writer::new(Vec::new());
        let feed = async move { client.write_all(input).await };
        let _ = tokio::join!(feed, receive(server, &writer, chunks));
        (std::iter::from_fn(|| received.try_recv().ok()).flatten().collect(), writer.0.into_inner().into_inner())
    }

    #[tokio::test]
    async fn fragments_are_joined_and_control_frames_between_them_are_answered() {
        let long = [&[0x82, 0xfe, 0, 200, 1, 1, 1, 1][..], &[b'a' ^ 1; 200]].concat();
        let close = vec![0x88, 0x82, 0, 0, 0, 0, 3, 0xe9];
        let input = [hello(0x01), hello(0x89), hello(0x8a), hello(0x80), long, close, hello(0x81)].concat();
        let (payloads, sent) = exchange(&input).await;
        assert_eq!(payloads, format!("HelloHello\n{}\n", "a".repeat(200)).as_bytes());
        assert_eq!(sent, b"\x8a\x05Hello\x88\x02\x03\xe9");
    }

    #[tokio::test]
    async fn invalid_frames_close_the_connection_with_a_protocol_error() {
        let (unmasked, long_ping) = (b"\x81\x05Hello".to_vec(), vec![0x89, 0xfe, 1, 0]);
        let nested = [hello(0x01), hello(0x81)].concat();
        let negative_length = [&[0x81, 0xff][..], &[0x80; 12]].concat();
        for input in [unmasked, long_ping, nested, negative_length, hello(0x80), hello(0xc1), hello(0x83), hello(0x09)]
        {
            assert_eq!(exchange(&input).await.1, b"\x88\x02\x03\xea", "{input:x?}");
        }
    }

    #[tokio::test]
    async fn lengths_use_the_shortest_encoding() {
        let heads: [&[u8]; 4] = [&[125], &[126, 0, 126], &[126, 255, 255], &[127, 0, 0, 0, 0, 0, 1, 0, 0]];
        for (length, head) in [125, 126, 65_535, 65_536].into_iter().zip(heads) {
            let (writer, text) = (Writer::new(Vec::new()), vec![b'a'; length]);
            writer.text(&text).await.expect("written to memory");
            assert!(writer.0.into_inner().into_inner() == [&[0x81], head, &text].concat(), "{length}");
        }
    }

    /// A short frame with a mask of zeros.
    fn frame(first: u8, payload: &[u8]) -> Vec<u8> {
        [&[first, MASKED | payload.len() as u8, 0, 0, 0, 0], payload].concat()
    }

    #[tokio::test]
    async fn a_close_frame_is_echoed_only_if_it_is_valid() {
        let reply = async |payload: &[u8]| exchange(&frame(0x88, payload)).await.1[2..].to_vec();
        for code in [0, 999, 1004, 1005, 1006, 1015, 2999, 5000u16] {
            assert_eq!(reply(&code.to_be_bytes()).await, 1002u16.to_be_bytes(), "{code}");
        }
        assert_eq!(reply(b"").await, b"");
        assert_eq!(reply(b"\x03").await, 1002u16.to_be_bytes());
        assert_eq!(reply(b"\x0f\xa0bye").await, 4000u16.to_be_bytes());
        assert_eq!(reply(b"\x03\xe8\xff").await, 1007u16.to_be_bytes());
    }

    #[tokio::test]
    async fn text_must_be_utf_8_as_a_whole_message() {
        let euro = "€".as_bytes();
        let valid = [frame(0x01, &euro[..1]), frame(0x8a, b"\xff"), frame(0x80, &euro[1..]), frame(0x82, b"\xff")];
        assert_eq!(exchange(&valid.concat()).await, ([euro, b"\n\xff\n"].concat(), Vec::new()));
        for invalid in [frame(0x01, b"\xff"), frame(0x81, &euro[..2]), frame(0x81, b"\xed\xa0\x80")] {
            assert_eq!(exchange(&invalid).await.1, b"\x88\x02\x03\xef", "{invalid:x?}");
        }
    }
}
