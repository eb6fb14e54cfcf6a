//! HPACK header compression (RFC 7541): a complete decoder for requests, and a minimal encoder for responses.

mod encoder;
mod huffman;
mod table;

use bytes::Bytes;

pub use self::encoder::Encoder;
use self::table::Table;

/// The maximum size of the decoder's dynamic table. It is the protocol's default, which this server never changes.
pub const TABLE_BYTES_MAX: usize = 4096;
/// The overhead that each field adds to the size of a table or header list, on top of its name and value.
pub const FIELD_BYTES: usize = 32;

/// A header field: its name and its value.
pub type Field = (Bytes, Bytes);

/// A malformed header block. The dynamic table is out of sync after it, so the connection must be closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DecodeError;

/// Decodes the header blocks of one connection, which must be passed in order.
#[derive(Debug, Default)]
pub struct Decoder {
    table: Table,
    text: Vec<u8>,
}

/// The former name of [`Decoder`].
#[doc(hidden)]
pub type Reader = Decoder;

impl Decoder {
    /// Decodes a header block. Returns `None` if its fields total more than `bytes_max`; the dynamic table is updated
    /// even then.
    ///
    /// # Errors
    /// Returns [`DecodeError`] if the block is malformed.
    pub fn read(&mut self, mut block: &[u8], bytes_max: usize) -> Result<Option<Vec<Field>>, DecodeError> {
        let (mut fields, mut bytes, mut may_resize) = (Vec::with_capacity(12), 0, true);
        while let Some(first) = block.first().copied() {
            let field = match first {
                0x80.. => {
                    let index = integer(&mut block, 7)?;
                    self.table.get(index).ok_or(DecodeError)?
                }
                0x20..0x40 => {
                    let size = integer(&mut block, 5)?;
                    if !may_resize || size > TABLE_BYTES_MAX {
                        return Err(DecodeError);
                    }
                    self.table.resize(size);
                    continue;
                }
                _ => {
                    let is_kept = first >= 0x40;
                    let name = match integer(&mut block, if is_kept { 6 } else { 4 })? {
                        0 => self.text(&mut block)?,
                        index => self.table.get(index).ok_or(DecodeError)?.0,
                    };
                    let field = (name, self.text(&mut block)?);
                    if is_kept {
                        self.table.add(field.clone());
                    }
                    field
                }
            };
            may_resize = false;
            bytes += field.0.len() + field.1.len() + FIELD_BYTES;
            if bytes <= bytes_max {
                fields.push(field);
            }
        }
        Ok((bytes <= bytes_max).then_some(fields))
    }

    fn text(&mut self, block: &mut &[u8]) -> Result<Bytes, DecodeError> {
        let is_huffman = block.first().ok_or(DecodeError)? & 0x80 != 0;
        let length = integer(block, 7)?;
        let (text, rest) = block.split_at_checked(length).ok_or(DecodeError)?;
        *block = rest;
        if !is_huffman {
            return Ok(Bytes::copy_from_slice(text));
        }
        self.text.clear();
        huffman::decode(text, &mut self.text).ok_or(DecodeError)?;
        Ok(Bytes::copy_from_slice(&self.text))
    }
}

/// Decodes an integer with a prefix of `bits` bits (RFC 7541, section 5.1). No valid value here exceeds 28 bits.
fn integer(block: &mut &[u8], bits: u32) -> Result<usize, DecodeError> {
    let (first, mut rest) = block.split_first().ok_or(DecodeError)?;
    let most = (1 << bits) - 1;
    let mut number = usize::from(*first) & most;
    if number == most {
        let mut shift = 0;
        loop {
            let (byte, behind) = rest.split_first().ok_or(DecodeError)?;
            rest = behind;
            number += usize::from(byte & 0x7f) << shift;
            shift += 7;
            if byte & 0x80 == 0 {
                break;
            }
            if shift > 21 {
                return Err(DecodeError);
            }
        }
    }
    *block = rest;
    Ok(number)
}

#[cfg(test)]
mod tests;
