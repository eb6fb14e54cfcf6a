//! Files that are removed while a process has them open. They keep their contents and their space until it closes them.

use bytes::Bytes;

use super::Disk;

impl Disk {
    /// Keeps the contents of a file that is about to lose its name. Returns its inode, if it exists.
    pub fn keep_open(&mut self, file: &str) -> Option<u64> {
        let inode = *self.names.get(file)?;
        self.unlinked.insert(inode, self.inodes[&inode].live.clone());
        Some(inode)
    }

    /// Frees the removed files that are no longer open.
    pub fn close_unlinked(&mut self, is_open: impl Fn(u64) -> bool) {
        self.unlinked.retain(|inode, _| is_open(*inode));
    }

    /// Returns the size of a file that [`Disk::keep_open`] has kept.
    pub fn size_of_unlinked(&self, inode: u64) -> Option<u64> {
        self.unlinked.get(&inode).map(|contents| contents.len())
    }

    /// Reads from such a file.
    pub fn read_unlinked(&self, inode: u64, offset: u64, len: u64) -> Option<Bytes> {
        self.unlinked.get(&inode).map(|contents| contents.read(offset, len))
    }

    /// Writes to such a file. Nothing of it survives a crash.
    pub fn write_unlinked(&mut self, inode: u64, offset: u64, bytes: Bytes) -> Option<()> {
        let contents = self.unlinked.get_mut(&inode)?;
        contents.grow(offset);
        contents.write(offset, bytes);
        Some(())
    }
}
