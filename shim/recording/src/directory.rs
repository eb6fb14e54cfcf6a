//! Writes to a recording directory: adds segments, and deletes old ones to stay within the size limit.
//!
//! A member in a crash loop would soon evict the segment that shows the cause. To prevent that, the file `served` holds
//! the number of the last segment in which the member was ready for clients, and the segments of failed starts are
//! evicted first.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::PathBuf;

use detcd_core::StoreView;
use detcd_core::log::SnapshotMeta;
use detcd_core::snapshot::SnapshotWriter;
use detcd_core::types::Term;

use crate::file::{self, Writer};
use crate::keys::PublicKey;
use crate::record;

const CHUNK_BYTES: usize = 256 << 10;
const SERVED: &str = "served";

pub(crate) struct Directory {
    path: PathBuf,
    key: Option<PublicKey>,
    bytes_max: u64,
    /// The lock on the directory, held while this recorder writes.
    lock: File,
    /// The sizes of the segments before the current one, by sequence number.
    older: BTreeMap<u64, u64>,
    served: Option<u64>,
    number: u64,
    writer: Writer,
}

impl Directory {
    /// Locks the directory, creating it if needed, and starts a new segment after the existing ones.
    pub fn open(path: PathBuf, key: Option<PublicKey>, bytes_max: u64) -> io::Result<Directory> {
        DirBuilder::new().recursive(true).mode(0o700).create(&path)?;
        let lock = File::open(&path)?;
        lock.try_lock().map_err(|_| io::Error::other("it is in use; each member needs its own recording directory"))?;
        let there = file::segments(&path)?;
        let number = there.last().map_or(1, |(number, _)| number.saturating_add(1));
        let sized = |(number, path): (u64, PathBuf)| fs::metadata(path).map(|it| (number, it.len()));
        let older = there.into_iter().map(sized).collect::<io::Result<_>>()?;
        let writer = Writer::create(&path.join(file::name(number)), key.as_ref())?;
        let served = fs::read_to_string(path.join(SERVED)).ok().and_then(|text| text.parse().ok());
        Ok(Directory { path, key, bytes_max, lock, older, served, number, writer })
    }

    /// Releases the lock, so that another recorder can use the directory. Nothing may be written afterwards.
    pub fn release(&self) -> io::Result<()> {
        self.lock.unlock()
    }

    /// Records that the member became ready for clients in the current segment.
    pub fn serves(&mut self) -> io::Result<()> {
        self.served = Some(self.number);
        let mut file =
            File::options().write(true).create(true).truncate(true).mode(0o600).open(self.path.join(SERVED))?;
        write!(file, "{}", self.number)
    }

    /// Picks the segment to evict: failed starts other than the first, then the oldest, and finally the last one that
    /// served.
    fn next_to_evict(&self) -> Option<u64> {
        let rank = |number: &u64| match self.served.and_then(|served| number.checked_sub(served)) {
            Some(2..) => 0,
            None | Some(1) => 1,
            Some(0) => 2,
        };
        self.older.keys().copied().min_by_key(rank)
    }

    pub fn next_segment(&mut self) -> io::Result<()> {
        self.older.insert(self.number, self.writer.bytes);
        self.number += 1;
        self.writer = Writer::create(&self.path.join(file::name(self.number)), self.key.as_ref())?;
        Ok(())
    }

    fn bytes_with(&self, records: &[u8]) -> u64 {
        self.writer.bytes + records.len() as u64 + file::FRAMING_MAX
    }

    /// Returns whether `records` fit into the current segment. A segment may use half of the size limit, so the last
    /// segment that fitted survives any number of starts that do not fit.
    pub fn has_capacity(&self, records: &[u8]) -> bool {
        self.bytes_with(records) <= self.bytes_max / 2
    }

    pub fn block(&mut self, records: &[u8]) -> io::Result<()> {
        if !self.has_capacity(records) {
            fs::remove_file(self.path.join(file::name(self.number)))?;
            return Err(io::Error::other("the checkpoint leaves no space for steps; raise --record-max-bytes"));
        }
        let available_bytes = self.bytes_max - self.bytes_with(records);
        while self.older.values().sum::<u64>() > available_bytes {
            let number = self.next_to_evict().expect("some have bytes");
            self.older.remove(&number);
            match fs::remove_file(self.path.join(file::name(number))) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        self.writer.block(records)
    }

    pub fn checkpoint(&mut self, view: StoreView, term: Term) -> io::Result<()> {
        let conf_state = view.conf_state();
        let (meta, cluster) = (SnapshotMeta { index: view.applied(), term, conf_state }, view.cluster_id());
        let (mut writer, mut block) = (SnapshotWriter::new(view, meta, cluster), Vec::new());
        for chunk in std::iter::from_fn(|| writer.next_chunk(CHUNK_BYTES)).chain([Default::default()]) {
            block.clear();
            record::put_checkpoint(&mut block, &chunk);
            self.block(&block)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_starts_do_not_evict_the_segments_that_led_to_them() {
        let path = tempfile::tempdir().expect("a folder");
        let after = |starts: &[bool], bytes: usize| {
            for serves in starts {
                let mut folder = Directory::open(path.path().into(), None, 4_500).expect("it is free");
                serves.then(|| folder.serves()).transpose().expect("it fits");
                folder.block(&vec![1; bytes]).expect("it fits");
            }
            file::segments(path.path()).expect("it is there").into_iter().map(|it| it.0).collect::<Vec<_>>()
        };
        assert_eq!(after(&[true; 5], 1_000), [2, 3, 4, 5]);
        assert_eq!(after(&[false; 10], 1_000), [4, 5, 6, 15]);
        assert_eq!(after(&[true], 2_000), [6, 15, 16]);
        assert_eq!(after(&[false; 3], 2_000), [16, 19]);
    }
}
