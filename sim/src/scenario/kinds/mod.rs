//! The properties of a kind of fault. `table.rs` gives each kind all of them, so no code keeps a list of kinds.

mod table;
mod variants;

use std::ops::RangeInclusive;

pub use table::FaultKind;
pub use variants::Choice;

use super::levels::Level;
use crate::disk::Damage;
use crate::prng::below;
use crate::variant::Variant;

#[derive(Debug)]
struct Properties {
    name: &'static str,
    means: &'static str,
    victim: Victim,
    placing: Placing,
    lifetime: Lifetime,
    strength: Strength,
    variants: &'static [Choice],
    reach: Reach,
    effect: &'static str,
}

/// What a kind of fault strikes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Victim {
    /// It cuts links between members.
    Links,
    /// It drops or delays some messages between members.
    Messages,
    /// It stops members, and keeps them down.
    Process,
    /// It keeps a member from running.
    Cpu,
    /// It delays or fails disk operations.
    Disk,
    /// It stops a member, and damages its durable data.
    Data(Damage),
    /// A member's clock.
    Clock,
    /// The path between the clients and a member.
    Clients,
    /// A member's memory.
    Memory,
    /// A member's master keys.
    Keys,
    /// Single TCP connections.
    Connections,
    /// A member's DNS lookups.
    Names,
    /// A member's TLS certificate.
    Certificate,
    /// The calls, watches or leases of a user's program.
    Calls,
    /// A user's program itself.
    Program,
    /// Its value files.
    Values,
}

/// What `place` means for a kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Placing {
    Member,
    /// The default, `any`, means the whole cluster.
    MemberOrAll,
    All,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Lifetime {
    Instant,
    /// It can end before its time.
    Healable,
    /// Its start fixes when disks, sockets or timers go on.
    Fixed,
}

/// The unit and the range of `strength`.
#[derive(Debug)]
enum Strength {
    Unscaled,
    Permille(RangeInclusive<u64>),
    Millis(RangeInclusive<u64>),
    Micros(RangeInclusive<u64>),
    Factor(RangeInclusive<u64>),
    Ordinal(RangeInclusive<u64>),
}

/// The levels that can inject a kind. `levels.rs` says what the others do with it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reach {
    /// All three levels.
    Everywhere,
    /// The core level and the server level.
    Simulated,
    /// The same, but not with a user's program, whose members have ordinary flags.
    SimulatedAlone,
    /// Only the core level.
    Core,
    /// Only the server level.
    Server,
    /// Only the server level with a user's program.
    Programs,
}

impl FaultKind {
    fn properties(self) -> &'static Properties {
        &table::TABLE[self as usize]
    }

    /// Returns the name of this kind in scenarios and reports.
    pub fn name(self) -> &'static str {
        self.properties().name
    }

    /// Returns the description of this kind, which is its doc comment.
    pub fn means(self) -> &'static str {
        self.properties().means
    }

    /// Returns what has to happen for a fault of this kind to count, as a clause.
    pub fn effect(self) -> &'static str {
        self.properties().effect
    }

    /// Returns what this kind strikes.
    #[doc(hidden)]
    pub fn victim(self) -> Victim {
        self.properties().victim
    }

    /// Returns the levels that can inject this kind.
    #[doc(hidden)]
    pub fn reach(self) -> Reach {
        self.properties().reach
    }

    pub(super) fn placing(self) -> Placing {
        self.properties().placing
    }

    /// Returns the variants of this kind, the plain one first. Most kinds have none.
    #[doc(hidden)]
    pub fn variants(self) -> &'static [Choice] {
        self.properties().variants
    }

    /// Returns the variant that a written fault has by default.
    #[doc(hidden)]
    pub fn plain_variant(self) -> Option<Variant> {
        self.variants().first().map(|choice| choice.variant)
    }

    /// Returns the clause ` as VARIANT` of a step, or nothing for the plain variant.
    #[doc(hidden)]
    pub fn spell_variant(self, variant: Option<Variant>) -> String {
        match variant {
            Some(named) if variant != self.plain_variant() => format!(" as {}", named.name()),
            _ => String::new(),
        }
    }

    /// Draws the variant of a random fault.
    pub(crate) fn draw_variant(self, draw: u64) -> Option<Variant> {
        let mut rest = below(draw, 1_000);
        for choice in self.variants() {
            if rest < choice.permille {
                return Some(choice.variant);
            }
            rest -= choice.permille;
        }
        None
    }

    /// Returns the valid range of `strength`, or `None` if this kind has no strength.
    pub fn strengths(self) -> Option<RangeInclusive<u64>> {
        use Strength::{Factor, Micros, Millis, Ordinal, Permille, Unscaled};
        match &self.properties().strength {
            Unscaled => None,
            Permille(range) | Millis(range) | Micros(range) | Factor(range) | Ordinal(range) => Some(range.clone()),
        }
    }

    /// Returns whether `strength` is in permille.
    pub(super) fn has_permille_strength(self) -> bool {
        matches!(self.properties().strength, Strength::Permille(_))
    }

    /// Returns the unit of `strength`, if that is a time.
    pub(super) fn strength_unit(self) -> Option<&'static str> {
        match self.properties().strength {
            Strength::Millis(_) => Some("ms"),
            Strength::Micros(_) => Some("us"),
            Strength::Unscaled | Strength::Permille(_) | Strength::Factor(_) | Strength::Ordinal(_) => None,
        }
    }

    /// Returns whether the core level can inject this kind. It has no connections, names or certificates.
    pub fn is_of_core_level(self) -> bool {
        Level::Core.supports(self)
    }

    /// Returns whether the server level can inject this kind without a user's program.
    pub fn is_of_server_level(self) -> bool {
        Level::Server.supports(self)
    }

    /// Returns whether this kind can strike a cluster that serves a user's program, whose members have ordinary flags.
    pub fn is_allowed_with_programs(self) -> bool {
        Level::Program.supports(self)
    }

    /// Returns whether this kind requires a `[program]` section.
    pub fn is_for_programs(self) -> bool {
        self.reach() == Reach::Programs
    }

    /// Returns how this kind corrupts the disk, beyond the loss of unsynced writes, or `None` if it does not.
    pub fn damage(self) -> Option<Damage> {
        if let Victim::Data(damage) = self.victim() { Some(damage) } else { None }
    }

    /// Returns whether this kind is a network partition, which cuts links between members.
    pub fn cuts_links(self) -> bool {
        self.victim() == Victim::Links
    }

    /// Returns whether this kind stops its targets, and keeps them down until it ends.
    #[doc(hidden)]
    pub fn stops_members(self) -> bool {
        matches!(self.victim(), Victim::Process | Victim::Data(_))
    }

    /// Returns whether a member's process ends at the disk operation that meets this kind. It then stays down until
    /// the fault ends.
    #[doc(hidden)]
    pub fn is_fatal_on_disk(self) -> bool {
        use FaultKind::{KillAtFsync, KillAtWrite, SyncError, WriteError};
        matches!(self, WriteError | SyncError | KillAtWrite | KillAtFsync)
    }

    /// Returns whether a fault can end before its time.
    #[doc(hidden)]
    pub fn can_end_early(self) -> bool {
        self.properties().lifetime != Lifetime::Fixed
    }

    /// Returns whether this kind takes effect instantly and so has no duration.
    pub fn is_instant(self) -> bool {
        self.properties().lifetime == Lifetime::Instant
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_random_fault_draws_every_variant_of_its_kind_and_never_none() {
        for &kind in FaultKind::ALL.iter().filter(|kind| !kind.variants().is_empty()) {
            assert_eq!(kind.variants().iter().map(|choice| choice.permille).sum::<u64>(), 1_000, "{kind:?}");
            let drawn = Vec::from_iter((0..200).map(|n| kind.draw_variant(crate::prng::nth(7, n))));
            assert!(kind.variants().iter().all(|choice| drawn.contains(&Some(choice.variant))), "{kind:?}");
        }
    }
}
