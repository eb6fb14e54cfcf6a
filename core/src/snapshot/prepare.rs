//! The part of loading a chunk of records that does not depend on the chunks just before it, and so can run on any
//! thread: decompressing, hashing and copying values. The loader still validates every record, in order.

use std::sync::Arc;

use im::OrdMap;

use super::codec::Decoder;
use super::records::{FileTable, Form, decode_record, decode_reference, is_reference};
use crate::state_machine::history::History;
use crate::state_machine::record::{Contents, Position, Prepared, Record};

/// The records that were loaded before a job began, as bases of compressed values.
pub(super) struct KnownBases {
    pub history: History,
    pub unused: OrdMap<Position, Record>,
    pub files: Arc<FileTable>,
}

/// Prepares the records in `payload`, in order, up to the first malformed one. `bases` is set if the format has
/// compressed values. An item is `None` if the record's base is not known yet, or if its frame is corrupt.
pub(super) fn prepare(payload: &[u8], bases: Option<&KnownBases>) -> Vec<Option<Prepared>> {
    let mut decoder = Decoder::new(payload);
    let next = || {
        let stored = decode_record(&mut decoder)?;
        let Some(KnownBases { history, unused, files }) = bases else {
            return Some(Some(Prepared::new(&stored, None)));
        };
        if is_reference(decoder) {
            return decode_reference(&mut decoder, files).map(|_| None);
        }
        let form = Form::decode(&mut decoder, |at| history.base_at(at).or(unused.get(&at)).cloned());
        Some(form.and_then(|form| prepare_form(&stored, &form)))
    };
    std::iter::from_fn(next).collect()
}

/// Decompresses a record, so that its digest verifies the frame. Returns `None` if that is corrupt.
pub(super) fn prepare_form(stored: &Contents<'_>, form: &Form) -> Option<Prepared> {
    let (value, frame) = form.expand(stored.value)?;
    Some(Prepared::new(&Contents { value: &value, ..*stored }, frame))
}
