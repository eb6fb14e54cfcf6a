//! Encodes and decodes HTTP/2 frames (RFC 9113, sections 4 and 6).

/// The connection preface that every HTTP/2 client sends first.
pub const PREFACE: &[u8; 24] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// The size of a frame header.
pub const HEAD_BYTES: usize = 9;
/// The maximum frame payload size. It is the protocol's default, which this server neither changes nor exceeds.
pub const PAYLOAD_BYTES_MAX: usize = 16_384;

/// Frame types.
pub mod kind {
    #![allow(missing_docs, reason = "the standard's names")]
    pub const DATA: u8 = 0;
    pub const HEADERS: u8 = 1;
    pub const PRIORITY: u8 = 2;
    pub const RST_STREAM: u8 = 3;
    pub const SETTINGS: u8 = 4;
    pub const PUSH_PROMISE: u8 = 5;
    pub const PING: u8 = 6;
    pub const GOAWAY: u8 = 7;
    pub const WINDOW_UPDATE: u8 = 8;
    pub const CONTINUATION: u8 = 9;
}

/// Frame flags.
pub mod flag {
    #![allow(missing_docs, reason = "the standard's names")]
    pub const ACK: u8 = 1;
    pub const END_STREAM: u8 = 1;
    pub const END_HEADERS: u8 = 4;
    pub const PADDED: u8 = 8;
    pub const PRIORITY: u8 = 0x20;
}

/// Identifiers of SETTINGS parameters.
pub mod setting {
    #![allow(missing_docs, reason = "the standard's names")]
    pub const HEADER_TABLE_SIZE: u16 = 1;
    pub const ENABLE_PUSH: u16 = 2;
    pub const MAX_CONCURRENT_STREAMS: u16 = 3;
    pub const INITIAL_WINDOW_SIZE: u16 = 4;
    pub const MAX_FRAME_SIZE: u16 = 5;
    pub const MAX_HEADER_LIST_SIZE: u16 = 6;
}

/// The error code of a RST_STREAM or GOAWAY frame (RFC 9113, section 7).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u32)]
#[allow(missing_docs, reason = "the standard's names")]
pub enum Reason {
    NoError = 0,
    ProtocolError = 1,
    InternalError = 2,
    FlowControlError = 3,
    StreamClosed = 5,
    FrameSizeError = 6,
    RefusedStream = 7,
    Cancel = 8,
    CompressionError = 9,
    EnhanceYourCalm = 11,
}

/// A frame header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Head {
    /// The payload length in bytes.
    pub length: usize,
    /// The frame type; one of [`kind`].
    pub kind: u8,
    /// The bitwise OR of the frame's [`flag`]s.
    pub flags: u8,
    /// The stream ID; 0 refers to the connection.
    pub stream: u32,
}

impl Head {
    /// Decodes a frame header.
    pub fn read(bytes: &[u8; HEAD_BYTES]) -> Head {
        let [l1, l2, l3, kind, flags, s1, s2, s3, s4] = *bytes;
        let length = usize::from(l1) << 16 | usize::from(l2) << 8 | usize::from(l3);
        Head { length, kind, flags, stream: u32::from_be_bytes([s1 & 0x7f, s2, s3, s4]) }
    }

    /// Appends the encoded frame header to `out`.
    pub fn write(self, out: &mut Vec<u8>) {
        let length = u32::try_from(self.length).expect("frames are short").to_be_bytes();
        let stream = self.stream.to_be_bytes();
        out.extend_from_slice(&[length[1], length[2], length[3], self.kind, self.flags]);
        out.extend_from_slice(&stream);
    }

    /// Returns whether `flag` is set.
    pub fn has(self, flag: u8) -> bool {
        self.flags & flag != 0
    }
}

/// Appends a complete frame, header and payload, to `out`.
pub fn write(out: &mut Vec<u8>, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
    Head { length: payload.len(), kind, flags, stream }.write(out);
    out.extend_from_slice(payload);
}

/// Reads a big-endian `u32` from the front of `bytes`. Returns `None` if there are fewer than four bytes.
pub fn number(bytes: &[u8]) -> Option<u32> {
    bytes.first_chunk().map(|bytes| u32::from_be_bytes(*bytes))
}
