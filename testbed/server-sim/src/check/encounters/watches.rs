//! What the faults did to a program's watches.

use detcd_core::KeyRange;
use detcd_core::types::Revision;
use detcd_sim::history::{Nanos, WatcherId};
use detcd_sim::scenario::FaultKind::{WatchCompact, WatchCut};
use detcd_sim::sorted::SortedSet;

use super::story::{Effect, Harm};
use super::{Call, Encounters};
use crate::check::mistakes::{READ_WITHIN, RESUME_WITHIN};
use crate::check::names::{self, quoted, seconds};
use crate::check::served::Watch;
use crate::operations::key_ranges;

/// A successful read.
struct Read {
    at: Nanos,
    keys: KeyRange,
    revision: Revision,
}

fn reads_of(call: &Call) -> impl Iterator<Item = Read> {
    let revision = call.response().and_then(|response| response.header()).map(|header| header.revision);
    let ranges = key_ranges(&call.request).into_iter().filter(|(_, is_write)| !is_write);
    ranges.filter_map(move |(keys, _)| Some(Read { at: call.at, keys, revision: revision? }))
}

impl Encounters {
    pub(super) fn effects_on_watches(&self) -> Vec<Effect> {
        let reads = Vec::from_iter(self.served.calls.values().flat_map(reads_of));
        let mut resumers = SortedSet::new();
        self.served.watches.keys().filter_map(|id| self.effect_on_watch(*id, &reads, &mut resumers)).collect()
    }

    /// `resumers` has the watchers that an earlier effect has covered up to their creation or their compaction.
    fn effect_on_watch(&self, id: WatcherId, reads: &[Read], resumers: &mut SortedSet<WatcherId>) -> Option<Effect> {
        let first = &self.served.watches[&id];
        let (at, compacted) = first.broken.filter(|(_, compacted)| compacted.is_none() || !resumers.contains(&id))?;
        let alike = self.served.watches.range(id..).skip(1).filter(|(_, it)| it.keys == first.keys);
        // A client that gave up on a stalled member has resumed the watch before that member saw it end.
        let mut earlier = alike.clone().map(|(_, it)| it).take_while(|it| it.at < at);
        if earlier.any(|it| it.from == first.next && it.next > it.from) {
            return None;
        }
        let mut since = at;
        let mut refusals = 0;
        let resumer = loop {
            let next = alike.clone().find(|(id, it)| it.at >= since && resumers.insert(**id)).map(|(_, it)| it);
            let Some((refused_at, Some(_))) = next.and_then(|it| it.broken) else { break next };
            since = refused_at;
            refusals += 1;
        };
        let is_compacted = compacted.is_some() || refusals > 0;
        let compaction = self.fault_near(at, since, &[WatchCompact]);
        let compaction = compaction.filter(|it| is_compacted && self.faults[it].episode.kind == WatchCompact);
        let fault = compaction.or_else(|| self.fault_near(at, at, &[WatchCut, WatchCompact]));
        let end = if compacted.is_some() { "was cancelled, because its history was compacted," } else { "was cut" };
        let mut text = format!("{} {end} at {}{}", names::watch(first), seconds(at), self.cause(fault));
        match refusals {
            0 => {}
            1 => text += "; an attempt to resume it failed, because its history was compacted",
            _ => text += &format!("; {refusals} attempts to resume it failed, because its history was compacted"),
        }
        let (sequel, harm) = self.after_break(first, resumer, &reads[reads.partition_point(|read| read.at < at)..]);
        // The program has ended while it may still have been backing off.
        let is_recent = resumer.is_none() && self.now < since + RESUME_WITHIN;
        let harm = if is_recent { harm.min(Harm::Possible) } else { harm };
        let sort = if is_compacted { "compacted watches" } else { "cut watches" };
        Some(Effect { at, text: text + &sequel, sort, harm, fault: self.episode(fault) })
    }

    /// Says how the program has resumed a broken watch, and what it has missed. `reads` are those since the break.
    fn after_break(&self, broken: &Watch, resumer: Option<&Watch>, reads: &[Read]) -> (String, Harm) {
        let in_time = reads.iter().take_while(|read| resumer.is_none_or(|it| read.at <= it.at + READ_WITHIN));
        let read = in_time.filter(|read| read.keys.contains(broken.keys.start())).last();
        let mut text = match resumer {
            Some(it) if it.from == 0 => format!("; it was resumed at {} without a start revision", seconds(it.at)),
            Some(it) => format!("; it was resumed at {} from revision {}", seconds(it.at), it.from),
            None => "; it was never resumed".into(),
        };
        text.extend(read.map(|read| format!(" (its keys were read at {})", seconds(read.at))));
        let missed = self.served.missed(broken, resumer.map_or(Revision::MAX, |it| it.first));
        let mut missed = missed.filter(|(_, kv)| read.is_none_or(|read| read.revision < kv.mod_revision));
        let Some((at, kv)) = missed.next() else {
            return (text, if resumer.is_some() || read.is_some() { Harm::Survived } else { Harm::Unlikely });
        };
        text += &format!(", and missed the change of {} at {}", quoted(&kv.key), seconds(at));
        text.extend(Some(missed.count()).filter(|count| *count > 0).map(|count| format!(" and {count} more")));
        (text, Harm::Unrecovered)
    }
}
