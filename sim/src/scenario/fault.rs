//! What can go wrong, and templates of it.

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use super::{After, Count, Group, Place, Span};
use crate::disk::Damage;

/// One in a hundredth of a second.
const PER_MINUTE_MAX: u64 = 6_000;
/// A day.
const DURATION_MS_MAX: u64 = 86_400_000;

/// Makes [`FaultKind`] from the table of what can go wrong: its name in scenarios and reports, and the strengths that
/// it takes, if it has one.
macro_rules! kinds {
    ($($(#[doc = $means:literal])+ $Kind:ident = $name:literal $(, strength $strengths:expr)?;)+) => {
        /// What can go wrong.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
        pub enum FaultKind {
            $($(#[doc = $means])+ #[serde(rename = $name)] $Kind,)+
        }

        impl FaultKind {
            /// All of them.
            pub const ALL: &'static [FaultKind] = &[$(FaultKind::$Kind),+];

            /// Its name in scenarios and reports.
            pub fn name(self) -> &'static str {
                match self {
                    $(FaultKind::$Kind => $name,)+
                }
            }

            /// What it does, in sentences.
            pub fn means(self) -> &'static str {
                match self {
                    $(FaultKind::$Kind => concat!($($means),+).trim_ascii(),)+
                }
            }

            /// The strengths that it takes, if it has one.
            pub fn strengths(self) -> Option<RangeInclusive<u64>> {
                match self {
                    $(FaultKind::$Kind => None$(.or(Some($strengths)))?,)+
                }
            }
        }
    };
}

kinds! {
    /// The member can reach no other member, nor they it.
    Isolate = "isolate";
    /// The members fall into two groups that cannot reach each other.
    Split = "split";
    /// Two groups, and one member that reaches both.
    Bridge = "bridge";
    /// The members stand in a ring, and each reaches only its two neighbours.
    Ring = "ring";
    /// The member's messages to the others are lost, or theirs to it, not both.
    OneWayCut = "one-way-cut";
    /// The member loses its memory, and its disk what was not synced; it starts again when the fault ends. One whose
    /// time is drawn may wait up to five seconds for a moment that hurts: a write, a new name, a snapshot.
    Crash = "crash";
    /// All members crash at once, and start again when the fault ends. It may wait like a crash.
    PowerLoss = "power-loss";
    /// The member is stopped as an operator stops it, and started when the fault ends.
    Restart = "restart";
    /// The member stands still.
    Pause = "pause";
    /// The member is woken only every `strength` ms, for everything that is due by then at once.
    LateWakeups = "late-wakeups", strength 1..=60_000;
    /// The member's disk is `strength` times slower.
    SlowDisk = "slow-disk", strength 2..=10_000;
    /// Nothing on the member's disk completes.
    DiskStall = "disk-stall";
    /// The next sync on the member's disk completes only when the fault ends; everything else goes on.
    SyncStall = "sync-stall";
    /// The member's disk has no room. Every other time, it can use again what it frees.
    NoSpace = "no-space";
    /// The next write on the member's disk fails, and what was not yet synced in that file is lost. The member, which
    /// has to halt, starts again when the fault ends.
    WriteError = "write-error";
    /// The next sync of a file on the member's disk fails, and what it was to make durable is lost. The member, which
    /// has to halt, starts again when the fault ends.
    SyncError = "sync-error";
    /// The member loses power, and the end of its log rots: a bit flips, or sectors are gone that a mark covers. When
    /// the fault ends it starts again, and may refuse. Strikes no more members than `damaged_members_max` says.
    RotTail = "rot-tail";
    /// The member loses power, and something older rots: a bit in its log, in a checkpoint or in a mark. Otherwise as
    /// `rot-tail`.
    Rot = "rot";
    /// The member loses power, and sectors of its log or of a checkpoint stand elsewhere. Otherwise as `rot-tail`.
    MisdirectedWrite = "misdirected-write";
    /// The member loses power, and its disk comes back empty. When the fault ends it starts again, and has to refuse,
    /// because the others know it with another disk. Strikes a minority at most, and no member whose disk some other
    /// one does not know yet.
    Wipe = "wipe";
    /// The member's clock runs `strength` permille fast or slow.
    ClockSkew = "clock-skew", strength 1..=500;
    /// The member's clock jumps ahead by `strength` ms, at once. It never goes back.
    ClockStep = "clock-step", strength 1..=3_600_000;
    /// `strength` permille of all messages between members are lost.
    Loss = "loss", strength 1..=1_000;
    /// Messages between members take up to `strength` ms longer.
    Delay = "delay", strength 1..=60_000;
    /// Clients cannot reach the member.
    ClientCut = "client-cut";
}

impl FaultKind {
    /// What it does to the disk beyond what a crash does, if anything.
    pub fn damage(self) -> Option<Damage> {
        match self {
            FaultKind::RotTail => Some(Damage::LogEnd),
            FaultKind::Rot => Some(Damage::Older),
            FaultKind::MisdirectedWrite => Some(Damage::Misdirected),
            FaultKind::Wipe => Some(Damage::Everything),
            _ => None,
        }
    }

    /// Whether it cuts links between members.
    pub fn cuts_links(self) -> bool {
        use FaultKind::{Bridge, Isolate, OneWayCut, Ring, Split};
        matches!(self, Isolate | Split | Bridge | Ring | OneWayCut)
    }

    /// Whether it is over as soon as it has struck, so that it has no duration.
    pub fn is_instant(self) -> bool {
        self == FaultKind::ClockStep
    }
}

/// A template of faults.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct FaultSpec {
    /// What goes wrong.
    pub kind: FaultKind,
    /// Where.
    #[serde(default)]
    pub place: Place,
    /// For kinds that cut links: the other side.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to: Option<Place>,
    /// For a bridge: who reaches both sides.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub via: Option<Place>,
    /// What later faults call it, and those whom it chose.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// It comes each time that an earlier one has this moment; `at_ms` counts from there.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub after: Option<After>,
    /// How many a minute, on average. Not together with `at_ms`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub per_minute: Option<Span>,
    /// When exactly, counted from the end of the warm-up. Not together with `per_minute`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub at_ms: Option<Vec<u64>>,
    /// How long. A kind that strikes at once takes none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub duration_ms: Option<Span>,
    /// How strong; see the kind.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub strength: Option<Span>,
    /// For kinds that cut links: they open and close while the fault lasts, each time after about this long. Left out,
    /// they stay cut.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub flap_ms: Option<Span>,
}

impl FaultSpec {
    /// One that says nothing else yet.
    pub fn new(kind: FaultKind, place: Place) -> FaultSpec {
        let (to, via, name, after, per_minute, at_ms, duration_ms, strength, flap_ms) = Default::default();
        FaultSpec { kind, place, to, via, name, after, per_minute, at_ms, duration_ms, strength, flap_ms }
    }

    /// Whether it says exactly who is on which side, if it cuts links.
    pub(crate) fn names_sides(&self) -> bool {
        self.kind.cuts_links() && (self.place.count == Count::All || self.to.is_some() || self.via.is_some())
    }

    /// Whether it has to do with other faults, or with more than one member.
    pub(crate) fn is_scripted(&self) -> bool {
        self.names_sides() || self.place.count != Count::One || self.name.is_some() || self.after.is_some()
    }

    fn check_places(&self) -> Result<(), (&'static str, String)> {
        use FaultKind::{Bridge, Delay, Loss, PowerLoss, Ring};
        let name = self.kind.name();
        let is_of_all = matches!(self.kind, Ring | PowerLoss | Loss | Delay);
        if is_of_all && ![Group::Any, Group::Leader, Group::Follower].map(Place::one_of).contains(&self.place) {
            return Err(("place", format!("fault `{name}` befalls all members, and takes no `place`")));
        }
        let takes_to = self.kind.cuts_links() && !is_of_all;
        for (field, place, takes) in [("to", &self.to, takes_to), ("via", &self.via, self.kind == Bridge)] {
            match place {
                Some(_) if !takes => return Err((field, format!("fault `{name}` takes no `{field}`"))),
                Some(place) if place.count == Count::Each => return Err((field, "only `place` takes `each`".into())),
                _ => {}
            }
        }
        Ok(())
    }

    /// The rules that the types do not express: the field that breaks one, and what is allowed.
    pub(super) fn check(&self) -> Result<(), (&'static str, String)> {
        let name = self.kind.name();
        self.check_places()?;
        if self.after.is_some() && (self.per_minute.is_some() || self.at_ms.as_ref().is_some_and(|at| at.len() != 1)) {
            return Err((
                "after",
                "with `after`, a fault takes no `per_minute`, and one time in `at_ms` at most".into(),
            ));
        }
        if self.after.is_none() && self.per_minute.is_some() == self.at_ms.is_some() {
            return Err(("kind", format!("fault `{name}` takes either `per_minute` or `at_ms`")));
        }
        match (self.kind.is_instant(), &self.duration_ms) {
            (true, Some(_)) => return Err(("duration_ms", format!("fault `{name}` takes no `duration_ms`"))),
            (false, None) => return Err(("kind", format!("fault `{name}` takes a `duration_ms`"))),
            _ => {}
        }
        if let Some(flap_ms) = &self.flap_ms {
            if !self.kind.cuts_links() {
                return Err(("flap_ms", format!("fault `{name}` takes no `flap_ms`")));
            }
            if flap_ms.min < 1 {
                return Err(("flap_ms", "`flap_ms` takes 1 or more".into()));
            }
        }
        if self.per_minute.is_some_and(|span| span.max > PER_MINUTE_MAX) {
            return Err(("per_minute", format!("`per_minute` takes 0 to {PER_MINUTE_MAX}")));
        }
        if self.duration_ms.is_some_and(|span| span.max > DURATION_MS_MAX) {
            return Err(("duration_ms", format!("`duration_ms` takes 0 to {DURATION_MS_MAX}")));
        }
        match (self.kind.strengths(), &self.strength) {
            (None, None) => Ok(()),
            (None, Some(_)) => Err(("strength", format!("fault `{name}` takes no `strength`"))),
            (Some(takes), Some(span)) if takes.contains(&span.min) && takes.contains(&span.max) => Ok(()),
            (Some(takes), _) => {
                let (least, most) = takes.into_inner();
                Err(("strength", format!("fault `{name}` takes a `strength` of {least} to {most}")))
            }
        }
    }
}
