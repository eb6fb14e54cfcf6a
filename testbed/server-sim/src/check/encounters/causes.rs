//! Which faults keep which member from serving, and when. A fault that strikes elsewhere at the same time is no cause.
//!
//! A fault hinders a member if it strikes that member or its leader, cuts the link between them, or helps to take the
//! leader's quorum. The member stays hindered until it follows the newest leader again, and has caught up.

use detcd_core::{NodeStatus, Role};
use detcd_sim::faults::{Episode, Links};
use detcd_sim::history::Nanos;
use detcd_sim::machine::MachineId;
use detcd_sim::scenario::FaultKind::SyncStall;
use detcd_sim::scenario::FaultKind::{self, ConnectionStall, DiskStall, LeaderChange, Pause, Restart};
use detcd_sim::scenario::kinds::Victim;
use detcd_sim::sorted::{SortedMap, SortedSet};

use crate::event::{Mishap, MishapKind};

/// How a fault can get at a program.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reach {
    /// The testbed aims it at a call, a watch, a lease or the program, and reports that.
    Aimed,
    /// It cuts the clients off from its member.
    Clients,
    /// Its member's timers fire at the wrong time.
    Clock,
    /// Its member may be slow, or refuse calls.
    Slows,
    /// Likewise, and it breaks connections of its member, of which the program may have some.
    Connections,
    /// Its member's writes cannot complete.
    Stalls,
    /// It cuts links between members.
    Links,
    /// Its member's process stands still.
    Freezes,
    /// Its member's process ends.
    Stops,
}

impl Reach {
    fn of(kind: FaultKind) -> Reach {
        match (kind.victim(), kind) {
            (_, LeaderChange) => Reach::Slows,
            (Victim::Calls | Victim::Program, _) => Reach::Aimed,
            (Victim::Clients, _) => Reach::Clients,
            (Victim::Clock, _) => Reach::Clock,
            (Victim::Connections, _) => Reach::Connections,
            (Victim::Links, _) => Reach::Links,
            (Victim::Disk, DiskStall | SyncStall) => Reach::Stalls,
            (Victim::Cpu, Pause) => Reach::Freezes,
            (Victim::Process | Victim::Data(_), _) => Reach::Stops,
            (Victim::Disk, _) if kind.is_fatal_on_disk() => Reach::Stops,
            (Victim::Cpu | Victim::Disk | Victim::Memory | Victim::Keys | Victim::Values, _) => Reach::Slows,
            (Victim::Messages | Victim::Names | Victim::Certificate, _) => Reach::Slows,
        }
    }

    /// Returns whether a member that it hinders cannot make progress.
    pub fn blocks(self) -> bool {
        matches!(self, Reach::Stalls | Reach::Links | Reach::Freezes | Reach::Stops)
    }
}

/// One strike.
pub(super) struct Fault {
    pub episode: Episode,
    pub machine: Option<MachineId>,
    pub reach: Reach,
    cut: Links,
    pub from: Nanos,
    pub to: Option<Nanos>,
    /// Whether it has had its effect on the members. Without that, it is no cause of what they do.
    has_hit_members: bool,
}

impl Fault {
    pub fn overlaps(&self, from: Nanos, to: Nanos) -> bool {
        self.from <= to && self.to.is_none_or(|end| from <= end)
    }

    pub fn strikes(&self, machine: MachineId) -> bool {
        self.episode.kind == LeaderChange || self.machine.is_none_or(|own| own == machine)
    }

    /// Returns whether `member` cannot count on `peer`.
    fn separates(&self, member: MachineId, peer: MachineId) -> bool {
        match self.reach {
            Reach::Links => self.cut.contains(&(member, peer)) || self.cut.contains(&(peer, member)),
            _ => self.strikes(peer),
        }
    }
}

/// A time in which a fault has hindered a member.
struct Span {
    index: usize,
    machine: MachineId,
    from: Nanos,
    to: Nanos,
}

#[derive(Default)]
pub(super) struct Causes {
    /// By their indexes, all strikes so far.
    pub faults: SortedMap<usize, Fault>,
    /// The indexes of those that can hinder members now.
    active: SortedSet<usize>,
    /// The restarts whose process has not exited yet. It looks healthy while it drains, which may outlast the fault.
    draining: SortedSet<usize>,
    /// The status of each member whose process runs.
    statuses: SortedMap<MachineId, Option<NodeStatus>>,
    /// By fault and member, the start of each span that has not ended.
    open: SortedMap<(usize, MachineId), Nanos>,
    spans: Vec<Span>,
}

/// Recording.
impl Causes {
    pub fn start(&mut self, now: Nanos, index: usize, episode: Episode, machine: Option<MachineId>, cut: Links) {
        let reach = Reach::of(episode.kind);
        let fault = Fault { episode, machine, reach, cut, from: now, to: None, has_hit_members: false };
        // A partition that flaps starts more than once.
        self.faults.entry(index).or_insert(fault).to = None;
        if !matches!(reach, Reach::Aimed | Reach::Clients) {
            self.active.insert(index);
        }
        if episode.kind == Restart {
            self.draining.insert(index);
        }
        self.update(now);
    }

    pub fn end(&mut self, now: Nanos, index: usize) {
        self.faults.get_mut(&index).into_iter().for_each(|fault| fault.to = Some(now));
        if !self.draining.contains(&index) {
            self.active.remove(&index);
        }
        self.update(now);
    }

    /// Notes the status of a member after a step, or that its process has ended.
    pub fn set_status(&mut self, now: Nanos, machine: MachineId, status: Option<NodeStatus>) {
        self.statuses.insert(machine, status);
        let has_exited = |index: &usize| status.is_none() && self.faults[index].strikes(machine);
        for index in Vec::from_iter(self.draining.iter().copied().filter(has_exited)) {
            self.draining.remove(&index);
            if self.faults[&index].to.is_some() {
                self.active.remove(&index);
            }
        }
        self.update(now);
    }

    /// Notes that the strike with this index has had its effect on the members.
    pub fn confirm(&mut self, index: usize) {
        self.faults.get_mut(&index).into_iter().for_each(|fault| fault.has_hit_members = true);
    }

    fn update(&mut self, now: Nanos) {
        if self.is_calm() {
            return;
        }
        let pairs = self.active.iter().flat_map(|index| self.statuses.keys().map(move |machine| (*index, *machine)));
        let hindered = Vec::from_iter(pairs.filter(|(index, machine)| self.hinders(&self.faults[index], *machine)));
        let is_over = |key: &&(usize, MachineId)| !hindered.contains(key) && self.has_recovered(key.1);
        for (index, machine) in Vec::from_iter(self.open.keys().filter(is_over).copied()) {
            let from = self.open.remove(&(index, machine)).expect("it was there above");
            self.spans.push(Span { index, machine, from, to: now });
        }
        for key in hindered {
            self.open.entry(key).or_insert(now);
        }
    }

    fn running(&self) -> impl Iterator<Item = (MachineId, &NodeStatus)> {
        self.statuses.iter().filter_map(|(machine, status)| Some((*machine, status.as_ref()?)))
    }

    fn hinders(&self, fault: &Fault, machine: MachineId) -> bool {
        let followed = self.statuses[&machine].map(|status| status.leader).filter(|id| id.0 != 0);
        let leader = self.running().find(|(_, status)| Some(status.member) == followed).map_or(machine, |it| it.0);
        if fault.separates(machine, machine) || fault.separates(machine, leader) {
            return true;
        }
        let peers = || self.statuses.keys().copied().filter(|peer| *peer != leader);
        let takes = |fault: &Fault, peer| fault.reach != Reach::Clock && fault.separates(leader, peer);
        let is_left = |peer: &MachineId| !self.active.iter().any(|index| takes(&self.faults[index], *peer));
        let has_quorum = 2 * (1 + peers().filter(is_left).count()) > self.statuses.len();
        !has_quorum && peers().any(|peer| takes(fault, peer))
    }

    fn has_recovered(&self, machine: MachineId) -> bool {
        let leaders = self.running().map(|(_, status)| status).filter(|status| status.role == Role::Leader);
        let both = self.statuses[&machine].zip(leaders.max_by_key(|status| status.term));
        both.is_some_and(|(own, leader)| own.leader == leader.member && own.applied >= leader.commit)
    }
}

/// Queries. Each returns the indexes of faults. There are several if they are equally to blame, as for a lost quorum.
impl Causes {
    /// Returns whether no fault can hinder a member now.
    pub fn is_calm(&self) -> bool {
        self.active.is_empty() && self.open.is_empty()
    }

    /// Returns the machines on which a member has been started.
    pub fn machines(&self) -> impl Iterator<Item = MachineId> {
        self.statuses.keys().copied()
    }

    fn hindering(&self, machine: MachineId, from: Nanos, to: Nanos) -> impl Iterator<Item = (usize, &Fault)> {
        let ended = self.spans.iter().filter(move |it| it.machine == machine && it.from <= to && from <= it.to);
        let open = self.open.iter().filter(move |((_, own), since)| *own == machine && **since <= to);
        let indexes = ended.map(|span| span.index).chain(open.map(|((index, _), _)| *index));
        indexes.map(|index| (index, &self.faults[&index])).filter(|(_, fault)| fault.has_hit_members)
    }

    /// Returns the faults that `fit`, and have hindered `machine` between `from` and `to`. One that was active then
    /// outranks one that had ended, and one that blocks outranks one that slows.
    pub fn at_member(&self, machine: MachineId, from: Nanos, to: Nanos, fits: impl Fn(&Fault) -> bool) -> Vec<usize> {
        let rank = |it: &Fault| (it.reach != Reach::Clock, it.overlaps(from, to), it.reach.blocks());
        let fitting = self.hindering(machine, from, to).filter(|(_, fault)| fits(fault));
        highest(fitting.map(|(index, fault)| (rank(fault), index)))
    }

    /// Returns the faults that `fit`, and have hindered any member between `from` and `to`.
    pub fn anywhere(&self, from: Nanos, to: Nanos, fits: impl Fn(&Fault) -> bool) -> Vec<usize> {
        let all = self.statuses.keys().flat_map(|machine| self.hindering(*machine, from, to));
        highest(all.filter(|(_, fault)| fits(fault)).map(|(index, _)| ((), index)))
    }

    /// Returns the faults that have done this to a connection at the time `at`.
    pub fn of_mishap(&self, at: Nanos, mishap: &Mishap) -> Vec<usize> {
        let &Mishap { machine, kind, opened_at, trap, is_routed, .. } = mishap;
        // A host that was lost resets a connection only when it is back.
        let since = if kind == MishapKind::Broken { opened_at } else { at };
        let stops = self.at_member(machine, since, at, |it| it.reach == Reach::Stops && it.strikes(machine));
        let rank = |(index, fault): (&usize, &Fault)| {
            let is_active = fault.overlaps(at, at);
            let is_sprung = trap == Some(fault.episode.id) && fault.strikes(machine);
            let rank = match fault.reach {
                Reach::Connections if is_sprung && (is_active || fault.episode.kind != ConnectionStall) => 4,
                Reach::Stops if stops.contains(index) => 3,
                Reach::Clients if is_active && fault.strikes(machine) && !is_routed => 2,
                Reach::Freezes if is_active && fault.strikes(machine) && kind == MishapKind::Stalled => 2,
                // The clients are in a region that the partition has cut off.
                Reach::Links if is_active && !is_routed => 1,
                _ => return None,
            };
            fault.has_hit_members.then_some((rank, *index))
        };
        highest(self.faults.iter().filter_map(rank))
    }
}

/// Returns the indexes that have the highest rank, the latest fault first.
fn highest<Rank: Ord + Copy>(ranked: impl Iterator<Item = (Rank, usize)>) -> Vec<usize> {
    let mut all = Vec::from_iter(ranked);
    all.sort_unstable_by(|one, other| other.cmp(one));
    all.dedup();
    all.iter().take_while(|(rank, _)| *rank == all[0].0).map(|(_, index)| *index).collect()
}
