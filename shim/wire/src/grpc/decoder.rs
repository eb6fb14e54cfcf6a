//! Reassembles length-prefixed gRPC messages from the chunks of a request body, and decompresses them.

use std::io::Read;

use bytes::Bytes;
use flate2::read::GzDecoder;
use prost::Message;

use super::{Code, PREFIX_BYTES, Status};

/// The minimum step by which the buffer of an incomplete message grows.
const AHEAD_BYTES: usize = 64 << 10;

/// The compression that a client uses for its messages (`grpc-encoding`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encoding {
    /// No compression.
    None,
    /// Messages that have the compressed flag are compressed with gzip.
    Gzip,
}

impl Encoding {
    /// Parses the value of the `grpc-encoding` header; an absent header means no compression.
    ///
    /// # Errors
    /// Returns `Unimplemented`, with grpc-go's message, for an unsupported encoding.
    pub fn named(text: Option<&[u8]>) -> Result<Encoding, Status> {
        match text {
            None | Some(b"identity" | b"") => Ok(Encoding::None),
            Some(b"gzip") => Ok(Encoding::Gzip),
            Some(other) => {
                let name = String::from_utf8_lossy(other);
                let message = format!("grpc: Decompressor is not installed for grpc-encoding \"{name}\"");
                Err(Status::new(Code::Unimplemented, message))
            }
        }
    }
}

/// Splits the body of one request into gRPC messages.
#[derive(Debug)]
pub struct MessageDecoder {
    encoding: Encoding,
    bytes_max: usize,
    prefix: [u8; PREFIX_BYTES],
    prefix_bytes: usize,
    /// The length of the current message, from its prefix. `bytes` holds the part that has arrived.
    length: usize,
    bytes: Vec<u8>,
}

impl MessageDecoder {
    /// Creates a decoder that rejects messages larger than `bytes_max`, before or after decompression.
    pub fn new(encoding: Encoding, bytes_max: usize) -> MessageDecoder {
        let (prefix, bytes) = ([0; PREFIX_BYTES], Vec::new());
        MessageDecoder { encoding, bytes_max, prefix, prefix_bytes: 0, length: 0, bytes }
    }

    /// Returns the number of buffered bytes of an incomplete message.
    pub fn held_bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Returns whether a message has started but is not yet complete.
    pub fn is_partial(&self) -> bool {
        self.prefix_bytes > 0
    }

    /// Consumes bytes from the front of `input` until a message is complete, and returns it. Returns `None` when
    /// `input` is exhausted.
    ///
    /// # Errors
    /// Fails if the message is too large, has an invalid compressed flag, or cannot be decompressed.
    pub fn next(&mut self, input: &mut &[u8]) -> Result<Option<Bytes>, Status> {
        if self.prefix_bytes < PREFIX_BYTES {
            let (more, rest) = input.split_at(input.len().min(PREFIX_BYTES - self.prefix_bytes));
            self.prefix[self.prefix_bytes..self.prefix_bytes + more.len()].copy_from_slice(more);
            self.prefix_bytes += more.len();
            *input = rest;
            if self.prefix_bytes < PREFIX_BYTES {
                return Ok(None);
            }
            let [_, length @ ..] = self.prefix;
            self.length = usize::try_from(u32::from_be_bytes(length)).unwrap_or(usize::MAX);
            if self.length > self.bytes_max {
                return Err(Status::too_long("", self.length, self.bytes_max));
            }
        }
        let (more, rest) = input.split_at(input.len().min(self.length - self.bytes.len()));
        *input = rest;
        let whole = if more.len() == self.length {
            // Copy into an allocation of the exact size, so that a stored key or value does not pin a larger buffer.
            Bytes::copy_from_slice(more)
        } else {
            if self.bytes.capacity() < self.bytes.len() + more.len() {
                // Do not trust the announced length: allocate in proportion to the bytes that have arrived.
                let ahead = more.len().max(self.bytes.len()).max(AHEAD_BYTES);
                self.bytes.reserve_exact(ahead.min(self.length - self.bytes.len()));
            }
            self.bytes.extend_from_slice(more);
            if self.bytes.len() < self.length {
                return Ok(None);
            }
            Bytes::from(std::mem::take(&mut self.bytes))
        };
        self.prefix_bytes = 0;
        match self.prefix[0] {
            0 => Ok(Some(whole)),
            1 => self.unpack(&whole).map(Some),
            flag => Err(Status::new(Code::Internal, format!("grpc: received unexpected payload format {flag}"))),
        }
    }

    fn unpack(&self, packed: &[u8]) -> Result<Bytes, Status> {
        if self.encoding == Encoding::None {
            let message = "grpc: compressed flag set with identity or empty encoding";
            return Err(Status::new(Code::Internal, message));
        }
        let mut bytes = Vec::new();
        let limit = u64::try_from(self.bytes_max).unwrap_or(u64::MAX).saturating_add(1);
        let unpacked = GzDecoder::new(packed).take(limit).read_to_end(&mut bytes);
        unpacked
            .map_err(|error| Status::new(Code::Internal, format!("grpc: failed to decompress the message: {error}")))?;
        if bytes.len() > self.bytes_max {
            return Err(Status::too_long("after decompression ", bytes.len(), self.bytes_max));
        }
        Ok(bytes.into())
    }
}

/// Decodes a protobuf request message.
///
/// # Errors
/// Returns `Internal`, as grpc-go does, if `bytes` is not a valid `M`.
pub fn decode<M: Message + Default>(bytes: Bytes) -> Result<M, Status> {
    M::decode(bytes).map_err(|error| Status::new(Code::Internal, format!("grpc: error unmarshalling request: {error}")))
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use flate2::{Compression, write::GzEncoder};
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn framed(flag: u8, message: &[u8]) -> Vec<u8> {
        let length = u32::try_from(message.len()).expect("short").to_be_bytes();
        [&[flag][..], &length, message].concat()
    }

    fn packed(message: &[u8]) -> Vec<u8> {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
        encoder.write_all(message).expect("into memory");
        framed(1, &encoder.finish().expect("into memory"))
    }

    fn all(decoder: &mut MessageDecoder, mut input: &[u8]) -> Result<Vec<Bytes>, Status> {
        let mut messages = Vec::new();
        while let Some(message) = decoder.next(&mut input)? {
            messages.push(message);
        }
        assert!(input.is_empty());
        Ok(messages)
    }

    proptest! {
        #[test]
        fn messages_decode_the_same_however_the_input_is_split(
            messages in vec((any::<bool>(), vec(any::<u8>(), 0..300)), 0..8),
            pieces in vec(1_usize..200, 1..8),
        ) {
            let bytes: Vec<u8> = messages.iter()
                .flat_map(|(is_packed, message)| if *is_packed { packed(message) } else { framed(0, message) })
                .collect();
            let mut decoder = MessageDecoder::new(Encoding::Gzip, 400);
            let (mut rest, mut read) = (&bytes[..], Vec::new());
            for length in pieces.iter().cycle() {
                if rest.is_empty() {
                    break;
                }
                let (piece, behind) = rest.split_at(rest.len().min(*length));
                read.extend(all(&mut decoder, piece).expect("messages"));
                rest = behind;
            }
            prop_assert_eq!(read, messages.into_iter().map(|(_, message)| Bytes::from(message)).collect::<Vec<_>>());
            prop_assert!(!decoder.is_partial() && decoder.held_bytes() == 0);
        }
    }

    #[test]
    fn an_announced_length_is_not_allocated_before_its_bytes_arrive() {
        let mut decoder = MessageDecoder::new(Encoding::None, 1 << 30);
        assert_eq!(all(&mut decoder, &[0, 0x3f, 0, 0, 0, 1, 2, 3]), Ok(Vec::new()));
        assert!(decoder.is_partial() && decoder.held_bytes() == 3);
        assert!(decoder.bytes.capacity() <= AHEAD_BYTES);
    }

    #[test]
    fn oversized_messages_are_rejected_compressed_or_not() {
        let bomb = packed(&[0; 1 << 20]);
        assert!(bomb.len() < 2_000);
        for (input, text) in [
            (framed(0, &[0; 2_001]), "grpc: received message larger than max (2001 vs. 2000)"),
            (bomb, "grpc: received message after decompression larger than max (2001 vs. 2000)"),
        ] {
            let status = all(&mut MessageDecoder::new(Encoding::Gzip, 2_000), &input).expect_err("too long");
            assert_eq!((status.code, &status.message[..]), (Code::ResourceExhausted, text));
        }
    }

    #[test]
    fn a_message_that_is_not_compressed_as_announced_is_rejected() {
        for (encoding, input) in [
            (Encoding::None, packed(b"a")),
            (Encoding::Gzip, framed(1, b"this is not gzip")),
            (Encoding::Gzip, framed(2, b"a")),
        ] {
            assert_eq!(
                all(&mut MessageDecoder::new(encoding, 100), &input).expect_err("nonsense").code,
                Code::Internal
            );
        }
        assert_eq!(Encoding::named(Some(b"snappy")).expect_err("nobody sends it").code, Code::Unimplemented);
    }
}
