//! What the faults did to a program's watches.

use detcd_core::types::Revision;
use detcd_sim::history::{Nanos, WatcherId};
use detcd_sim::sorted::SortedSet;

use super::story::{Effect, Harm};
use super::{Encounters, Hold};
use crate::check::names::{self, seconds};
use crate::check::served::{Read, Watch};
use crate::host::world::SECOND;

/// A client may watch first and read afterwards. A read within this time belongs to the watch.
const READ_WITHIN: Nanos = SECOND;
/// For this long, a client may back off before it resumes a watch.
const RESUME_WITHIN: Nanos = 3 * SECOND;

impl Encounters {
    pub(super) fn effects_on_watches(&self) -> Vec<Effect> {
        let reads = self.served.reads();
        let mut resumers = SortedSet::new();
        let breaks = self.served.watches.keys().filter_map(|id| self.effect_on_watch(*id, &reads, &mut resumers));
        let holds = self.holds.iter().filter_map(|hold| self.effect_of_hold(hold));
        breaks.chain(holds).chain(self.served.watches.values().flat_map(|it| self.effects_of_lags(it))).collect()
    }

    fn effects_of_lags(&self, watch: &Watch) -> impl Iterator<Item = Effect> {
        self.lags(watch).into_iter().map(|(from, to, causes)| {
            let name = names::watch(watch);
            let cause = self.cause(&causes);
            let text = format!("{name} waited {} for a change of {}{cause}", seconds(to - from), self.time(from));
            Effect { at: from, text, sort: "delayed watches", harm: Harm::Slight, fault: self.episode(&causes) }
        })
    }

    fn effect_of_hold(&self, hold: &Hold) -> Option<Effect> {
        let causes = [hold.index];
        let mut text = format!("the watch of {} was held back from {}", names::keys(&hold.keys), self.time(hold.from));
        text += &format!(" to {}{}", self.time(hold.to), self.cause(&causes));
        let watch = hold.watcher.map(|id| &self.served.watches[&id]);
        let harm = match watch.map(|watch| self.served.skipped_since_list(watch).next()) {
            None => Harm::Unlikely,
            Some(None) if self.has_cut(hold.index) => return None,
            Some(None) => Harm::Slight,
            Some(Some((at, kv))) => {
                text += &format!("; it had no start revision, and so missed the revision at {}", self.time(at));
                text += &format!(", which {} after its keys had been read", names::change(kv));
                Harm::Suspect
            }
        };
        let effect = Effect { at: hold.from, text, sort: "held watches", harm, fault: self.episode(&causes) };
        self.is_felt(hold).then_some(effect)
    }

    fn has_cut(&self, index: usize) -> bool {
        self.served.watches.values().any(|watch| watch.cut_by == Some(index))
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
        let mut compaction = self.cause_of_compaction(first);
        let resumer = loop {
            let next = alike.clone().find(|(id, it)| it.at >= since && resumers.insert(**id)).map(|(_, it)| it);
            let Some((refused_at, Some(_))) = next.and_then(|it| it.broken) else { break next };
            since = refused_at;
            refusals += 1;
            compaction = compaction.or(next.and_then(|it| self.cause_of_compaction(it)));
        };
        let is_compacted = compacted.is_some() || refusals > 0;
        let causes = compaction.map_or_else(|| self.causes_of_cut(first), |index| vec![index]);
        if causes.is_empty() && !is_compacted {
            return None;
        }
        let end = if compacted.is_some() { "was cancelled, because its history was compacted," } else { "was cut" };
        let mut text = format!("{} {end} at {}{}", names::watch(first), self.time(at), self.cause(&causes));
        match refusals {
            0 => {}
            1 => text += "; the next watch of its keys failed, because history was compacted",
            _ => text += &format!("; the next {refusals} watches of its keys failed, because history was compacted"),
        }
        let (sequel, harm) = self.after_break(first, resumer, &reads[reads.partition_point(|read| read.at < at)..]);
        // The program has ended while it may still have been backing off.
        let is_recent = resumer.is_none() && self.now < since + RESUME_WITHIN;
        let harm = if is_recent { harm.min(Harm::Possible) } else { harm };
        let sort = if is_compacted { "compacted watches" } else { "cut watches" };
        Some(Effect { at, text: text + &sequel, sort, harm, fault: self.episode(&causes) })
    }

    /// Says which watch has followed a broken one, and what neither has received. `reads` are those since the break.
    fn after_break(&self, broken: &Watch, resumer: Option<&Watch>, reads: &[Read]) -> (String, Harm) {
        let in_time = reads.iter().take_while(|read| resumer.is_none_or(|it| read.at <= it.at + READ_WITHIN));
        let read = in_time.filter(|read| read.keys.contains(broken.keys.start())).last();
        let mut text = match resumer {
            Some(it) if it.from == 0 => format!("; a new one began at {} without a start revision", self.time(it.at)),
            Some(it) => format!("; a new one began at {} from revision {}", self.time(it.at), it.from),
            None => "; no new watch of its keys began".into(),
        };
        text.extend(read.map(|read| format!(" (its keys were read at {})", self.time(read.at))));
        let missed = || self.served.missed(broken, resumer.map_or(Revision::MAX, |it| it.first));
        let unread = missed().find(|(_, kv)| read.is_none_or(|read| read.revision < kv.mod_revision));
        // A read shows a deletion only by what it lacks.
        let deletion = || missed().find(|(_, kv)| kv.version == 0);
        let Some((at, kv)) = unread.or_else(deletion).or_else(|| missed().next()) else {
            return (text, if resumer.is_some() || read.is_some() { Harm::Slight } else { Harm::Unlikely });
        };
        let change = if kv.version == 0 { "deletion" } else { "change" };
        text += &format!(", so it got no event for the {change} of {} at {}", names::quoted(&kv.key), self.time(at));
        text.extend(Some(missed().count() - 1).filter(|count| *count > 0).map(|count| format!(" and {count} more")));
        let harm = match unread {
            Some(_) => Harm::Lasting,
            None if kv.version == 0 => Harm::Likely,
            None => Harm::Unlikely,
        };
        (text, harm)
    }
}
