//! The contents of a directory tree, read from and written to the real file system.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::path::Path;

use bytes::Bytes;

use super::strace::inside;

/// No activity writes anything but zeros further into a file. If one did, the playback would differ from what is read.
const HEAD_BYTES_MAX: u64 = 1 << 20;

/// What each relative path is. A directory sorts before its entries.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Tree(pub BTreeMap<String, Entry>);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Entry {
    Dir,
    Symlink(String),
    /// The rest of the file, after `head`, is zeros: most of a WAL segment is only allocated.
    File {
        size_bytes: u64,
        head: Bytes,
    },
}

impl Entry {
    /// Returns a file that begins with `bytes`, and is filled up with zeros.
    pub fn file(size_bytes: u64, bytes: &[u8]) -> Entry {
        Entry::File { size_bytes, head: Bytes::copy_from_slice(without_trailing_zeros(bytes)) }
    }
}

pub fn without_trailing_zeros(mut bytes: &[u8]) -> &[u8] {
    for step in [4_096, 64, 1] {
        while let Some(rest) = bytes.strip_suffix(&[0; 4_096][..step]) {
            bytes = rest;
        }
    }
    bytes
}

impl Tree {
    pub fn read(root: &Path) -> Tree {
        let (mut tree, mut open) = (Tree::default(), vec![root.to_owned()]);
        while let Some(dir) = open.pop() {
            for (name, path) in entries(root, &dir) {
                let entry = if let Ok(target) = fs::read_link(&path) {
                    Entry::Symlink(target.display().to_string())
                } else if path.is_dir() {
                    open.push(path);
                    Entry::Dir
                } else {
                    let (file, mut bytes) = (File::open(path).expect("a file"), Vec::new());
                    (&file).take(HEAD_BYTES_MAX).read_to_end(&mut bytes).expect("it can be read");
                    Entry::file(file.metadata().expect("its size").len(), &bytes)
                };
                tree.0.insert(name, entry);
            }
        }
        tree
    }

    /// Replaces all that is in `root`.
    pub fn write(&self, root: &Path) {
        for (_, path) in entries(root, root) {
            fs::remove_file(&path).or_else(|_| fs::remove_dir_all(&path)).expect("it can be removed");
        }
        for (name, entry) in &self.0 {
            let path = root.join(name);
            let written = match entry {
                Entry::Dir => fs::create_dir(path),
                Entry::Symlink(target) => std::os::unix::fs::symlink(target, path),
                Entry::File { size_bytes, head } => File::create(path)
                    .and_then(|mut file| file.write_all(head).and_then(|()| file.set_len(*size_bytes))),
            };
            written.expect("it can be written");
        }
    }

    /// Returns a line for each entry.
    pub fn listing(&self) -> String {
        let line = |(name, entry): (&String, &Entry)| match entry {
            Entry::Dir => format!("{name}/\n"),
            Entry::Symlink(target) => format!("{name} -> {target}\n"),
            Entry::File { size_bytes, head } => format!(
                "{name}: {size_bytes} bytes, zeros from {}, {:?}\n",
                head.len(),
                detcd_core::digest::Digest::of(head)
            ),
        };
        self.0.iter().map(line).collect()
    }
}

fn entries(root: &Path, dir: &Path) -> Vec<(String, std::path::PathBuf)> {
    let paths = fs::read_dir(dir).expect("a directory").map(|entry| entry.expect("an entry").path());
    paths.filter_map(|path| Some((inside(root, path.to_str()?)?, path))).collect()
}
