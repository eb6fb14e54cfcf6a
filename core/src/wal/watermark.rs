//! The durability watermark file, which records how far the WAL is known to be durable and how often the node has
//! booted.
//!
//! etcd's framing alone cannot distinguish a corrupt tail from a torn one. The watermark is therefore kept in two slots
//! of a separate file, and each is written only after the fsync that it describes. Any slot with a valid checksum is
//! thus correct, and the newer one is a lower bound on what is durable.
//!
//! Only some watermarks are fsynced. The slot of the newest fsynced watermark is never overwritten, so it is always
//! valid; all watermarks up to and including the next fsynced one go to the other slot.
//!
//! Each slot is followed, in the same sector, by a [`Membership`] and a checksum of both. Release 0.1.0
//! overwrites only the slot, which invalidates the membership. In an encrypted WAL, the ID of the master key and
//! another checksum come next.

use bytes::{BufMut, Bytes, BytesMut};
use xxhash_rust::xxh3::xxh3_64;

use crate::effect::FileName;
use crate::encryption::KeyId;
use crate::types::{LogIndex, Term};

use super::{LINK_PREFIX, MARKS_FILE, NUMBER_MAX};

/// The offset of the second slot. It is on its own page, so that a torn write cannot affect both slots.
const SLOT_STRIDE_BYTES: u64 = 4096;
/// The size of the watermark file.
pub(super) const WATERMARK_FILE_BYTES: u64 = 2 * SLOT_STRIDE_BYTES;
/// The size of a slot: twelve `u64`s.
const SLOT_BYTES: usize = 12 * 8;
/// The size of an encoded [`Membership`]: three `u64`s and their checksum.
const MEMBERSHIP_BYTES: usize = 4 * 8;
/// "detcdwal", the first number of a slot, little endian.
const MAGIC: u64 = u64::from_le_bytes(*b"detcdwal");
/// The first number of a fenced slot.
const MAGIC_FENCED: u64 = u64::from_le_bytes(*b"detcdwl2");
/// The first number of a slot of an encrypted WAL. It implies the fence.
const MAGIC_ENCRYPTED: u64 = u64::from_le_bytes(*b"detcdwl3");
/// The offset of the master key's ID from the start of a slot.
const KEY_OFFSET: usize = SLOT_BYTES + MEMBERSHIP_BYTES;

/// Returns the name of the watermark file.
pub(super) fn watermark_file() -> FileName {
    MARKS_FILE.into()
}

/// Returns the temporary name under which the watermark file is created.
pub(super) fn watermark_temporary_file() -> FileName {
    format!("{MARKS_FILE}.tmp").into()
}

/// A position in the WAL, with the last entry written before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Position {
    /// The segment.
    pub(super) segment: u64,
    /// The end of a record, in bytes from the start of the segment.
    pub(super) offset: u64,
    /// The index of the last entry record before it, 0 if there never was one.
    pub(super) last_index: LogIndex,
    /// Its term.
    pub(super) last_term: Term,
}

/// What recovery must know about the cluster in order to handle corruption. The log has the same facts, but the
/// corruption may hide the newest ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Membership {
    /// The applied index from which the other fields hold.
    pub(crate) index: LogIndex,
    /// Whether the other members can elect a leader without this one, and so can repair it.
    pub(crate) is_repairable: bool,
    /// The cluster incarnation ID, or 0.
    pub(crate) founding: u64,
}

impl Membership {
    /// Appends the membership to `out`, which holds an encoded slot.
    fn encode(&self, out: &mut BytesMut) {
        [self.index.0, u64::from(self.is_repairable), self.founding].into_iter().for_each(|it| out.put_u64_le(it));
        out.put_u64_le(xxh3_64(out));
    }

    fn decode(slot: &[u8]) -> Option<Membership> {
        let bytes = slot.get(SLOT_BYTES..)?.get(..MEMBERSHIP_BYTES)?;
        let [index, is_repairable, founding, checksum] =
            std::array::from_fn(|at| u64::from_le_bytes(bytes.as_chunks::<8>().0[at]));
        let membership = Membership { index: LogIndex(index), is_repairable: is_repairable != 0, founding };
        (checksum == xxh3_64(&slot[..SLOT_BYTES + MEMBERSHIP_BYTES - 8])).then_some(membership)
    }
}

/// The contents of one watermark slot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Watermark {
    /// Increases with each watermark. Its parity selects the slot.
    pub(super) sequence: u64,
    /// The boot in which it was written, counted from 1.
    pub(super) boot: u64,
    /// The first live segment. Earlier ones have been released.
    pub(super) first_segment: u64,
    /// Everything before this is durable.
    pub(super) durable: Position,
    /// The maximum number of bytes that this boot may have in flight beyond `durable`.
    pub(super) in_flight_bytes_max: u64,
    /// The member does not act in a later term until an fsynced watermark raises this limit.
    pub(super) term_max: Term,
    /// The member may have lost entries that it acknowledged in terms up to this one; 0 if it lost nothing.
    pub(super) lost_until: Term,
    /// The membership that the member last applied, if it was recorded.
    pub(super) membership: Option<Membership>,
    /// Whether the directory may have a compressed checkpoint or a NOMEMORY alarm. Release 0.1.0 would take the former
    /// for corruption, and would apply the writes that the latter rejects. It cannot read fenced slots, and halts
    /// without writing if both are.
    pub(super) is_fenced: bool,
    /// The master key with which the member writes.
    pub(super) key: Option<KeyId>,
}

impl Watermark {
    /// Returns the file offset of this watermark's slot.
    pub(super) fn slot_offset(&self) -> u64 {
        self.sequence % 2 * SLOT_STRIDE_BYTES
    }

    /// Returns the offset of the slot that does not hold this watermark.
    pub(super) fn other_slot_offset(&self) -> u64 {
        SLOT_STRIDE_BYTES - self.slot_offset()
    }

    /// Returns the sequence number of the next watermark, given that `self` is the newest fsynced one and `written` is
    /// the newest written. The result exceeds both and selects the other slot than `self`'s.
    pub(super) fn next_sequence(&self, written: u64) -> u64 {
        let next = self.sequence.max(written) + 1;
        next + u64::from(next % 2 == self.sequence % 2)
    }

    /// Encodes the watermark as the bytes of a slot.
    pub(super) fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(SLOT_BYTES + MEMBERSHIP_BYTES);
        let plain_magic = if self.is_fenced { MAGIC_FENCED } else { MAGIC };
        for number in [
            if self.key.is_some() { MAGIC_ENCRYPTED } else { plain_magic },
            self.sequence,
            self.boot,
            self.first_segment,
            self.durable.segment,
            self.durable.offset,
            self.durable.last_index.0,
            self.durable.last_term.0,
            self.in_flight_bytes_max,
            self.term_max.0,
            self.lost_until.0,
        ] {
            out.put_u64_le(number);
        }
        out.put_u64_le(xxh3_64(&out));
        if let Some(membership) = &self.membership {
            membership.encode(&mut out);
        }
        if let Some(KeyId(key)) = self.key {
            out.resize(KEY_OFFSET, 0);
            out.put_u64_le(key);
            out.put_u64_le(xxh3_64(&key.to_le_bytes()));
        }
        out.freeze()
    }

    fn decode(slot: &[u8]) -> Option<Watermark> {
        let (numbers, checksum) = slot.get(..SLOT_BYTES)?.split_at(SLOT_BYTES - 8);
        if checksum != xxh3_64(numbers).to_le_bytes() {
            return None;
        }
        let (numbers, _) = numbers.as_chunks::<8>();
        let number = |at: usize| u64::from_le_bytes(numbers[at]);
        // No writer produces larger numbers, and incrementing them could overflow.
        let is_ours =
            [MAGIC, MAGIC_FENCED, MAGIC_ENCRYPTED].contains(&number(0)) && (1..11).all(|at| number(at) <= NUMBER_MAX);
        let key = if number(0) == MAGIC_ENCRYPTED { Some(decode_key(slot)?) } else { None };
        is_ours.then(|| Watermark {
            sequence: number(1),
            boot: number(2),
            first_segment: number(3),
            durable: Position {
                segment: number(4),
                offset: number(5),
                last_index: LogIndex(number(6)),
                last_term: Term(number(7)),
            },
            in_flight_bytes_max: number(8),
            term_max: Term(number(9)),
            lost_until: Term(number(10)),
            membership: None,
            is_fenced: number(0) != MAGIC,
            key,
        })
    }
}

fn decode_key(slot: &[u8]) -> Option<KeyId> {
    let [key, checksum, ..] = slot.get(KEY_OFFSET..)?.as_chunks::<8>().0 else { return None };
    (xxh3_64(key).to_le_bytes() == *checksum).then(|| KeyId(u64::from_le_bytes(*key)))
}

/// The decoded watermark file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct WatermarksRead {
    /// The newest valid watermark.
    pub(super) newest: Watermark,
    /// The number of the current boot. No earlier boot that served requests had this number.
    pub(super) next_boot: u64,
    /// Whether one slot was written but is invalid. It may have been the newer one.
    pub(super) is_one_lost: bool,
    /// Whether `newest` has the position at which a copy of the running member began.
    pub(super) is_rewound: bool,
}

/// Decodes the watermark file. Returns `None` if neither slot is valid.
pub(super) fn read_watermarks(bytes: &[u8]) -> Option<WatermarksRead> {
    let slots = [0, SLOT_STRIDE_BYTES as usize].map(|start| bytes.get(start..).unwrap_or_default());
    let watermarks = slots.map(Watermark::decode);
    let newest = watermarks.into_iter().flatten().max_by_key(|watermark| watermark.sequence)?;
    let membership = slots.into_iter().filter_map(Membership::decode).max_by_key(|membership| membership.index);
    let newest = Watermark { membership, ..newest };
    // A corrupt slot may have held a newer watermark with the next boot number, so skip that number. A zeroed slot is
    // legitimate only beside the file's first watermark, which covers no entry.
    let may_be_first = newest.durable.last_index == LogIndex(0);
    let is_unwritten = |slot: &[u8]| may_be_first && slot.iter().take(SLOT_BYTES).all(|&byte| byte == 0);
    let lost = slots.iter().zip(&watermarks).any(|(slot, watermark)| watermark.is_none() && !is_unwritten(slot));
    Some(WatermarksRead { newest, next_boot: newest.boot + 1 + u64::from(lost), is_one_lost: lost, is_rewound: false })
}

/// Returns the cluster incarnation ID that the contents of [`MARKS_FILE`] record, if they are valid and have one.
pub fn recorded_incarnation_id(bytes: &[u8]) -> Option<u64> {
    Some(read_watermarks(bytes)?.newest.membership?.founding).filter(|id| *id != 0)
}

/// Returns the last index that the contents of [`MARKS_FILE`] record as durable, if they are valid.
pub fn recorded_last_index(bytes: &[u8]) -> Option<LogIndex> {
    Some(read_watermarks(bytes)?.newest.durable.last_index)
}

/// Returns whether the contents of [`MARKS_FILE`] are valid, and those of a member that does not encrypt its files.
pub fn is_plaintext(marks: &[u8]) -> bool {
    read_watermarks(marks).is_some_and(|read| read.newest.key.is_none())
}

/// Returns the name of the link to [`MARKS_FILE`], given that file's contents. A driver should create this hard link
/// when the node has opened, and remove it at a shutdown, so that a copy of the running member can be recovered.
pub fn marks_link(marks: &[u8]) -> Option<String> {
    Some(read_watermarks(marks)?.link())
}

/// Returns whether `file` is the link of some boot.
pub fn is_marks_link(file: &str) -> bool {
    file.starts_with(LINK_PREFIX) && file.ends_with(".marks")
}

impl WatermarksRead {
    pub(super) fn link(&self) -> String {
        format!("{LINK_PREFIX}{}.marks", self.newest.boot)
    }

    /// Compares the watermark file with `link`, its other name, and returns whether they were copied from a running
    /// member at different times.
    pub(super) fn is_live_copy(&self, link: &WatermarksRead) -> bool {
        let (early, late) = (link.newest, self.newest);
        !link.is_one_lost && early.boot == late.boot && early.sequence < late.sequence
    }

    /// Lowers the durable position of a live copy to the earlier one in `link`, unless a peer can rebuild the member.
    pub(super) fn rewind_to(&mut self, link: &WatermarksRead) {
        let (early, late) = (link.newest, self.newest);
        if late.membership.is_some_and(|membership| !membership.is_repairable) {
            let Watermark { durable, first_segment, membership, .. } = early;
            self.newest = Watermark { durable, first_segment, membership, ..late };
            self.is_rewound = true;
        }
    }
}
