//! The folder of a recording while it is written: new stretches come, and the oldest go when it is full.

use std::collections::VecDeque;
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;

use detcd_core::StoreView;
use detcd_core::log::{ConfState, SnapshotMeta};
use detcd_core::snapshot::SnapshotWriter;
use detcd_core::types::{NodeId, Term};

use crate::file::{self, Writer};
use crate::keys::PublicKey;
use crate::record;

const CHUNK_BYTES: usize = 256 << 10;

pub(crate) struct Folder {
    path: PathBuf,
    key: Option<PublicKey>,
    bytes_max: u64,
    /// Held as long as this one writes.
    _lock: File,
    /// The stretches before the present one, with their sizes.
    older: VecDeque<(PathBuf, u64)>,
    number: u64,
    writer: Writer,
}

impl Folder {
    /// Begins a stretch behind those that are there.
    pub fn open(path: PathBuf, key: Option<PublicKey>, bytes_max: u64) -> io::Result<Folder> {
        DirBuilder::new().recursive(true).mode(0o700).create(&path)?;
        let lock = File::open(&path)?;
        lock.try_lock().map_err(|_| io::Error::other("it is in use; each member records into a folder of its own"))?;
        let there = file::stretches(&path)?;
        let number = there.last().map_or(1, |(number, _)| number.saturating_add(1));
        let sized = |(_, path): (u64, PathBuf)| fs::metadata(&path).map(|it| (path, it.len()));
        let older = there.into_iter().map(sized).collect::<io::Result<_>>()?;
        let writer = Writer::create(&path.join(file::name(number)), key.as_ref())?;
        Ok(Folder { path, key, bytes_max, _lock: lock, older, number, writer })
    }

    pub fn next_stretch(&mut self) -> io::Result<()> {
        self.older.push_back((self.path.join(file::name(self.number)), self.writer.bytes));
        self.number += 1;
        self.writer = Writer::create(&self.path.join(file::name(self.number)), self.key.as_ref())?;
        Ok(())
    }

    pub fn block(&mut self, records: &[u8]) -> io::Result<()> {
        let needed = self.writer.bytes + records.len() as u64 + file::FRAMING_MAX;
        // So the last stretch that had room stays, however often a member starts that has none.
        if needed > self.bytes_max / 2 {
            fs::remove_file(self.path.join(file::name(self.number)))?;
            return Err(io::Error::other("the member's data leaves no room for steps; raise --record-max-bytes"));
        }
        let room = self.bytes_max - needed;
        while self.older.iter().map(|(_, bytes)| bytes).sum::<u64>() > room {
            match fs::remove_file(self.older.pop_front().expect("some have bytes").0) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        self.writer.block(records)
    }

    pub fn checkpoint(&mut self, view: StoreView, term: Term) -> io::Result<()> {
        let ids = |learn: bool| view.members().filter(|it| it.is_learner == learn).map(|it| NodeId(it.id)).collect();
        let conf_state = ConfState { voters: ids(false), learners: ids(true), ..ConfState::default() };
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
