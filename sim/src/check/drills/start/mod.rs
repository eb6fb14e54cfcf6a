//! Searches [`decide`] by itself. An operator starts, stops, wipes and reconfigures the modelled hosts at random, while
//! their members ask each other and get late answers or none. The rules follow what the hosts really held.
//!
//! - **No second cluster.** A member founds one only with enough others that had no history and knew of no loss, while
//!   no host that it lists has shown a history. It never does after a peer has reported its own loss, until it has seen
//!   that all that data is gone.
//! - **No data is given up** without `--auto-replace`, or unless a quorum of the others has answered with theirs.
//! - **Nobody waits for ever.** Once all answers arrive, empty hosts that list just each other found a cluster. A
//!   cluster with a leader gets the empty member that it awaits, or that may replace itself.

mod hosts;

use std::collections::BTreeSet;

use detcd_core::start::{Action, Answer, Evidence, Report, Rule, decide};
use detcd_core::types::NodeId;

use self::hosts::{Disk, Hosts, Place, Settings, place_of, quorum};
use super::Falsifier;
use crate::prng::{below, nth, permille};

const SEARCHES: u64 = 40;
/// In each round, every member gets all answers. A loss lapses in one, and the founders agree in the next.
const CALM_ROUNDS: usize = 6;

struct Search {
    hosts: Hosts,
    draw: u64,
    /// What has happened, for the report.
    steps: Vec<String>,
}

pub(super) fn drill(draw: u64, _: &Falsifier) -> Result<(), String> {
    (0..SEARCHES).try_for_each(|number| {
        let draw = nth(draw, number);
        let count = 2 + below(draw, 4) as usize;
        let settings = Settings { listed: (0..count).collect(), token: 1, ..Settings::default() };
        let mut search = Search { hosts: Hosts::new(count, &settings), draw, steps: Vec::new() };
        search.run().map_err(|why| format!("{why}, among {count} hosts after: {}", search.steps.join("; ")))
    })
}

impl Search {
    fn below(&mut self, limit: usize) -> usize {
        self.draw = nth(self.draw, 0);
        below(self.draw, limit as u64) as usize
    }

    fn chance(&mut self, odds: u64) -> bool {
        self.draw = nth(self.draw, 0);
        permille(self.draw, odds)
    }

    fn some_hosts(&mut self) -> BTreeSet<Place> {
        let odds = [400, 700, 1_000][self.below(3)];
        self.draw = nth(self.draw, 0);
        (0..self.hosts.all.len()).filter(|place| permille(nth(self.draw, 1 + *place as u64), odds)).collect()
    }

    fn note(&mut self, place: Place, what: impl std::fmt::Display) {
        self.steps.push(format!("m{} {what}", place + 1));
    }

    fn run(&mut self) -> Result<(), String> {
        for place in self.some_hosts() {
            self.note(place, "starts");
            self.hosts.start(place);
        }
        for _ in 0..=self.below(5) {
            self.pass_time()?;
            self.operate()?;
        }
        self.settle()
    }

    /// Does one thing to some hosts, one after the other.
    fn operate(&mut self) -> Result<(), String> {
        let targets = self.some_hosts();
        let task = self.below(10);
        let settings = self.chance(400).then(|| Settings {
            listed: if self.chance(500) { targets.clone() } else { (0..self.hosts.all.len()).collect() },
            token: 1 + u64::from(self.chance(200)),
            joins: self.chance(200),
            requires_all: self.chance(200),
            replaces_itself: self.chance(300),
        });
        for place in targets {
            if let Some(settings) = &settings {
                self.note(place, format_args!("gets {settings:?}"));
                self.hosts.all[place].settings = settings.clone();
                self.hosts.all[place].is_running = false;
            }
            self.perform(task, place);
            if self.chance(600) {
                self.pass_time()?;
            }
        }
        Ok(())
    }

    fn perform(&mut self, task: usize, place: Place) {
        let cluster = self.below(self.hosts.clusters.len().max(1));
        let host = &mut self.hosts.all[place];
        let done = match (task, &host.disk) {
            (0 | 1, _) => {
                host.is_running = false;
                return self.note(place, "stops");
            }
            (2..=5, _) => {
                host.disk = Disk::Blank;
                host.knows_of_loss = false;
                "is wiped, and starts"
            }
            (6, Disk::Data(data)) if data.incarnation != 0 => {
                host.disk = Disk::RolledBack(data.clone());
                "exits as rolled back, and starts"
            }
            (7, _) if !self.hosts.clusters.is_empty() => {
                self.hosts.all[place].is_running = false;
                self.hosts.change_members(cluster, place);
                "is removed or added, and starts"
            }
            (8, _) => {
                self.hosts.force(place);
                "is forced"
            }
            _ => "starts",
        };
        self.note(place, done);
        self.hosts.start(place);
    }

    /// Lets members ask, decide and replicate in any order.
    fn pass_time(&mut self) -> Result<(), String> {
        let count = self.hosts.all.len();
        let arrives = [600, 1_000][self.below(2)];
        for _ in 0..self.below(12 * count) {
            let place = self.below(count);
            let peer = self.below(count);
            let has_arrived = self.chance(arrives);
            if self.hosts.all[place].is_running && self.hosts.peers(place).contains(&peer) {
                self.hosts.ask(place, peer, has_arrived);
            }
            let is_overdue = self.chance(100);
            self.step(place, is_overdue)?;
        }
        Ok(())
    }

    /// Lets the member at `place` do what the server does with the answers that it has. Returns the rule that applied.
    fn step(&mut self, place: Place, is_overdue: bool) -> Result<Option<Rule>, String> {
        let host = &self.hosts.all[place];
        if !host.is_running {
            return Ok(None);
        } else if let Disk::Data(_) = host.disk {
            self.hosts.bootstrap(place);
            (0..self.hosts.clusters.len()).for_each(|cluster| self.hosts.replicate(cluster));
            return Ok(None);
        }
        let peers = self.hosts.peers(place);
        let flags = &host.settings.flags(place);
        let directory = &host.directory();
        let answers = &Vec::from_iter(peers.iter().map(|peer| host.survey.answers[*peer].clone()));
        let evidence = Evidence { flags, directory, answers, is_overdue };
        if matches!(host.disk, Disk::Marked(_)) && evidence.is_all_empty() {
            let round = &Vec::from_iter(peers.iter().map(|peer| self.hosts.answer(*peer)));
            if (Evidence { answers: round, ..evidence }).is_all_empty() {
                return self.lapse(place, &peers).map(|()| None);
            }
        }
        let decision = decide(&evidence);
        let report = decision.peer.and_then(|peer| answers[peer].report());
        let action = decision.rule.action();
        if action != Action::Wait {
            self.note(place, format_args!("decides `{}`", decision.rule.name()));
        }
        match (action, report) {
            (Action::Wait, _) => {}
            (Action::Found, _) => self.found(place)?,
            (Action::Join | Action::Replace, Some(list)) => {
                let own = Report { from: decision.member.ok_or("a member joins without an ID")?, ..list.clone() };
                self.join(place, own, answers)?;
            }
            (Action::Refuse, _) => {
                let host = &mut self.hosts.all[place];
                let is_meant = report.is_some_and(|it| flags.joins || it.cluster == flags.cluster);
                let is_blank = matches!(host.disk, Disk::Blank);
                host.knows_of_loss |= is_blank && is_meant && decision.rule == Rule::Bootstrapped;
                if let Some(proof) = report
                    && evidence.proves_loss(decision)
                {
                    host.disk = Disk::Marked(proof.members.iter().map(place_of).collect());
                    // A peer may also have applied the removal of its lost member, or be restored or forced.
                    host.knows_of_loss |= is_meant || proof.incarnation & hosts::FROM_FLAGS == 0;
                }
                self.hosts.start(place);
            }
            _ => return Err(format!("m{} runs without usable data", place + 1)),
        }
        Ok(Some(decision.rule))
    }

    fn lapse(&mut self, place: Place, peers: &[Place]) -> Result<(), String> {
        self.note(place, "forgets its loss");
        let may_have_data = |peer: &&Place| !self.hosts.all[**peer].is_running || self.hosts.all[**peer].has_history();
        if let Some(peer) = peers.iter().find(may_have_data) {
            return Err(format!("a loss lapses, although m{} may have data", peer + 1));
        }
        self.hosts.all[place].disk = Disk::Blank;
        self.hosts.all[place].knows_of_loss = false;
        Ok(())
    }

    fn found(&mut self, place: Place) -> Result<(), String> {
        let host = &mut self.hosts.all[place];
        let settings = &host.settings;
        let needed = if settings.requires_all { settings.listed.len() } else { quorum(settings.listed.len()) };
        let innocent = 1 + host.survey.innocent.len();
        ensure!(matches!(host.disk, Disk::Blank) && !settings.joins, "a member that may not found a cluster does");
        ensure!(!host.knows_of_loss, "a member founds a cluster after it was told that it has lost its data");
        ensure!(host.survey.witnesses.is_empty(), "a member founds a cluster beside a peer that has shown its data");
        ensure!(innocent >= needed, "{innocent} empty members found a cluster that needs {needed}");
        host.disk = Disk::Data(settings.genesis(place));
        Ok(())
    }

    fn join(&mut self, place: Place, own: Report, answers: &[Answer]) -> Result<(), String> {
        let host = &mut self.hosts.all[place];
        let entry = own.member(own.from).ok_or("a member joins under an ID that is not listed")?;
        ensure!(place_of(entry) == place, "a member takes the ID of another host");
        ensure!(!entry.has_started || host.settings.replaces_itself, "a member replaces itself without the flag");
        if let Disk::RolledBack(data) = &host.disk {
            let voters = own.members.iter().filter(|member| member.has_started).count();
            let intact = answers.iter().filter_map(Answer::report).filter(|it| it.incarnation == data.incarnation);
            ensure!(host.settings.replaces_itself, "a member gives up its data without the flag");
            ensure!(intact.count() >= quorum(voters), "a member gives up its data, which no quorum has");
        }
        host.disk = Disk::Data(own);
        host.knows_of_loss = false;
        Ok(())
    }

    /// Restarts the members that run, lets all their answers arrive, and looks for one that waits without a reason.
    fn settle(&mut self) -> Result<(), String> {
        let running = Vec::from_iter((0..self.hosts.all.len()).filter(|place| self.hosts.all[*place].is_running));
        self.steps.push("all answers arrive".into());
        running.iter().for_each(|place| self.hosts.start(*place));
        let mut rules = vec![None; self.hosts.all.len()];
        for place in running.iter().copied().cycle().take(CALM_ROUNDS * running.len()) {
            self.hosts.peers(place).into_iter().for_each(|peer| self.hosts.ask(place, peer, true));
            rules[place] = self.step(place, false)?;
        }
        for place in running {
            if let Some((rule, why)) = rules[place].zip(self.why_it_must_run(place)) {
                return Err(format!("m{} stays at `{}`, although {why}", place + 1, rule.name()));
            }
        }
        Ok(())
    }

    fn why_it_must_run(&self, place: Place) -> Option<&'static str> {
        let all = &self.hosts.all;
        let host = &all[place];
        if matches!(host.disk, Disk::Data(_) | Disk::RolledBack(_)) {
            return None;
        }
        let is_new = |other: &hosts::Host| {
            let has_no_data = match &other.disk {
                Disk::Blank | Disk::Marked(_) => true,
                Disk::Data(data) => data.incarnation == 0 && data.cluster == host.settings.cluster(),
                Disk::RolledBack(_) => false,
            };
            other.is_running && has_no_data && other.settings == host.settings
        };
        let listed = || host.settings.listed.iter().map(|other| &all[*other]);
        let may_forget = all.iter().all(is_new) || listed().all(|other| !other.knows_of_loss);
        if !host.settings.joins && listed().all(is_new) && may_forget {
            return Some("the hosts that it lists have no history, and have the same flags");
        }
        // Which of several clusters a member joins is a guess.
        let lists = Vec::from_iter(self.hosts.peers(place).into_iter().filter_map(|peer| all[peer].member()));
        let list = lists.first().filter(|first| lists.iter().all(|it| it.incarnation == first.incarnation))?;
        let newest = self.hosts.clusters.iter().find(|it| it.incarnation == list.incarnation)?;
        let own = newest.members.iter().find(|member| place_of(member) == place)?;
        let is_current = lists.iter().any(|it| newest.member(it.from).is_some());
        let is_meant = host.settings.joins || newest.cluster == host.settings.cluster() || own.name.is_empty();
        let may_join = !own.has_started || host.settings.replaces_itself;
        let has_leader = self.hosts.leader_of(newest) != NodeId(0);
        (has_leader && is_current && is_meant && may_join).then_some("a cluster with a leader awaits it")
    }
}
