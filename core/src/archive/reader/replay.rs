//! Applies segments to a base.

use super::Visit;
use crate::archive::catalog::Goal;
use crate::archive::names::{Segment, short};
use crate::archive::object::Entries;
use crate::backup::spool_state;
use crate::config::{CLUSTER_VERSION, NodeConfig};
use crate::effect::HaltReason;
use crate::node::{compression_backlog_bytes, decode_supported};
use crate::state_machine::{Compressor, StateMachine, StoreView};
use crate::types::LogIndex;

/// A state to which segments are being applied.
pub(super) struct Replay {
    state: StateMachine,
    goal: Goal,
    /// The state at the goal, once it has been passed. The rest of the segment is applied to compare its digest.
    found: Option<StoreView>,
    /// The entry that has made the goal's revision, and the one that has made the next, if they were replayed.
    pub made_by: Option<LogIndex>,
    pub changed_by: Option<LogIndex>,
    /// In a standby's archive, a Unix time in milliseconds at which the source did not have that next revision, or 0.
    pub changed_after_ms: u64,
    /// Values are compressed and moved out of memory as on a member with these settings.
    config: NodeConfig,
    compressor: Compressor,
    /// A failure of the temporary files, which is no fault of the segment.
    pub spool_error: Option<String>,
}

impl Replay {
    pub fn new(state: StateMachine, goal: Goal, config: NodeConfig) -> Replay {
        let compressor = Compressor::new(config.compress_value_bytes_min);
        Replay {
            state,
            goal,
            found: None,
            made_by: None,
            changed_by: None,
            changed_after_ms: 0,
            config,
            compressor,
            spool_error: None,
        }
    }

    /// Returns the state at the goal.
    pub fn view(&self) -> StoreView {
        self.found.clone().unwrap_or_else(|| self.state.view())
    }

    pub fn apply(&mut self, segment: &Segment, contents: &Entries, visit: Visit<'_>) -> Result<(), String> {
        let applied = self.state.applied();
        for entry in contents.entries.iter().skip_while(|entry| entry.index <= applied) {
            let command =
                decode_supported(entry, self.state.as_view(), CLUSTER_VERSION).map_err(|it| it.to_string())?;
            let revision = self.state.as_view().revision();
            if self.goal == Goal::Entry(self.state.applied()) {
                self.found = Some(self.state.view());
            }
            let before = (self.goal == Goal::Revision(revision)).then(|| self.state.view());
            self.state.apply_reading(entry.index, &command).map_err(|value| self.failed(&value.into()))?;
            if self.state.as_view().revision() > revision {
                visit(self.state.as_view());
                self.found = self.found.take().or(before);
                match self.found {
                    Some(_) if self.changed_by.is_some() => {}
                    Some(_) => {
                        self.changed_by = Some(entry.index);
                        self.changed_after_ms = command.source_revision().map_or(0, |it| it.written_after_ms);
                    }
                    None => self.made_by = Some(entry.index),
                }
            }
        }
        let end = (self.state.applied(), self.state.as_view().revision(), short(self.state.digest()));
        if end != (segment.end.index, segment.end.revision, segment.digest) {
            return Err("it is foreign: its entries do not lead to the state that its name says".into());
        }
        if let Some(bytes) = compression_backlog_bytes(&self.config, &self.state).filter(|_| self.found.is_none()) {
            self.state.compress(&mut self.compressor, bytes);
        }
        spool_state(&self.config, &mut self.state).map_err(|reason| self.failed(&reason))
    }

    fn failed(&mut self, reason: &HaltReason) -> String {
        self.spool_error.insert(reason.to_string()).clone()
    }
}
