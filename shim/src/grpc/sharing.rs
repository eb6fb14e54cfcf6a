//! Responses that refer to the store's long values, instead of copying them for each client.

use bytes::Bytes;
use detcd_core::parts::{InParts, Parts};
use detcd_wire::Reply;

/// A response that may have long values.
pub struct Sharing<M>(pub M);

impl<M: InParts + Default> Reply for Sharing<M> {
    fn length(&self) -> usize {
        self.0.encoded_len()
    }

    fn write(&self, out: &mut Vec<u8>) {
        self.0.encode_raw(out);
    }

    fn take_parts(&mut self) -> Option<Vec<Bytes>> {
        Some(Parts::of(std::mem::take(&mut self.0)))
    }
}
