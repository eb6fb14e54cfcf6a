//! The proposals that a member makes without a client: alarms, compactions and their sweep, the expiry of leases and
//! tokens, its own attributes and promotion, the bindings of directories, and the cluster version.
//!
//! Each task reads the store and proposes through `clients`. Neither of those knows the tasks; `Member` drives them.

pub(crate) mod attributes;
pub(crate) mod auto_compaction;
pub(crate) mod bindings;
pub(crate) mod corruption_check;
pub(crate) mod leases;
pub(crate) mod memory;
pub(crate) mod promotion;
pub(crate) mod quota;
pub(crate) mod sweep;
pub(crate) mod tokens;
pub(crate) mod version;

use crate::config::NodeConfig;
use crate::node::context::NodeContext;
use crate::node::maintenance::attributes::Attributes;
use crate::node::maintenance::auto_compaction::Compactor;
use crate::node::maintenance::corruption_check::Comparison;
use crate::node::maintenance::memory::MemoryAlarm;
use crate::node::maintenance::promotion::Promotion;
use crate::node::maintenance::quota::Quota;
use crate::node::maintenance::sweep::Sweep;
use crate::node::maintenance::tokens::TokenClock;
use crate::node::maintenance::version::VersionRaise;
use crate::state_machine::Command;
use crate::time::Instant;

/// The state of the maintenance tasks. None of it is replicated.
pub(crate) struct Maintenance {
    pub(crate) attributes: Attributes,
    pub(crate) compactor: Compactor,
    pub(crate) comparison: Comparison,
    pub(crate) memory: MemoryAlarm,
    pub(crate) promotion: Promotion,
    pub(crate) quota: Quota,
    pub(crate) sweep: Sweep,
    pub(crate) tokens: TokenClock,
    pub(crate) version: VersionRaise,
}

impl Maintenance {
    /// Creates the tasks, whose schedules start at `now`.
    pub(crate) fn new(config: &NodeConfig, now: Instant) -> Maintenance {
        Maintenance {
            attributes: Attributes::default(),
            compactor: Compactor::new(config.auto_compaction, now),
            comparison: Comparison::new(config, now),
            memory: MemoryAlarm::default(),
            promotion: Promotion::default(),
            quota: Quota::default(),
            sweep: Sweep::default(),
            tokens: TokenClock::default(),
            version: VersionRaise::default(),
        }
    }

    /// Records an applied entry. `sequence` is its sequence number if this member proposed it.
    pub(crate) fn applied(&mut self, ctx: &NodeContext, command: &Command<'_>, sequence: Option<u64>) {
        self.quota.applied(command);
        self.sweep.applied(ctx, command, sequence.is_some());
        self.tokens.applied(command, sequence);
    }
}
