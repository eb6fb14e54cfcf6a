//! HPACK's static and dynamic tables, whose fields a header block refers to by index.

use std::collections::VecDeque;

use bytes::Bytes;

use super::{FIELD_BYTES, Field, TABLE_BYTES_MAX};

/// The static table (RFC 7541, appendix A). Its first entry has index 1.
#[rustfmt::skip]
const STATIC_TABLE: [(&str, &str); 61] = [
    (":authority", ""), (":method", "GET"), (":method", "POST"), (":path", "/"), (":path", "/index.html"),
    (":scheme", "http"), (":scheme", "https"), (":status", "200"), (":status", "204"), (":status", "206"),
    (":status", "304"), (":status", "400"), (":status", "404"), (":status", "500"), ("accept-charset", ""),
    ("accept-encoding", "gzip, deflate"), ("accept-language", ""), ("accept-ranges", ""), ("accept", ""),
    ("access-control-allow-origin", ""), ("age", ""), ("allow", ""), ("authorization", ""), ("cache-control", ""),
    ("content-disposition", ""), ("content-encoding", ""), ("content-language", ""), ("content-length", ""),
    ("content-location", ""), ("content-range", ""), ("content-type", ""), ("cookie", ""), ("date", ""), ("etag", ""),
    ("expect", ""), ("expires", ""), ("from", ""), ("host", ""), ("if-match", ""), ("if-modified-since", ""),
    ("if-none-match", ""), ("if-range", ""), ("if-unmodified-since", ""), ("last-modified", ""), ("link", ""),
    ("location", ""), ("max-forwards", ""), ("proxy-authenticate", ""), ("proxy-authorization", ""), ("range", ""),
    ("referer", ""), ("refresh", ""), ("retry-after", ""), ("server", ""), ("set-cookie", ""),
    ("strict-transport-security", ""), ("transfer-encoding", ""), ("user-agent", ""), ("vary", ""), ("via", ""),
    ("www-authenticate", ""),
];

/// The decoder's dynamic table.
#[derive(Debug)]
pub struct Table {
    /// The entries, newest first.
    fields: VecDeque<Field>,
    bytes: usize,
    bytes_max: usize,
}

impl Default for Table {
    fn default() -> Table {
        Table { fields: VecDeque::new(), bytes: 0, bytes_max: TABLE_BYTES_MAX }
    }
}

fn cost((name, value): &Field) -> usize {
    name.len() + value.len() + FIELD_BYTES
}

impl Table {
    /// Returns the field at this 1-based index, in the static or the dynamic table.
    pub fn get(&self, index: usize) -> Option<Field> {
        let index = index.checked_sub(1)?;
        match STATIC_TABLE.get(index) {
            Some((name, value)) => Some((Bytes::from_static(name.as_bytes()), Bytes::from_static(value.as_bytes()))),
            None => self.fields.get(index - STATIC_TABLE.len()).cloned(),
        }
    }

    /// Inserts a field, evicting the oldest ones as needed. A field that is larger than the table empties it.
    pub fn add(&mut self, field: Field) {
        let cost = cost(&field);
        self.shrink(self.bytes_max.saturating_sub(cost));
        if cost <= self.bytes_max {
            self.bytes += cost;
            self.fields.push_front(field);
        }
    }

    /// Changes the table's maximum size, evicting the oldest fields as needed.
    pub fn resize(&mut self, bytes_max: usize) {
        self.bytes_max = bytes_max;
        self.shrink(bytes_max);
    }

    fn shrink(&mut self, bytes_max: usize) {
        while self.bytes > bytes_max {
            let Some(oldest) = self.fields.pop_back() else { return };
            self.bytes -= cost(&oldest);
        }
    }
}
