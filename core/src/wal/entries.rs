//! Entries as WAL records outside a WAL, for the segments of an archive.

use bytes::{Buf, Bytes};

use super::payload::{decode_entry, put_entry};
use super::record::{Frame, RecordKind, parse_frame};
use crate::log::Entry;

/// Appends a record for each entry. The running checksum starts at 0.
pub(crate) fn encode_entries(entries: &[Entry], out: &mut Vec<u8>) {
    let mut running_crc = 0;
    entries.iter().for_each(|entry| put_entry(entry, out, &mut running_crc));
}

/// Decodes the result of [`encode_entries`]. The entries share the memory of `records`.
pub(crate) fn decode_entries(mut records: Bytes) -> Option<Vec<Entry>> {
    let (mut entries, mut running_crc) = (Vec::new(), 0);
    while !records.is_empty() {
        let Frame::Record { kind: RecordKind::Entry, crc, data, frame_bytes } = parse_frame(&records) else {
            return None;
        };
        running_crc = crc32c::crc32c_append(running_crc, &records[data.clone()]);
        entries.push(decode_entry(records.slice(data)).filter(|_| crc == running_crc)?);
        records.advance(frame_bytes);
    }
    Some(entries)
}
