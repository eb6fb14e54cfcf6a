//! zstd frames, with another value as a raw dictionary.

use zstd_safe::CCtx;

/// Longer values stay plain, because one of them would exceed the time of a step. It also bounds what a corrupt
/// snapshot can make the loader allocate.
pub(crate) const VALUE_BYTES_MAX: usize = 4 << 20;

/// Level 1 indexes too little of a large dictionary, and higher levels are several times slower.
const LEVEL: i32 = 3;

/// zstd parses a dictionary that starts with these bytes as a trained one (RFC 8878, section 5).
const DICTIONARY_MAGIC: [u8; 4] = 0xEC30_A437_u32.to_le_bytes();

/// A compression context, which is allocated on first use. Reusing it does not affect the output.
#[derive(Default)]
pub(crate) struct Encoder(Option<CCtx<'static>>);

impl Encoder {
    /// Compresses `value` against `base`, which may be empty. Returns `None` unless that saves an eighth.
    pub fn compress(&mut self, value: &[u8], base: &[u8]) -> Option<Vec<u8>> {
        if base.starts_with(&DICTIONARY_MAGIC) {
            return None;
        }
        let mut frame = Vec::with_capacity(zstd_safe::compress_bound(value.len()));
        self.0.get_or_insert_with(CCtx::create).compress_using_dict(&mut frame, value, base, LEVEL).ok()?;
        // Verify the round trip: the frame becomes the only copy, and a zstd bug would corrupt it on all members alike.
        (frame.len() < value.len() / 8 * 7 && decompress(&frame, base, value.len())? == value).then_some(frame)
    }
}

/// Returns the value in `frame`, or `None` if the frame is corrupt or the value is not `len` bytes long.
pub(crate) fn decompress(frame: &[u8], base: &[u8], len: usize) -> Option<Vec<u8>> {
    let mut value = Vec::with_capacity(len.min(VALUE_BYTES_MAX));
    decoder::with(|context| context.decompress_using_dict(&mut value, frame, base)).ok()?;
    (value.len() == len).then_some(value)
}

/// Creating a context runs CPUID, which traps in a virtual machine and then costs more than a value of some KB.
#[expect(clippy::disallowed_types, reason = "a context is scratch memory: no frame depends on an earlier one")]
mod decoder {
    use std::cell::RefCell;

    use zstd_safe::DCtx;

    thread_local! {
        static CONTEXT: RefCell<DCtx<'static>> = RefCell::new(DCtx::create());
    }

    pub fn with<T>(decode: impl FnOnce(&mut DCtx<'static>) -> T) -> T {
        CONTEXT.with_borrow_mut(decode)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frame_does_not_depend_on_those_before_it() {
        let base = Vec::from_iter((0..2_000_u32).flat_map(|number| number.wrapping_mul(0x9e37_79b9).to_le_bytes()));
        // zstd ignores a dictionary that overlaps its input.
        let value = base.clone();
        let frame = Encoder::default().compress(&value, &base).expect("it equals its dictionary");
        for _ in 0..2 {
            assert_eq!(decompress(&frame, &base, base.len()), Some(base.clone()));
            assert_eq!(decompress(&frame, &[], base.len()), None);
            assert_eq!(decompress(&frame[..frame.len() - 1], &base, base.len()), None);
        }
    }
}
