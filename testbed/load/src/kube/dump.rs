//! Files of objects from a real cluster: `detcd-load dump` writes them, and `--values-file` reads them.
//!
//! Keys and values alternate, each preceded by its length as a little-endian `u32`. A key occurs once for each of its
//! versions, oldest first.

use std::collections::HashMap;
use std::io::Write;
use std::path::Path;

use bytes::{Buf, Bytes};
use detcd_core::proto::etcdserverpb as pb;

use super::requests::{PAGE_KEYS, is_compacted, kv, prefix_range, revision};
use super::{Error, Remote, block_on};

pub(super) struct Object {
    pub key: Bytes,
    pub versions: Vec<Bytes>,
}

/// Writes every object under `prefix` to `out`, after its previous version unless that has been compacted.
///
/// # Errors
/// Fails if the cluster cannot be read or `out` cannot be written.
pub fn write(remote: &Remote, prefix: &str, mut out: impl Write) -> Result<(), Error> {
    block_on(async {
        let channels = remote.connect(1).await?;
        let (mut kv, revision) = (kv(&channels[0]), revision(&channels).await?);
        let mut request = pb::RangeRequest { limit: PAGE_KEYS as i64, revision, ..prefix_range(prefix) };
        loop {
            let page = kv.range(request.clone()).await?.into_inner();
            for newest in &page.kvs {
                let mut previous = Vec::new();
                if newest.version > 1 {
                    let (key, revision) = (newest.key.clone(), newest.mod_revision - 1);
                    match kv.range(pb::RangeRequest { key, revision, ..Default::default() }).await {
                        Err(status) if is_compacted(&status) => {}
                        response => previous = response?.into_inner().kvs,
                    }
                }
                for field in previous.iter().chain([newest]).flat_map(|version| [&version.key, &version.value]) {
                    out.write_all(&u32::try_from(field.len())?.to_le_bytes())?;
                    out.write_all(field)?;
                }
            }
            let Some(last) = page.kvs.last().filter(|_| page.more) else { return Ok(out.flush()?) };
            request.key = [&last.key[..], b"\0"].concat().into();
        }
    })
}

/// Returns the objects of a file in the order of their first versions. There is at least one.
pub(super) fn read(path: &Path) -> Result<Vec<Object>, Error> {
    let mut rest = Bytes::from(std::fs::read(path)?);
    let (mut objects, mut indexes) = (Vec::new(), HashMap::new());
    while objects.is_empty() || !rest.is_empty() {
        let mut field = || {
            let length = rest.try_get_u32_le().ok()? as usize;
            (length <= rest.len()).then(|| rest.split_to(length))
        };
        let (key, value) = field().zip(field()).ok_or("empty, truncated, or not written by `detcd-load dump`")?;
        let index = *indexes.entry(key.to_vec()).or_insert_with(|| {
            objects.push(Object { key, versions: Vec::new() });
            objects.len() - 1
        });
        objects[index].versions.push(value);
    }
    Ok(objects)
}
