//! A minimal HPACK encoder. It indexes only the two fields that every successful gRPC response has, and sends all
//! others as literals.

use super::TABLE_BYTES_MAX;

/// The header fields that every successful gRPC response has.
const INDEXED_FIELDS: [(&str, &str); 2] = [("content-type", "application/grpc"), ("grpc-status", "0")];
/// The first index of the dynamic table, which follows the 61 static entries.
const FIRST_DYNAMIC_INDEX: u8 = 62;

/// Encodes the header blocks of one connection, which must be sent in order.
#[derive(Debug)]
pub struct Encoder {
    /// The contents of the client's dynamic table, newest first, as indexes into [`INDEXED_FIELDS`].
    known: Vec<usize>,
    /// Whether the dynamic table is in use. It is not once the client has limited its size.
    has_table: bool,
    /// Whether the next header block must start with a dynamic table size update, to acknowledge the client's limit.
    must_resize: bool,
}

impl Default for Encoder {
    fn default() -> Encoder {
        Encoder { known: Vec::new(), has_table: true, must_resize: false }
    }
}

impl Encoder {
    /// Applies the client's SETTINGS_HEADER_TABLE_SIZE. If it is below the default, the dynamic table is no longer
    /// used.
    pub fn table(&mut self, bytes: usize) {
        if self.has_table && bytes < TABLE_BYTES_MAX {
            *self = Encoder { known: Vec::new(), has_table: false, must_resize: true };
        }
    }

    /// Starts a header block, with a dynamic table size update if one is due.
    pub fn begin(&mut self, out: &mut Vec<u8>) {
        if std::mem::take(&mut self.must_resize) {
            out.push(0x20);
        }
    }

    /// Appends the `:status` pseudo-header to `out`.
    pub fn status(&mut self, code: u16, out: &mut Vec<u8>) {
        match code {
            200 => out.push(0x88),
            _ => {
                out.push(0x08);
                text(code.to_string().as_bytes(), out);
            }
        }
    }

    /// Appends a header field to `out`.
    pub fn field(&mut self, name: &[u8], value: &[u8], out: &mut Vec<u8>) {
        let indexed =
            INDEXED_FIELDS.iter().position(|(indexed, only)| (indexed.as_bytes(), only.as_bytes()) == (name, value));
        if let Some(position) = indexed.and_then(|indexed| self.known.iter().position(|known| *known == indexed)) {
            out.push(0x80 | (FIRST_DYNAMIC_INDEX + u8::try_from(position).expect("there are two")));
            return;
        }
        let remembered = indexed.filter(|_| self.has_table);
        out.push(if remembered.is_some() { 0x40 } else { 0 });
        self.known.splice(0..0, remembered);
        text(name, out);
        text(value, out);
    }
}

fn text(text: &[u8], out: &mut Vec<u8>) {
    match u8::try_from(text.len()) {
        Ok(length @ ..127) => out.push(length),
        _ => {
            out.push(127);
            let mut rest = text.len() - 127;
            while rest >= 128 {
                out.push(0x80 | u8::try_from(rest % 128).expect("a remainder"));
                rest /= 128;
            }
            out.push(u8::try_from(rest).expect("less than 128"));
        }
    }
    out.extend_from_slice(text);
}
