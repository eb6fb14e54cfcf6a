//! The ID of a data directory, by which peers tell it from an earlier directory of the same member.
//!
//! The ID is chosen at random, once. It is stored in the name of an empty file beside the WAL, where a damaged sector
//! cannot change it. Older versions of detcd ignore that file.

use super::WAL_DIR;
use crate::effect::FileName;
use crate::input::Listing;
use crate::seed;
use crate::types::NodeId;

const EXTENSION: &str = ".directory";

/// The PRNG stream for directory IDs.
const DIRECTORY: u64 = 0xd1;

/// Draws the ID for a directory of `member` that has none at this boot.
pub(crate) fn draw_directory_id(seed: u64, member: NodeId, boot: u64) -> u64 {
    seed::draw(seed, &[member.0, boot, DIRECTORY]) >> 8 | 1
}

/// Returns the name of the file that stores `id`.
pub(crate) fn directory_id_file(id: u64) -> FileName {
    format!("{WAL_DIR}/{id:016x}{EXTENSION}").into()
}

/// Returns the IDs of all ID files in a directory listing. There is normally one.
pub fn directory_ids(listing: &Listing) -> Vec<u64> {
    let id = |(file, _): &(String, u64)| {
        let name = file.strip_prefix(WAL_DIR)?.strip_prefix('/')?.strip_suffix(EXTENSION)?;
        u64::from_str_radix(name, 16).ok().filter(|_| name.len() == 16)
    };
    listing.files.iter().filter_map(id).collect()
}
