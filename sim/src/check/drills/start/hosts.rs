//! A model of hosts that start members: their flags and disks, what they answer, and the clusters that they form.
//! Raft is left out. A cluster whose quorum runs has a leader, and its running members know its newest member list.

use std::collections::BTreeSet;

use detcd_core::start::{Answer, Directory, Flags, Listed, Remains, Report};
use detcd_core::types::{ClusterId, NodeId};
use detcd_core::voters::BINDINGS_SINCE;

/// The bits of an incarnation ID that say that the cluster binds directories, and that it began from flags.
const BINDS: u64 = 1 << 56;
pub(super) const FROM_FLAGS: u64 = 1 << 57;

/// A host's place in [`Hosts::all`].
pub(super) type Place = usize;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Settings {
    /// `--initial-cluster`, which includes the host.
    pub listed: BTreeSet<Place>,
    pub token: u64,
    pub joins: bool,
    pub requires_all: bool,
    pub replaces_itself: bool,
}

#[derive(Clone, Debug, Default)]
pub(super) enum Disk {
    #[default]
    Blank,
    /// Only the marker of a loss, with the other hosts of the list that proved it.
    Marked(BTreeSet<Place>),
    /// A member's data. It has no history until a quorum of its founders has run.
    Data(Report),
    /// Data with which the member has exited as rolled back.
    RolledBack(Report),
}

/// A process that has yet to decide how it starts.
#[derive(Clone, Debug, Default)]
pub(super) struct Survey {
    /// The last answer of each host.
    pub answers: Vec<Answer>,
    /// The hosts that had no history, and knew of no loss, when they last answered.
    pub innocent: BTreeSet<Place>,
    /// The hosts that had a history when they last answered.
    pub witnesses: BTreeSet<Place>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Host {
    pub settings: Settings,
    pub disk: Disk,
    pub is_running: bool,
    pub survey: Survey,
    /// Whether its member was refused by the cluster that its flags mean, and has not seen all that data gone since.
    pub knows_of_loss: bool,
}

pub(super) struct Hosts {
    pub all: Vec<Host>,
    /// The newest member list of each cluster that has had a quorum.
    pub clusters: Vec<Report>,
    last_id: u64,
}

pub(super) fn quorum(voters: usize) -> usize {
    voters / 2 + 1
}

fn name(place: Place) -> String {
    format!("m{}", place + 1)
}

fn unstarted(place: Place, id: NodeId) -> Listed {
    Listed { id, name: name(place), peer_urls: vec![name(place)], ..Listed::default() }
}

pub(super) fn place_of(member: &Listed) -> Place {
    member.peer_urls[0][1..].parse::<Place>().expect("a URL is a name") - 1
}

impl Settings {
    pub fn cluster(&self) -> ClusterId {
        ClusterId(self.listed.iter().fold(self.token << 8, |id, place| id | 1 << place))
    }

    fn member(&self, place: Place) -> NodeId {
        NodeId((self.token << 8) + place as u64 + 1)
    }

    /// Returns the state with which the host at `place` would found a cluster.
    pub fn genesis(&self, place: Place) -> Report {
        let members = Vec::from_iter(self.listed.iter().map(|it| unstarted(*it, self.member(*it))));
        let applied = members.len() as u64;
        Report { cluster: self.cluster(), version: 1, from: self.member(place), applied, members, ..Report::default() }
    }

    pub fn flags(&self, place: Place) -> Flags {
        Flags {
            name: name(place),
            peer_urls: vec![name(place)],
            cluster: self.cluster(),
            member: self.member(place),
            founders: self.listed.len(),
            known_peers: self.listed.iter().copied().filter(|it| *it != place).map(name).collect(),
            joins: self.joins,
            requires_all: self.requires_all,
            replaces_itself: self.replaces_itself,
            ..Flags::default()
        }
    }
}

impl Host {
    pub fn has_history(&self) -> bool {
        matches!(&self.disk, Disk::Data(data) | Disk::RolledBack(data) if data.incarnation != 0)
    }

    pub fn directory(&self) -> Directory {
        match &self.disk {
            Disk::Blank => Directory::Empty,
            Disk::Marked(_) => Directory::Lost,
            Disk::Data(_) => Directory::Data,
            Disk::RolledBack(data) => {
                Directory::RolledBack(Remains { incarnation: Some(data.incarnation), directory: None })
            }
        }
    }

    /// Returns the member's state, if it runs with data.
    pub fn member(&self) -> Option<&Report> {
        match &self.disk {
            Disk::Data(data) if self.is_running => Some(data),
            _ => None,
        }
    }
}

impl Hosts {
    pub fn new(count: usize, settings: &Settings) -> Hosts {
        let host = Host { settings: settings.clone(), ..Host::default() };
        Hosts { all: vec![host; count], clusters: Vec::new(), last_id: 1 << 16 }
    }

    fn new_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    pub fn start(&mut self, place: Place) {
        self.all[place].survey = Survey { answers: vec![Answer::Pending; self.all.len()], ..Survey::default() };
        self.all[place].is_running = true;
    }

    /// Returns the hosts that the member at `place` asks.
    pub fn peers(&self, place: Place) -> Vec<Place> {
        let host = &self.all[place];
        let mut peers = host.settings.listed.clone();
        match &host.disk {
            Disk::Marked(former) => peers.extend(former),
            Disk::RolledBack(data) => peers.extend(data.members.iter().map(place_of)),
            Disk::Blank | Disk::Data(_) => {}
        }
        peers.into_iter().filter(|peer| *peer != place).collect()
    }

    /// Returns what the host at `place` answers now.
    pub fn answer(&self, place: Place) -> Answer {
        let Host { settings, disk, is_running, .. } = &self.all[place];
        match disk {
            _ if !is_running => Answer::Silent,
            Disk::Blank => {
                Answer::Empty { member: settings.member(place), founds: (!settings.joins).then(|| settings.cluster()) }
            }
            Disk::Marked(_) => Answer::Emptied,
            Disk::RolledBack(_) => Answer::Unready,
            Disk::Data(data) => Answer::Report(Report { leader: self.leader_of(data), ..data.clone() }),
        }
    }

    /// Lets the member at `place` ask `peer`. The request fails unless it `arrives`.
    pub fn ask(&mut self, place: Place, peer: Place, arrives: bool) {
        let answer = if arrives { self.answer(peer) } else { Answer::Silent };
        let has_history = self.all[peer].has_history();
        let is_innocent = !has_history && !self.all[peer].knows_of_loss;
        let survey = &mut self.all[place].survey;
        survey.innocent.remove(&peer);
        if answer == Answer::Silent {
            survey.answers[peer] = survey.answers[peer].after_silence();
            return;
        }
        survey.answers[peer] = answer;
        survey.innocent.extend(is_innocent.then_some(peer));
        survey.witnesses.remove(&peer);
        survey.witnesses.extend(has_history.then_some(peer));
    }

    /// Returns the hosts of the listed members that run with the data of that cluster.
    fn running(&self, list: &Report) -> Vec<Place> {
        let runs = |member: &&Listed| {
            self.all[place_of(member)].member().is_some_and(|it| it.is_from(member.id, list.cluster, list.incarnation))
        };
        list.members.iter().filter(runs).map(place_of).collect()
    }

    /// Returns the leader of the cluster to which `data` belongs, or 0.
    pub fn leader_of(&self, data: &Report) -> NodeId {
        let Some(list) = self.clusters.iter().find(|it| it.incarnation == data.incarnation) else { return NodeId(0) };
        let running = self.running(list);
        match running.first().and_then(|first| self.all[*first].member()) {
            Some(first) if running.len() >= quorum(list.members.len()) => first.from,
            _ => NodeId(0),
        }
    }

    /// Gives an incarnation ID to the founders of the member at `place`, if a quorum of them runs.
    pub fn bootstrap(&mut self, place: Place) {
        let Some(genesis) = self.all[place].member().filter(|it| it.incarnation == 0).cloned() else { return };
        let founders = self.running(&genesis);
        if founders.len() >= quorum(genesis.members.len()) {
            self.begin_history(genesis, FROM_FLAGS, &founders);
        }
    }

    /// Forces a new cluster from the member at `place`.
    pub fn force(&mut self, place: Place) {
        let Some(mut own) = self.all[place].member().filter(|it| it.incarnation != 0).cloned() else { return };
        own.members.retain(|member| member.id == own.from);
        self.begin_history(own, 0, &[place]);
    }

    fn begin_history(&mut self, state: Report, origin: u64, members: &[Place]) {
        let incarnation = self.new_id() | BINDS | origin;
        self.clusters.push(Report { incarnation, version: BINDINGS_SINCE, has_writes: true, ..state });
        for place in members {
            if let Disk::Data(data) = &mut self.all[*place].disk {
                data.incarnation = incarnation;
            }
        }
        self.replicate(self.clusters.len() - 1);
    }

    /// If a cluster has a leader, records which members have started, and tells them the newest list.
    pub fn replicate(&mut self, cluster: usize) {
        let mut list = self.clusters[cluster].clone();
        if self.leader_of(&list) == NodeId(0) {
            return;
        }
        // A founder that has missed the first quorum catches up.
        for member in list.members.iter().filter(|member| !member.has_started) {
            if let Host { disk: Disk::Data(data), is_running: true, .. } = &mut self.all[place_of(member)]
                && data.is_from(member.id, list.cluster, 0)
            {
                data.incarnation = list.incarnation;
            }
        }
        let running = self.running(&list);
        for member in list.members.iter_mut().filter(|it| !it.has_started && running.contains(&place_of(it))) {
            *member = Listed { has_started: true, directory: self.new_id(), ..unstarted(place_of(member), member.id) };
        }
        list.applied += 1;
        for place in running {
            if let Disk::Data(data) = &mut self.all[place].disk {
                *data = Report { from: data.from, ..list.clone() };
            }
        }
        self.clusters[cluster] = list;
    }

    /// If a cluster has a leader, removes the member at `place`, or adds one if there is none.
    pub fn change_members(&mut self, cluster: usize, place: Place) {
        let added = Listed { name: String::new(), ..unstarted(place, NodeId(self.new_id())) };
        let mut list = self.clusters[cluster].clone();
        let running = self.running(&list);
        if self.leader_of(&list) == NodeId(0) || running.contains(&place) {
            return;
        }
        match list.members.iter().position(|member| place_of(member) == place) {
            Some(at) => drop(list.members.remove(at)),
            None => list.members.push(added),
        }
        list.applied += 1;
        for place in running {
            if let Disk::Data(data) = &mut self.all[place].disk {
                *data = Report { from: data.from, ..list.clone() };
            }
        }
        self.clusters[cluster] = list;
    }
}
