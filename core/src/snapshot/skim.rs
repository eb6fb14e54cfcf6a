//! Verifies the leases and records of a snapshot without keeping them, for a member that has no memory for them yet.
//!
//! That covers their encoding, order and number, and whether they continue the member's history. It does not cover the
//! state digest, because a compressed value may depend on any earlier one.

use super::codec::Decoder;
use super::records::{StoredForm, decode_record};
use super::{ChunkKind, LEASE_BYTES};
use crate::config::NodeConfig;
use crate::state_machine::record::{Contents, FLAT_BYTES, Position, REFERENCE_BYTES};
use crate::state_machine::size::Size;
use crate::state_machine::{StoreView, Succession};
use crate::types::Revision;

/// What a pass over a snapshot has found so far.
#[derive(Clone, Debug)]
pub(crate) struct Skim {
    succession: Succession,
    /// Whether the member decompresses values when it loads them.
    expands: bool,
    /// If the member has a budget for values: that, and the length from which it may move one to disk.
    placement: Option<(u64, usize)>,
    /// The size of those values.
    movable_bytes: u64,
    records: u64,
    last_record: Option<Position>,
    size: Size,
}

impl Skim {
    /// Begins a pass for a member that has the state `own`.
    pub(super) fn new(own: StoreView, config: &NodeConfig) -> Skim {
        Skim {
            succession: Succession::after(own),
            expands: !config.compresses_values,
            placement: config.value_budget_bytes.map(|bytes| (bytes, config.value_file_value_bytes_min)),
            movable_bytes: 0,
            records: 0,
            last_record: None,
            size: Size::default(),
        }
    }

    /// Notes that the member will load all values of this snapshot into memory.
    pub(super) fn forbid_placement(&mut self) {
        self.placement = None;
    }

    /// Returns the size that the state would have on this member. Compacted records that wait for the sweep count as
    /// keys.
    pub(crate) fn size(&self) -> Size {
        let budget_bytes = self.placement.map_or(u64::MAX, |(bytes, _)| bytes);
        let moved_bytes = self.size.memory_bytes().saturating_sub(budget_bytes).min(self.movable_bytes);
        Size { stored_bytes: self.size.stored_bytes - moved_bytes, ..self.size }
    }

    /// Returns false if the snapshot, whose header is `later`, provably has a different history than the member.
    pub(crate) fn continues_history(&self, later: &StoreView) -> bool {
        self.succession.may_lead_to(later)
    }

    /// Takes the body of a chunk, and returns `None` if it is invalid. `compress_next` is the header's position, if the
    /// format has compressed values, and `compacted` its compacted revision.
    pub(super) fn chunk(
        &mut self,
        section: ChunkKind,
        mut decoder: Decoder<'_>,
        compress_next: Option<Position>,
        compacted: Revision,
    ) -> Option<()> {
        while !decoder.is_empty() {
            match section {
                ChunkKind::Leases => {
                    decoder.take(LEASE_BYTES)?;
                    self.size.leases += 1;
                }
                ChunkKind::Records => self.record(&mut decoder, compress_next, compacted)?,
                ChunkKind::Header | ChunkKind::Auth | ChunkKind::Trailer => break,
            }
        }
        if section == ChunkKind::Trailer && [decoder.u64()?, decoder.u64()?] != [self.size.leases, self.records] {
            return None;
        }
        Some(())
    }

    fn record(
        &mut self,
        decoder: &mut Decoder<'_>,
        compress_next: Option<Position>,
        compacted: Revision,
    ) -> Option<()> {
        let stored = decode_record(decoder)?;
        let form = if compress_next.is_some() { StoredForm::decode(decoder)? } else { StoredForm::default() };
        let is_unexamined = compress_next.is_some_and(|next| stored.at >= next);
        if self.last_record.replace(stored.at) >= Some(stored.at) || is_unexamined && !form.is_plain() {
            return None;
        }
        let value_len = form.len.unwrap_or(stored.value.len());
        let kept_len = if self.expands { value_len } else { stored.value.len() };
        self.size.stored_bytes += (stored.key.len() + kept_len + FLAT_BYTES) as u64;
        if form.is_retained {
            return Some(());
        }
        self.records += 1;
        if !form.is_base && self.placement.is_some_and(|(_, bytes_min)| value_len >= bytes_min) {
            self.movable_bytes += (kept_len as u64).saturating_sub(REFERENCE_BYTES);
        }
        self.count_key(&stored, compacted);
        let base = form.base.and_then(|at| self.succession.earlier_record(at).cloned());
        let digest = || {
            let form = form.with_base(base)?;
            let (value, _) = form.expand(stored.value)?;
            Some(Contents { value: &value, ..stored }.digest())
        };
        self.succession.compare(&stored, value_len, digest);
        Some(())
    }

    /// A compaction leaves one record of each key. After it, a key begins with version 1, and ends with a tombstone.
    fn count_key(&mut self, record: &Contents<'_>, compacted: Revision) {
        let Size { keys, key_bytes, .. } = &mut self.size;
        let is_compacted = record.at.revision <= compacted;
        if record.is_tombstone() && !is_compacted {
            *keys = keys.saturating_sub(1);
            *key_bytes = key_bytes.saturating_sub(record.key.len() as u64);
        } else if !record.is_tombstone() && (is_compacted || record.version == 1) {
            *keys += 1;
            *key_bytes += record.key.len() as u64;
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::config::NodeConfig;
    use crate::log::SnapshotMeta;
    use crate::proto::etcdserverpb as pb;
    use crate::seed::draw_below;
    use crate::snapshot::{SnapshotLoader, SnapshotWriter};
    use crate::state_machine::{Command, Compressor, StateMachine};
    use crate::types::{ClusterId, NodeId};

    /// Applies up to eight random puts, deletions and compactions, and may compress the values.
    fn advance(state: &mut StateMachine, seed: u64) {
        for step in 0..1 + draw_below(seed, &[], 8) {
            let draw = |what, below| draw_below(seed, &[step, what], below);
            let key = format!("k{}", draw(0, 3)).into();
            let mut request = pb::InternalRaftRequest::default();
            match draw(1, 8) {
                0 => request.delete_range = Some(pb::DeleteRangeRequest { key, ..Default::default() }),
                1 => {
                    let revision = state.view().revision();
                    request.compaction = Some(pb::CompactionRequest { revision, physical: false });
                }
                _ => {
                    let value = format!("{}{}", "abc".repeat(200), draw(2, 3)).into();
                    request.put = Some(pb::PutRequest { key, value, ..Default::default() });
                }
            }
            state.apply(state.applied().next(), &Command::from(request));
        }
        if seed.is_multiple_of(2) {
            state.compress(&mut Compressor::new(1), u64::MAX);
        }
    }

    #[test]
    fn a_skim_finds_the_same_size_and_the_same_forks_as_the_loaded_state() {
        let config = NodeConfig::with_etcd_defaults(ClusterId(0), NodeId(1), Vec::new(), 0);
        let mut forks = 0;
        for seed in 0..600 {
            let mut earlier = StateMachine::default();
            advance(&mut earlier, seed);
            let mut later = earlier.clone();
            let is_fork = seed % 3 > 0;
            if is_fork {
                advance(&mut earlier, seed + 1_001);
            }
            advance(&mut later, seed + 2_000);
            let meta = SnapshotMeta { index: later.applied(), ..SnapshotMeta::default() };
            let mut writer = SnapshotWriter::new(later.view(), meta.clone(), ClusterId(0));
            let mut loader = SnapshotLoader::skimming(&config, earlier.view());
            std::iter::from_fn(|| writer.next_chunk(1)).for_each(|chunk| loader.feed(&chunk).expect("it is intact"));
            let header = loader.state_at(&meta).expect("it is complete");
            let skim = loader.skim().expect("it skims");
            let may_lead_to = earlier.view().may_lead_to(&later.view());
            assert!(is_fork || may_lead_to, "seed {seed}");
            assert_eq!(skim.continues_history(header.as_view()), may_lead_to, "seed {seed}");
            assert_eq!(skim.size(), later.view().store.size(), "seed {seed}");
            forks += usize::from(!may_lead_to);
        }
        assert!(forks > 100, "{forks}");
    }
}
