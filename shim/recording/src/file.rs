//! The file format of a recording segment.
//!
//! ```text
//! segment := "detcd-recording 1\n" | block with the HPKE encapsulated key, empty if unencrypted | block...
//! block   := length u32 | crc32c of the length u32 | crc32c of the bytes u32 | bytes        little-endian
//! ```
//!
//! A file may end in the middle of a block if its member was killed or is still writing, or with zeros after a power
//! loss.

use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use crc32c::crc32c;

use crate::keys::{Opener, PrivateKey, PublicKey, Sealer};

const FORMAT: &str = "detcd-recording ";
const FIRST_LINE: &str = "detcd-recording 1\n";
const HEAD_BYTES: u64 = 12;
const SECTOR_BYTES: u64 = 512;
/// The maximum overhead of a block: its header and the authentication tag.
pub(crate) const FRAMING_MAX: u64 = HEAD_BYTES + 16;

pub(crate) fn name(number: u64) -> String {
    format!("{number:010}.stretch")
}

/// Lists the recording segments in `directory` with their sequence numbers, oldest first.
///
/// # Errors
/// Fails if the directory cannot be read.
pub fn segments(directory: &Path) -> io::Result<Vec<(u64, PathBuf)>> {
    let mut all = Vec::new();
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        let number = path.file_stem().and_then(|stem| stem.to_str()?.parse().ok());
        all.extend(number.filter(|number| path.ends_with(name(*number))).map(|number| (number, path)));
    }
    all.sort();
    Ok(all)
}

pub(crate) struct Writer {
    file: File,
    sealer: Option<Sealer>,
    pub bytes: u64,
}

impl Writer {
    pub fn create(path: &Path, key: Option<&PublicKey>) -> io::Result<Writer> {
        let sealing =
            key.map(|key| key.sealer().ok_or_else(|| io::Error::other("the public key is not safe to encrypt with")));
        let (encapsulated_key, sealer) = sealing.transpose()?.unzip();
        let mut file = File::options().write(true).create_new(true).mode(0o600).open(path)?;
        file.write_all(FIRST_LINE.as_bytes())?;
        let mut writer = Writer { file, sealer: None, bytes: FIRST_LINE.len() as u64 };
        writer.block(&encapsulated_key.unwrap_or_default())?;
        Ok(Writer { sealer, ..writer })
    }

    pub fn block(&mut self, clear: &[u8]) -> io::Result<()> {
        let sealed = self.sealer.as_mut().map(|sealer| sealer.seal(clear, &[])).transpose();
        let sealed = sealed.map_err(|error| io::Error::other(error.to_string()))?;
        let bytes = sealed.as_deref().unwrap_or(clear);
        let length = u32::try_from(bytes.len()).map_err(io::Error::other)?;
        let head = [length, crc32c(&length.to_le_bytes()), crc32c(bytes)];
        self.file.write_all(head.map(u32::to_le_bytes).as_flattened())?;
        self.bytes += HEAD_BYTES + u64::from(length);
        self.file.write_all(bytes)
    }
}

pub(crate) struct Reader {
    pub path: PathBuf,
    file: BufReader<File>,
    offset: u64,
    opener: Option<Opener>,
}

impl Reader {
    /// Opens a segment and reads its header. Error messages do not include the path.
    pub fn open(path: &Path, key: Option<&PrivateKey>) -> Result<Reader, String> {
        let (mut file, mut line) = (BufReader::new(File::open(path).map_err(|error| error.to_string())?), Vec::new());
        (&mut file).take(40).read_until(b'\n', &mut line).map_err(|error| error.to_string())?;
        if !FIRST_LINE.as_bytes().starts_with(&line) {
            return Err(match String::from_utf8_lossy(&line).trim_end().strip_prefix(FORMAT) {
                Some(other) => format!("recording format version {}; this build reads version 1", other.escape_debug()),
                None => "not a detcd recording".into(),
            });
        }
        let mut reader = Reader { path: path.into(), file, offset: line.len() as u64, opener: None };
        if let Some(encapsulated_key) = reader.block()?.filter(|encapsulated_key| !encapsulated_key.is_empty()) {
            let key = key.ok_or("the recording is encrypted; pass its key with --private-key")?;
            reader.opener = Some(key.opener(&encapsulated_key).ok_or("the first block is corrupt")?);
        }
        Ok(reader)
    }

    /// Reads and decrypts the next block. Returns `None` at the end of the file.
    pub fn block(&mut self) -> Result<Option<Bytes>, String> {
        let start = self.offset;
        let Some(head) = self.exactly(HEAD_BYTES)? else { return Ok(None) };
        let word = |index: usize| u32::from_le_bytes(head.as_chunks().0[index]);
        if word(1) != crc32c(&head[..4]) {
            return self.torn(start, &head);
        }
        let Some(bytes) = self.exactly(word(0).into())? else { return Ok(None) };
        match &mut self.opener {
            _ if word(2) != crc32c(&bytes) => self.torn(start, &[head, bytes].concat()),
            Some(opener) => {
                Ok(Some(opener.open(&bytes, &[]).map_err(|_| "cannot decrypt the recording with this key")?.into()))
            }
            None => Ok(Some(bytes.into())),
        }
    }

    /// Handles a checksum mismatch in the block at `start`. It is a torn write, and so the end of the file, if only
    /// zeros follow from the start of the block, or from a sector boundary within the bytes last `read`. Otherwise the
    /// file is corrupt.
    fn torn(&mut self, start: u64, read: &[u8]) -> Result<Option<Bytes>, String> {
        let zeros_from = self.offset - read.iter().rev().take_while(|byte| **byte == 0).count() as u64;
        let is_unwritten = zeros_from == start || zeros_from.next_multiple_of(SECTOR_BYTES) < self.offset;
        match is_unwritten && (&mut self.file).bytes().all(|byte| matches!(byte, Ok(0))) {
            true => Ok(None),
            false => Err(format!("corrupt block at offset {start}")),
        }
    }

    fn exactly(&mut self, length: u64) -> Result<Option<Vec<u8>>, String> {
        let mut bytes = Vec::new();
        (&mut self.file).take(length).read_to_end(&mut bytes).map_err(|error| error.to_string())?;
        self.offset += length;
        Ok((bytes.len() as u64 == length).then_some(bytes))
    }
}
