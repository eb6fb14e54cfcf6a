//! Encodes and decodes the varints and length-prefixed byte strings that records consist of. Decoding returns `None` on
//! malformed input.

use bytes::Bytes;
use prost::Message;
use prost::encoding::{decode_varint, encode_varint};

pub(crate) trait Put {
    fn numbers<const N: usize>(&mut self, numbers: [u64; N]);
    fn blob(&mut self, bytes: &[u8]);
    /// Appends what `put` writes, prefixed with its length, so that [`Take::blob`] can read it.
    fn measured(&mut self, put: impl FnOnce(&mut Vec<u8>));
    fn message(&mut self, message: &impl Message);
}

impl Put for Vec<u8> {
    fn numbers<const N: usize>(&mut self, numbers: [u64; N]) {
        numbers.into_iter().for_each(|number| encode_varint(number, self));
    }

    fn blob(&mut self, bytes: &[u8]) {
        self.numbers([bytes.len() as u64]);
        self.extend_from_slice(bytes);
    }

    fn measured(&mut self, put: impl FnOnce(&mut Vec<u8>)) {
        let start = self.len();
        put(self);
        let end = self.len();
        self.numbers([(end - start) as u64]);
        let digits = self.len() - end;
        self[start..].rotate_right(digits);
    }

    fn message(&mut self, message: &impl Message) {
        message.encode_length_delimited(self).expect("a `Vec` grows");
    }
}

pub(crate) trait Take {
    fn number(&mut self) -> Option<u64>;
    fn blob(&mut self) -> Option<Bytes>;

    fn text(&mut self) -> Option<String> {
        String::from_utf8(self.blob()?.to_vec()).ok()
    }

    fn message<M: Message + Default>(&mut self) -> Option<M> {
        M::decode(self.blob()?).ok()
    }

    fn one_of<T: Copy>(&mut self, all: &[T]) -> Option<T> {
        all.get(usize::try_from(self.number()?).ok()?).copied()
    }
}

impl Take for Bytes {
    fn number(&mut self) -> Option<u64> {
        decode_varint(self).ok()
    }

    fn blob(&mut self) -> Option<Bytes> {
        let length = usize::try_from(self.number()?).ok()?;
        (length <= self.len()).then(|| self.split_to(length))
    }
}
