//! Draws an operator's steps: an installation, and then a few tasks.
//!
//! A task does one thing to some hosts, in turn or at once. The choices are independent. A wipe is the most frequent
//! task, because only an empty member has to decide how it starts.

use crate::machine::MachineId;
use crate::prng::{below, nth};
use crate::scenario::steps::{Act, Operation, Setting};
use crate::scenario::{Layout, Step};

/// What a task does to a host that it has stopped, before it starts it again.
const TASKS: [&[Act]; 9] = [
    &[],
    &[Act::Wipe],
    &[Act::Wipe],
    &[Act::Wipe],
    &[Act::RollBack],
    &[Act::Copy],
    &[Act::Restore],
    &[Act::Force],
    &[Act::Remove, Act::Wipe, Act::Add],
];

struct Drawing {
    hosts: Vec<MachineId>,
    /// The host whose disk the current task copies.
    source: MachineId,
    draw: u64,
    steps: Vec<Step>,
}

/// Draws the steps for `nodes` hosts in one of `layouts`. They end with all services started.
pub(super) fn draw(draw: u64, layouts: &[Layout], nodes: usize) -> Vec<Step> {
    let steps = vec![Step::doing("wipe all".into())];
    let mut drawing = Drawing { hosts: MachineId::first(nodes).collect(), source: MachineId::at(0), draw, steps };
    let layout = drawing.pick(layouts);
    drawing.install(layout);
    drawing.steps.push(Step::doing("image all".into()));
    let hosts = drawing.shuffled();
    drawing.each(Act::Backup, &hosts[..1]);
    drawing.steps.push(Step::doing("sleep 2s".into()));
    (0..drawing.pick(&[1, 2, 3])).for_each(|_| drawing.task());
    drawing.steps
}

impl Drawing {
    fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        self.draw = nth(self.draw, 0);
        choices[below(self.draw, choices.len() as u64) as usize].clone()
    }

    fn shuffled(&mut self) -> Vec<MachineId> {
        self.draw = nth(self.draw, 0);
        let mut hosts = self.hosts.clone();
        hosts.sort_by_key(|host| nth(self.draw, 1 + host.word()));
        hosts
    }

    fn each(&mut self, act: Act, hosts: &[MachineId]) {
        self.each_with(act, hosts, &[]);
    }

    fn each_with(&mut self, act: Act, hosts: &[MachineId], settings: &[Setting]) {
        let source = (act == Act::Copy).then_some(self.source);
        for host in hosts.iter().copied() {
            let takes_flags = [Act::Start, Act::Restore, Act::Force].contains(&act);
            let settings = if takes_flags { settings.to_vec() } else { Vec::new() };
            self.steps.push(Step::attempting(&Operation { source, settings, ..Operation::new(act, host) }));
        }
    }

    fn wait_for(&mut self, hosts: &[MachineId]) {
        self.steps.extend(hosts.iter().copied().map(Step::waiting_for));
    }

    fn pause(&mut self) {
        let limit_ms = self.pick(&[500, 8_000]);
        self.steps.push(Step::doing(format!("sleep {}ms", below(nth(self.draw, 1), limit_ms))));
    }

    fn install(&mut self, layout: Layout) {
        let hosts = self.hosts.clone();
        for (place, host) in hosts.chunks(1).enumerate() {
            match layout {
                Layout::Compose => self.each(Act::Start, host),
                Layout::Debian => self.each_with(Act::Start, host, &[Setting::List(host.to_vec())]),
                Layout::Kubeadm => {
                    self.each(Act::Add, if place > 0 { host } else { &[] });
                    self.each_with(
                        Act::Start,
                        host,
                        &[Setting::List(hosts[..=place].to_vec()), Setting::Joins(place > 0)],
                    );
                    self.wait_for(host);
                }
            }
        }
        if layout == Layout::Debian {
            self.wait_for(&hosts);
            for host in hosts.chunks(1) {
                self.each(Act::Stop, host);
                self.each(Act::Wipe, host);
                self.each_with(Act::Start, host, &[Setting::List(hosts.clone())]);
                self.pause();
            }
        }
        self.wait_for(&hosts);
    }

    fn task(&mut self) {
        let hosts = self.shuffled();
        let (targets, others) = hosts.split_at(self.pick(&Vec::from_iter(1..=hosts.len())));
        let down = self.pick(&[&[], others]);
        let acts = self.pick(&TASKS);
        let stop = self.pick(&[Act::Stop, Act::Kill, Act::Crash]);
        self.source = self.shuffled()[0];
        let list = Setting::List(self.hosts.clone());
        let changed = self.pick(&[
            vec![list.clone(), Setting::Joins(false)],
            vec![list.clone(), Setting::Joins(true)],
            vec![list.clone(), Setting::Joins(false), Setting::Token(2)],
            vec![list, Setting::AutoReplace],
            vec![Setting::List(targets.to_vec()), Setting::Joins(false)],
        ]);
        let settings = self.pick(&[Vec::new(), changed]);
        self.each(stop, down);
        for batch in targets.chunks(self.pick(&[1, targets.len()])) {
            self.each(stop, batch);
            acts.iter().for_each(|act| self.each_with(*act, batch, &settings));
            self.pause();
            self.each(Act::Stop, if acts == [Act::Force] { batch } else { &[] });
            self.each_with(Act::Start, batch, &settings);
            self.pause();
        }
        self.each(Act::Start, down);
        self.pause();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Scenario;
    use crate::scenario::steps::Command;

    #[test]
    fn every_act_is_drawn_as_a_valid_step() {
        let mut scenario = Scenario::parse("", "name = 'a'\nnodes = 3\nserver.operator = {}").expect("it is valid");
        let mut drawn = Vec::new();
        for seed in 0..200 {
            scenario.steps = draw(seed, Layout::ALL, 3);
            assert_eq!(scenario.first_step_problem(), None);
            drawn.extend(scenario.commands().filter_map(|(_, command)| match command {
                Command::Host(command) => Some(command.act),
                Command::Start(..) => Some(Act::Start),
                _ => None,
            }));
        }
        let missing = Vec::from_iter(Act::ALL.iter().copied().filter(|act| !drawn.contains(act)));
        assert_eq!(missing, [Act::Wait, Act::Expect]);
    }
}
