//! The `[server.operator]` section: the procedures of the manual, and the mistakes that are made in them.

use serde::{Deserialize, Serialize};

use super::bounds::Broken;
use super::section::{Value, choices, section};
use super::sequence::HostStep;
use super::{FaultKind, Field, Scenario};

choices! {
    /// A procedure of `docs/server/operating.md` or `docs/server/recovery.md`.
    pub enum Procedure in "operator" {
        /// Add a voter, or add a learner and promote it.
        Grow = "grow",
        /// Remove a member, which then exits.
        Shrink = "shrink",
        /// Remove a member that has lost its volume, add it again, and start it with `existing`.
        Replace = "replace",
        /// The same, but the member keeps restarting with its `new` flags, as in a StatefulSet.
        ReplacePod = "replace-pod",
        /// Restart a member that has lost its volume. It must exit, and is then replaced.
        LoseVolume = "lose-volume",
        /// Restart a member that has lost its volume, with `--auto-replace`. It must rejoin under its member ID.
        AutoReplace = "auto-replace",
        /// Restore a backup on all members.
        Restore = "restore",
        /// Restore a backup on one member, and start the others empty, with `existing`.
        RestoreOne = "restore-one",
        /// Force a new cluster on one survivor, and add members to it.
        Force = "force",
        /// Restart one member after the other.
        Restart = "restart",
        /// Upgrade a cluster that started on an older release under `--hold-cluster-version`, then roll back or
        /// finalize.
        Upgrade = "upgrade",
        /// Restart all members at once, in any order. A minority may have lost a volume, and has `--auto-replace`.
        RestartAll = "restart-all",
        /// Start a new member with `--auto-join`.
        AutoJoin = "auto-join",
        /// Restart all members at other peer URLs, and update the member list.
        Move = "move",
        /// Bootstrap an empty cluster at addresses of the present one, of which one member then returns.
        Reinstall = "reinstall",
        /// Install a cluster with `--statefulset`, then scale it, roll back, reinstall it and lose volumes.
        StatefulSet = "stateful-set",
        /// Roll back one disk or all, to snapshots of different moments. Replace the members that then refuse to run.
        RollBack = "roll-back",
        /// Boot a copy of a member's disk on another machine, and forget it while the member reboots.
        CloneMember = "clone",
        /// Bootstrap a cluster with another token on one member's machine and two new ones, beside the other members.
        ReuseHost = "reuse-host",
    }
}

choices! {
    /// A mistake in a [`Procedure`].
    pub enum Mistake in "operator" {
        /// A member of a grown or restored cluster loses its volume, and restarts with flags that list only itself.
        StaleFlags = "stale-flags",
        /// A member starts before it is added, is promoted before it starts, or is added before its predecessor is
        /// removed. An upgrade is finalized too early.
        WrongOrder = "wrong-order",
        /// An addition, promotion, removal or restore is repeated, or `--force-new-cluster` stays in the flags.
        RepeatedStep = "repeated-step",
        /// A restore or the first start of a member ends in a crash or a SIGTERM.
        InterruptedStep = "interrupted-step",
        /// A member is added with a peer URL at which nothing listens, and removed again.
        MistypedUrl = "mistyped-url",
        /// After a restore or a force, former members start with their old data. If they have a quorum, they remove
        /// the others.
        OldMembers = "old-members",
        /// The survivor's volume is attached to the machine of another member before the force.
        MovedVolume = "moved-volume",
        /// In a rolling reboot, each volume is mounted after its member has replaced itself.
        LateMount = "late-mount",
        /// The lost volume of a member that has replaced itself is attached again.
        OldVolume = "old-volume",
        /// Two of five members, which are a majority of their `--initial-cluster`, start first and empty.
        LostFounders = "lost-founders",
        /// A sole member is scaled to three by starting two empty ones with `new`.
        ScaleWithNew = "scale-with-new",
        /// Before a force, an empty member waits to replace itself. Afterwards it adds itself with that directory.
        WaitingReplacement = "waiting-replacement",
        /// One of three members restores an older backup than the others.
        OlderBackup = "older-backup",
    }
}

choices! {
    /// How a cluster is installed.
    pub enum Layout in "layout" {
        /// All members start together, with the same list.
        Compose = "compose",
        /// The first starts alone. Each other is added, and lists only itself and those before it.
        Kubeadm = "kubeadm",
        /// Each starts alone, and is then emptied and started with the whole list.
        Debian = "debian",
    }
}

section! {
    /// The `[server.operator]` section. With it, an operator takes the scenario's steps. If there are none, it performs
    /// one procedure after the other until the fault phase ends.
    pub struct OperatorSpec {
        /// The procedures that are drawn. The default is all.
        procedures: Vec<Procedure> = Procedure::ALL.to_vec();
        /// The mistakes that are drawn. The default is all.
        mistakes: Vec<Mistake> = Mistake::ALL.to_vec();
        /// Out of 1,000 opportunities for a mistake, in how many it is made.
        mistakes_permille: u32 = 350, 0..=1_000;
        /// An operator's steps in the spelling of 0.5.0. They are translated into `steps`.
        sequence: Vec<HostStep> = Vec::new();
        /// Draws the steps of each seed, which begin with an installation in one of these layouts.
        layouts: Vec<Layout> = Vec::new();
    }
}

impl Value for Option<OperatorSpec> {}

/// The faults under which every procedure must still complete.
const FAULTS: [FaultKind; 4] = [FaultKind::Restart, FaultKind::Crash, FaultKind::Kill, FaultKind::Delay];

impl Scenario {
    pub(crate) fn operator(&self) -> Option<&OperatorSpec> {
        self.server.as_ref()?.operator.as_ref()
    }

    /// Returns whether an operator takes written or drawn steps.
    #[doc(hidden)]
    pub fn has_operator_steps(&self) -> bool {
        self.operator().is_some_and(|it| self.steps.len() + it.sequence.len() + it.layouts.len() > 0)
    }

    /// Returns whether the steps need `[server.operator]`, which is missing. The core level has a `wipe` of its own.
    pub(super) fn lacks_operator(&self) -> bool {
        let is_excluded = self.server.as_ref().is_some_and(|it| it.operator.is_some() || it.overload.is_some())
            || self.program.is_some()
            || self.releases.is_some();
        let wipes_servers = || self.server.is_some() && self.step_fault_kinds().any(|kind| kind == FaultKind::Wipe);
        !is_excluded && (self.commands().any(|(_, command)| command.needs_operator()) || wipes_servers())
    }
}

impl OperatorSpec {
    /// Validates the section, and the parts of `scenario` that it excludes.
    pub(super) fn check(&self, scenario: &Scenario) -> Result<(), Broken> {
        if self.procedures.is_empty() {
            return Err(("procedures", "`procedures` must name at least one procedure".into()));
        }
        if !self.sequence.is_empty() && !scenario.steps.is_empty() {
            return Err(("sequence", "`sequence` is another spelling of `steps`, and so excludes them".into()));
        }
        if self.sequence.len() + scenario.steps.len() > 0 && !self.layouts.is_empty() {
            return Err(("layouts", "`layouts` draws steps, and so excludes `steps` and `sequence`".into()));
        }
        if let Some(host) =
            self.sequence.iter().flat_map(HostStep::machines).find(|it| it.number() > scenario.nodes.min)
        {
            return Err(("sequence", format!("there is no host {host}; `nodes` is their number")));
        }
        if scenario.has_operator_steps() && scenario.faults.iter().flatten().next().is_some() {
            return Err(("faults", "an operator's steps exclude `faults`".into()));
        }
        if scenario.swarm || scenario.users.is_some() {
            return Err(("operator", "`[server.operator]` excludes `swarm` and `[users]`".into()));
        }
        scenario.faults.iter().flatten().find(|fault| !FAULTS.contains(&fault.kind)).map_or(Ok(()), |fault| {
            let (name, allowed) = (fault.kind.name(), FAULTS.map(FaultKind::name).join(", "));
            Err(("kind", format!("fault `{name}` is not supported with `[server.operator]`; expected: {allowed}")))
        })
    }
}
