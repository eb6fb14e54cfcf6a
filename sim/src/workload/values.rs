//! The values of writes. Each begins with the numbers of its operation and of its place in it, which make it unique.

use bytes::Bytes;
use detcd_core::NodeConfig;

use super::Workload;
use crate::disk::{PAGE_BYTES, SECTOR_BYTES};
use crate::faults::swarm::one_of;
use crate::prng::{below, nth, permille};

/// The number of decimal digits of `u64::MAX`.
const DIGITS_MAX: usize = 20;

/// Larger values would make a run slow.
const BOUNDARY_BYTES_MAX: u64 = 5 << 10;
/// The headers around a value in a record, an entry or a message take at most this much.
const HEADER_BYTES_MAX: u64 = 80;

/// Objects of one kind, in which each `?` stands for a digit that differs between versions.
const JSON: &[u8] = br#"{"kind":"Lease","metadata":{"name":"node-??","uid":"????????"},"spec":{"renewTime":"??:??"}}"#;
const PROTOBUF: &[u8] = b"k8s\0\n\t\n\x02v1\x12\x03Pod\x12\xc4\x01\n\x05web-?\x1a\x07default\x22\0\x2a\x04????\x38\0";

/// Returns the sizes at which a member with this configuration stores or sends a value differently.
pub(super) fn size_boundaries(config: &NodeConfig) -> Vec<u64> {
    let NodeConfig { compress_value_bytes_min, watch_batch_bytes, watch_fragment_bytes, watch_window_bytes, .. } =
        *config;
    let limits = [compress_value_bytes_min, watch_batch_bytes, watch_fragment_bytes, watch_window_bytes];
    let chunks = [config.wal_write_bytes_max, config.checkpoint_chunk_bytes, config.request_bytes_max];
    // The largest inline record, the first length with a varint of two bytes, and the unit of the scan limit.
    let fixed = [88, 128, SECTOR_BYTES, 1 << 10, PAGE_BYTES, config.append_bytes_max, config.wal_segment_bytes];
    let all = limits.into_iter().chain(chunks).map(|bytes| bytes as u64).chain(fixed);
    all.filter(|bytes| *bytes <= BOUNDARY_BYTES_MAX).collect()
}

/// Returns a value that no other write of the run has.
pub(super) fn value(id: u64, place: u64, load: &Workload) -> Bytes {
    let mut value = Vec::new();
    write_value(id, place, load, &mut value);
    Bytes::from(value)
}

/// Appends the value of write number `place` of operation `id`. Occasionally it has several sectors.
pub(super) fn write_value(id: u64, place: u64, load: &Workload, out: &mut Vec<u8>) {
    let draw = nth(id, place);
    let is_long = permille(draw, load.long_values_permille);
    let bytes = load.value_bytes + if is_long { 500 + below(nth(draw, 0), 4_000) } else { 0 };
    if !permille(nth(draw, 1), load.realistic_values_permille) {
        return write_padded(id, place, bytes, out);
    }
    let boundary = one_of(nth(draw, 2), &load.size_boundaries);
    let bytes = match below(nth(draw, 3), 6) {
        0 => (boundary + below(nth(draw, 4), 3)).saturating_sub(1),
        1 => boundary.saturating_sub(below(nth(draw, 4), HEADER_BYTES_MAX)),
        _ => bytes,
    };
    let end = out.len() + bytes as usize;
    write_padded(id, place, 0, out);
    out.push(b'.');
    let random = (0..).flat_map(|word| nth(nth(draw, 6), word).to_le_bytes()).take(end.saturating_sub(out.len()));
    let fill = |(byte, random): (&u8, u8)| if *byte == b'?' { b'0' + random % 10 } else { *byte };
    match below(nth(draw, 5), 5) {
        0 => out.extend(JSON.iter().cycle().zip(random).map(fill)),
        1 => out.extend(PROTOBUF.iter().cycle().zip(random).map(fill)),
        2 => out.extend(random),
        // A sector of zeros within a record looks like one that a crash has lost.
        3 => out.extend(random.map(|_| 0)),
        _ => out.extend(random.map(|random| if random == 0 { 0 } else { 0xff })),
    }
}

/// Returns a value of at least `bytes` bytes that is unique to write number `place` of operation `id`.
pub fn padded(id: u64, place: u64, bytes: u64) -> Bytes {
    let mut text = Vec::new();
    write_padded(id, place, bytes, &mut text);
    Bytes::from(text)
}

fn write_padded(id: u64, place: u64, bytes: u64, out: &mut Vec<u8>) {
    let end = out.len() + usize::try_from(bytes).expect("a value fits into memory");
    write_digits(id, out);
    out.push(b'.');
    write_digits(place, out);
    let dots_end = out.len() + 16;
    out.resize(end.max(out.len()), b'.');
    // Long values end in one of three texts, so that they compress only against each other, or in dots.
    if !id.is_multiple_of(4) {
        for (number, part) in (0..).zip(out.get_mut(dots_end..).unwrap_or_default().chunks_mut(8)) {
            let text = nth(id % 4, number).to_le_bytes().map(|byte| b'a' + byte % 26);
            part.copy_from_slice(&text[..part.len()]);
        }
    }
}

/// Appends a number in decimal. Every write needs this, and `format!` is much slower.
pub(super) fn write_digits(number: u64, out: &mut Vec<u8>) {
    if number < 10 {
        return out.push(b'0' + number as u8);
    }
    let mut digits = [0; DIGITS_MAX];
    let (mut rest, mut place) = (number, DIGITS_MAX);
    loop {
        place -= 1;
        digits[place] = b'0' + u8::try_from(rest % 10).expect("one digit");
        rest /= 10;
        if rest == 0 {
            return out.extend_from_slice(&digits[place..]);
        }
    }
}
