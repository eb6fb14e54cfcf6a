//! Draws an operator's sequence: an installation, and then a few tasks.
//!
//! A task does one thing to some hosts, in turn or at once. The choices are independent. A wipe is the most frequent
//! task, because only an empty member has to decide how it starts.

use crate::machine::MachineId;
use crate::prng::{below, nth};
use crate::scenario::sequence::{Act, HostStep, Layout, Setting};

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
    draw: u64,
    steps: Vec<HostStep>,
}

/// Draws a sequence for `nodes` hosts in one of `layouts`. It ends with all services started.
pub(super) fn draw(draw: u64, layouts: &[Layout], nodes: usize) -> Vec<HostStep> {
    let mut drawing = Drawing { hosts: MachineId::first(nodes).collect(), draw, steps: Vec::new() };
    let layout = drawing.pick(layouts);
    drawing.install(layout);
    let hosts = drawing.shuffled();
    drawing.each(Act::Image, &hosts);
    drawing.each(Act::Backup, &hosts[..1]);
    drawing.steps.push(HostStep::Sleep(2_000));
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
        self.steps.extend(hosts.iter().map(|host| HostStep::On(act, *host, settings.to_vec())));
    }

    fn pause(&mut self) {
        let limit_ms = self.pick(&[500, 8_000]);
        self.steps.push(HostStep::Sleep(below(nth(self.draw, 1), limit_ms)));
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
                    self.each(Act::Wait, host);
                }
            }
        }
        if layout == Layout::Debian {
            self.each(Act::Wait, &hosts);
            for host in hosts.chunks(1) {
                self.each(Act::Wipe, host);
                self.each_with(Act::Start, host, &[Setting::List(hosts.clone())]);
                self.pause();
            }
        }
        self.each(Act::Wait, &hosts);
    }

    fn task(&mut self) {
        let hosts = self.shuffled();
        let (targets, others) = hosts.split_at(self.pick(&Vec::from_iter(1..=hosts.len())));
        let down = self.pick(&[&[], others]);
        let acts = self.pick(&TASKS);
        let stop = self.pick(&[Act::Stop, Act::Kill]);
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
            self.each_with(stop, batch, &settings);
            acts.iter().for_each(|act| self.each(*act, batch));
            self.pause();
            self.each(Act::Start, batch);
            self.pause();
        }
        self.each(Act::Start, down);
        self.pause();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_step_is_drawn_and_reads_back() {
        let steps = Vec::from_iter((0..200).flat_map(|seed| draw(seed, Layout::ALL, 3)));
        for step in &steps {
            assert_eq!(HostStep::try_from(step.to_string()).as_ref(), Ok(step));
        }
        let is_drawn = |act: &Act| steps.iter().any(|step| matches!(step, HostStep::On(it, ..) if it == act));
        assert_eq!(Vec::from_iter(Act::ALL.iter().filter(|act| !is_drawn(act))), [&Act::Expect]);
    }
}
