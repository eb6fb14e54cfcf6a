//! Replaces the `protobuf` crate for raft-rs: provides the methods that it calls to size, encode and decode messages,
//! on top of prost.

/// The error of decoding a malformed message.
pub use prost::DecodeError as ProtobufError;

/// Gives every prost message the method names that raft-rs expects from the `protobuf` crate.
pub trait Message: prost::Message + Sized {
    /// Returns the encoded size of the message in bytes.
    #[inline]
    fn compute_size(&self) -> u32 {
        self.encoded_len() as u32
    }

    /// Encodes the message.
    ///
    /// # Errors
    /// Never fails; the `Result` is part of the interface that raft-rs expects.
    fn write_to_bytes(&self) -> Result<Vec<u8>, ProtobufError> {
        Ok(self.encode_to_vec())
    }

    /// Decodes `bytes` and merges them into the message. Fields that they do not contain are left unchanged.
    ///
    /// # Errors
    /// Fails if `bytes` is not a valid encoding of this message type.
    fn merge_from_bytes(&mut self, bytes: &[u8]) -> Result<(), ProtobufError> {
        self.merge(bytes)
    }
}

impl<M: prost::Message> Message for M {}
