//! Finds a change that fell between a broken watch and the next one, and of which the program never learned otherwise.

use detcd_core::proto::mvccpb::KeyValue;

use super::{Served, names};
use crate::check::served::{Call, NEIGHBOURS_MAX, Read, Watch};

/// Describes the gaps of a program that has ended.
pub(super) fn find(served: &Served) -> Vec<String> {
    let reads = served.reads();
    let mut gaps = Vec::new();
    for (id, broken) in served.watches.iter().filter(|(_, it)| it.is_created && it.broken.is_some()) {
        let is_live = |it: &&Watch| it.is_created && it.compacted().is_none();
        let Some(next) = served.successors(*id).find(is_live) else { continue };
        let mut missed = served.missed(broken, next.first).take(NEIGHBOURS_MAX);
        // A program that watches from its own write on knows the keys that it has written.
        let own_write = served.calls.values().rev().filter_map(Call::written).find(|it| it + 1 == next.from);
        let is_overwritten =
            |kv: &KeyValue| own_write.is_some_and(|it| served.changes(it).any(|own| own.key == kv.key));
        let Some((_, kv)) = missed.find(|(_, kv)| !is_overwritten(kv) && !is_known(served, &reads, kv)) else {
            continue;
        };
        gaps.push(format!(
            "watch gap: {} began again at revision {}, and no watch or read has shown the change of {} at revision {}",
            names::watch(next),
            next.first,
            names::quoted(&kv.key),
            kv.mod_revision
        ));
    }
    gaps.dedup();
    gaps
}

/// Returns whether a read or a watch has shown this change, or a later one of its key.
fn is_known(served: &Served, reads: &[Read], kv: &KeyValue) -> bool {
    let is_read = reads.iter().rev().any(|read| read.revision >= kv.mod_revision && read.keys.contains(&kv.key));
    is_read || served.watches.values().any(|watch| served.has_delivered(watch, &kv.key, kv.mod_revision))
}
