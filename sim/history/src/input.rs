//! Reads text input that may be compressed with gzip or zstd, encoded in UTF-16, or start with a byte order mark.

use std::fs::File;
use std::hash::{BuildHasher as _, RandomState};
use std::io::{self, BufRead, BufReader, Read, Seek as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use encoding_rs_io::DecodeReaderBytesBuilder;
use flate2::bufread::MultiGzDecoder;
use ruzstd::decoding::{FrameDecoder, StreamingDecoder};

/// The size limit for one line, and for a file that is read into one string.
const TEXT_BYTES_MAX: u64 = 128 << 20;

/// Opens a file, or standard input for `-`. Input that cannot seek is copied to a temporary file, so that the result
/// can be read more than once.
///
/// # Errors
/// Returns any I/O error.
pub fn open(path: &Path) -> io::Result<File> {
    let from: Box<dyn Read> = match path == Path::new("-") {
        true => Box::new(io::stdin().lock()),
        false if path.is_file() => return File::open(path),
        false => Box::new(File::open(path)?),
    };
    let (mut from, mut copy, mut text) = (decoded(from)?, io::BufWriter::new(unlinked_file()?), Vec::new());
    while line(&mut from, &mut text)? {
        io::Write::write_all(&mut copy, &text)?;
    }
    Ok(copy.into_inner()?)
}

/// Creates a temporary file without a name. The crate `tempfile` would add six crates to the first build.
fn unlinked_file() -> io::Result<File> {
    let random = RandomState::new().hash_one(std::process::id());
    let path = std::env::temp_dir().join(format!("detcd-history-{random:016x}"));
    let file = File::options().read(true).write(true).create_new(true).mode(0o600).open(&path)?;
    std::fs::remove_file(path).map(|()| file)
}

/// Rewinds a file from [`open`], and returns a reader of its decoded text.
///
/// # Errors
/// Fails if the file cannot be rewound, or if [`decoded`] fails.
pub fn from_start(mut file: &File) -> io::Result<impl BufRead> {
    file.rewind()?;
    decoded(file)
}

/// Wraps `from` in a reader that decompresses it if necessary and converts it to UTF-8.
///
/// # Errors
/// Fails if the first bytes cannot be read, or if a zstd header is invalid.
pub fn decoded<'a>(from: impl Read + 'a) -> io::Result<impl BufRead + 'a> {
    let mut from = BufReader::new(from);
    let unpacked: Box<dyn Read> = match from.fill_buf()? {
        [0x1f, 0x8b, ..] => Box::new(MultiGzDecoder::new(from)),
        [0x28, 0xb5, 0x2f, 0xfd, ..] => Box::new(Frames(Some(frame(from)?))),
        _ => Box::new(from),
    };
    Ok(BufReader::new(DecodeReaderBytesBuilder::new().utf8_passthru(true).strip_bom(true).build(unpacked)))
}

/// Replaces the contents of `text` with the next line. Returns false at the end of the input.
///
/// # Errors
/// Fails on an I/O error, or if the line is 128 MiB or longer.
pub fn line(from: &mut impl BufRead, text: &mut Vec<u8>) -> io::Result<bool> {
    text.clear();
    Ok(bounded(from.take(TEXT_BYTES_MAX).read_until(b'\n', text)?)? > 0)
}

/// Reads all of `from` into a string, decompressing and decoding it as [`decoded`] does.
///
/// # Errors
/// Fails on an I/O error, or if the input is not valid text or is 128 MiB or longer.
pub fn text(from: impl Read) -> io::Result<String> {
    let mut bytes = Vec::new();
    bounded(decoded(from)?.take(TEXT_BYTES_MAX).read_to_end(&mut bytes)?)?;
    String::from_utf8(bytes).map_err(|_| io::Error::other("the input is not UTF-8 or UTF-16 text"))
}

fn bounded(length: usize) -> io::Result<usize> {
    let too_long = || io::Error::other(format!("the input is too long: {} MiB or more", TEXT_BYTES_MAX >> 20));
    if (length as u64) < TEXT_BYTES_MAX { Ok(length) } else { Err(too_long()) }
}

fn frame<R: Read>(from: R) -> io::Result<StreamingDecoder<R, FrameDecoder>> {
    StreamingDecoder::new(from).map_err(io::Error::other)
}

/// Decodes concatenated zstd frames and verifies their checksums; the library reads one frame and verifies nothing.
struct Frames<R: Read>(Option<StreamingDecoder<R, FrameDecoder>>);

impl<R: BufRead> Read for Frames<R> {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        while let Some(present) = self.0.as_mut().filter(|_| !to.is_empty()) {
            if let length @ 1.. = present.read(to)? {
                return Ok(length);
            }
            let (mut rest, done) = self.0.take().expect("it was there").into_parts();
            if done.get_checksum_from_data().is_some_and(|sum| Some(sum) != done.get_calculated_checksum()) {
                return Err(io::Error::other("zstd checksum mismatch"));
            }
            if !rest.fill_buf()?.is_empty() {
                self.0 = Some(frame(rest)?);
            }
        }
        Ok(0)
    }
}

// Former names, which keep working.
#[doc(hidden)]
pub use self::{decoded as plain, from_start as anew};

#[cfg(test)]
mod tests {
    use ruzstd::encoding::{CompressionLevel, compress_to_vec};

    use super::*;

    #[test]
    fn each_encoding_gives_the_same_text_and_fails_if_truncated() {
        let marked = "\u{feff}größer\n";
        let wide = |order: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(order).collect::<Vec<u8>>();
        let (little, mut gzip) = (wide(u16::to_le_bytes), Vec::new());
        flate2::read::GzEncoder::new(&little[..], Default::default()).read_to_end(&mut gzip).expect("room");
        let zstd = ["grö", "ßer\n"].map(|part| compress_to_vec(part.as_bytes(), CompressionLevel::Fastest)).concat();
        assert!([&gzip, &zstd].iter().all(|packed| text(&packed[..packed.len() - 5]).is_err()));
        for form in [marked.into(), little, wide(u16::to_be_bytes), gzip, zstd] {
            assert_eq!(text(&form[..]).expect("it is whole"), "größer\n");
        }
        assert!(text(io::repeat(0)).is_err_and(|error| error.to_string().contains("too long")));
    }
}
