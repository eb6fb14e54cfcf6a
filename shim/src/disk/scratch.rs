//! A temporary file that is written once, and that only this process reads. It may be encrypted with a key that only
//! this process has.

use std::io;

use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};

use crate::os::fs::File;

/// The unit of encryption. Each write starts at a multiple of it.
pub(crate) const PAGE_BYTES: usize = 4096;

#[derive(Debug)]
pub(crate) struct ScratchFile {
    file: File,
    key: Option<LessSafeKey>,
}

impl ScratchFile {
    /// Takes an empty file.
    pub fn new(file: File, key: Option<[u8; 32]>) -> ScratchFile {
        let key = key.map(|key| LessSafeKey::new(UnboundKey::new(&CHACHA20_POLY1305, &key).expect("32 bytes")));
        ScratchFile { file, key }
    }

    pub fn len(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len)
    }

    /// Writes pages that were never written before.
    pub fn write(&self, mut bytes: Vec<u8>, offset: u64) -> io::Result<()> {
        self.apply_keystream(&mut bytes, offset);
        self.file.write_all_at(&bytes, offset)
    }

    pub fn read(&self, offset: u64, len: usize) -> io::Result<Vec<u8>> {
        let skipped = (offset % PAGE_BYTES as u64) as usize;
        let start = offset - skipped as u64;
        let mut bytes = self.file.read_vec_at(skipped + len, start)?;
        self.apply_keystream(&mut bytes, start);
        bytes.drain(..skipped);
        Ok(bytes)
    }

    /// Encrypts or decrypts bytes from the start of a page on. Each page is written once, so no nonce is used twice.
    fn apply_keystream(&self, bytes: &mut [u8], offset: u64) {
        let Some(key) = &self.key else { return };
        for (number, page) in (offset / PAGE_BYTES as u64..).zip(bytes.chunks_mut(PAGE_BYTES)) {
            let mut nonce = [0; 12];
            nonce[..8].copy_from_slice(&number.to_le_bytes());
            let sealed = key.seal_in_place_separate_tag(Nonce::assume_unique_for_key(nonce), Aad::empty(), page);
            // No tag is kept, because only this process reads the file.
            let _tag = sealed.expect("a page is short");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::os::fs::{OpenMode, fs};

    #[test]
    fn an_encrypted_file_has_no_plaintext_and_is_read_at_any_offset() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("scratch");
        let file = ScratchFile::new(fs().open(&path, OpenMode::CreateNew).unwrap(), Some([7; 32]));
        let plain: Vec<u8> = b"secret value ".iter().copied().cycle().take(3 * PAGE_BYTES + 512).collect();
        file.write(plain[..PAGE_BYTES].to_vec(), 0).unwrap();
        file.write(plain[PAGE_BYTES..].to_vec(), PAGE_BYTES as u64).unwrap();
        assert!(!std::fs::read(&path).unwrap().windows(6).any(|bytes| bytes == b"secret"));
        for (offset, len) in [(0, plain.len()), (16, 64), (PAGE_BYTES - 1, 2), (PAGE_BYTES + 5, 2 * PAGE_BYTES + 507)] {
            assert_eq!(file.read(offset as u64, len).unwrap(), plain[offset..][..len]);
        }
    }
}
