//! Draws a load and a machine from a seed. The amount of work is fixed, so that two servers' CPU times can be compared.

use detcd_core::seed::draw_below;

/// A group writes at most this many keys and bytes, beyond one call for each of its workers.
const KEYS_MAX: usize = 8_000;
const BYTES_MAX: usize = 24 << 20;
/// The watchers get at most this many events and bytes.
const EVENTS_MAX: usize = 400_000;
const EVENT_BYTES_MAX: usize = 200 << 20;
/// The number of keys that a group uses.
pub const KEYS: usize = 1_000;
pub const PAGE_KEYS: usize = 125;
/// The duration of an open loop.
pub const OPEN_LOOP_MS: usize = 1_500;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Load {
    pub members: usize,
    pub machine: Machine,
    /// With 0, authentication is off.
    pub users: usize,
    pub groups: Vec<Group>,
    /// They are all renewed at once, twice.
    pub leases: usize,
    pub watchers: Watchers,
    pub event: Option<Event>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Machine {
    /// The number of CPUs for which the servers size their threads.
    pub cpus: usize,
    /// Only detcd acts on it.
    pub memory_limit_mib: Option<u64>,
    /// The round trip between members.
    pub round_trip_ms: usize,
    pub disk: Disk,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Disk {
    Fast,
    /// Every `every`th fsync takes this much longer.
    Slow {
        delay_ms: usize,
        every: usize,
    },
}

/// What happens in the middle of the load.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    Compaction,
    /// The leader gets SIGTERM.
    Election,
    /// A follower returns, and needs a snapshot.
    Snapshot,
}

/// Clients that make the same kind of call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Group {
    pub call: Call,
    pub value_bytes: usize,
    pub connections: usize,
    /// The calls in flight on each connection of a closed loop, or `None` for an open loop.
    pub pipeline: Option<usize>,
    pub calls: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Call {
    Put,
    GatewayPut,
    Txn {
        puts: usize,
    },
    IgnoreValue,
    Delete,
    Get,
    List,
    /// All keys of the group, in pages at one revision.
    PagedList,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Watchers {
    pub count: usize,
    pub has_stream_each: bool,
    pub option: WatchOption,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WatchOption {
    Prefix,
    OneKey,
    NoPut,
    NoDelete,
    PrevKv,
    Fragment,
    ProgressNotify,
    FromStart,
    FromFuture,
}

struct Draws {
    seed: u64,
    count: u64,
}

impl Draws {
    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        self.count += 1;
        choices[draw_below(self.seed, &[self.count], choices.len() as u64) as usize]
    }
}

impl Call {
    pub fn keys(self) -> usize {
        match self {
            Call::Txn { puts } => puts,
            Call::List => 10,
            Call::PagedList => PAGE_KEYS,
            _ => 1,
        }
    }
}

impl Load {
    pub fn of(seed: u64) -> Load {
        let draws = &mut Draws { seed, count: 0 };
        let members = draws.pick(&[1, 3]);
        let machine = Machine::draw(draws, members);
        let groups: Vec<Group> = (0..draws.pick(&[1, 2, 3])).map(|_| Group::draw(draws, machine)).collect();
        let compaction = Some(Event::Compaction);
        let election = (members > 1).then_some(Event::Election);
        let snapshot = (members > 1).then_some(Event::Snapshot);
        Load {
            members,
            machine,
            users: if machine.write_ms() < 10 { draws.pick(&[0, 0, 0, 1, 4]) } else { 0 },
            leases: draws.pick(&[0, 0, 0, 100, 4_000]),
            watchers: Watchers::draw(draws, &groups),
            event: draws.pick(&[None, None, None, compaction, compaction, election, snapshot, snapshot]),
            groups,
        }
    }
}

impl Machine {
    fn draw(draws: &mut Draws, members: usize) -> Machine {
        let slow = |delay_ms, every| Disk::Slow { delay_ms, every };
        let disk = draws.pick(&[slow(20, 1), slow(100, 5), slow(300, 2)]);
        Machine {
            disk: draws.pick(&[Disk::Fast, Disk::Fast, disk]),
            cpus: draws.pick(&[2, 2, 4, 8, 64]),
            memory_limit_mib: draws.pick(&[None, None, Some(512), Some(1_024), Some(2_048)]),
            round_trip_ms: if members > 1 { draws.pick(&[0, 0, 2, 30, 100]) } else { 0 },
        }
    }

    /// Returns about how much longer a write through a follower takes on this machine.
    fn write_ms(self) -> usize {
        let fsync_ms = match self.disk {
            Disk::Fast => 0,
            Disk::Slow { delay_ms, every } => delay_ms / every,
        };
        fsync_ms + self.round_trip_ms
    }
}

impl Group {
    fn draw(draws: &mut Draws, machine: Machine) -> Group {
        use Call::{Delete, GatewayPut, Get, IgnoreValue, List, PagedList, Put, Txn};
        let txn = Txn { puts: draws.pick(&[10, 100]) };
        let call = draws.pick(&[Put, Put, Put, txn, txn, GatewayPut, IgnoreValue, Delete, Get, List, PagedList]);
        let value_bytes = draws.pick(&[8, 256, 1_000, 10_000, 10_000, 100_000, 1_000_000]).min(1_000_000 / call.keys());
        // Each call of the gateway has a connection of its own.
        let calls_max = if call == GatewayPut { 400 } else { 4_000 };
        let calls_max = (KEYS_MAX.min(BYTES_MAX / value_bytes) / call.keys()).clamp(1, calls_max);
        let connections = draws.pick(&[1, 1, 10, 200]).min(calls_max);
        let pipeline = draws.pick(&[None, None, Some(1), Some(8), Some(500), Some(4_000)]);
        let pipeline = pipeline.map(|depth: usize| depth.min(calls_max / connections));
        let requests = if call == PagedList { KEYS / PAGE_KEYS } else { 1 };
        let rounds = (500 / machine.write_ms().max(5)).div_ceil(requests);
        let calls = pipeline.map_or(calls_max, |depth| calls_max.min(connections * depth * rounds));
        Group { call, value_bytes, connections, pipeline, calls }
    }
}

impl Watchers {
    fn draw(draws: &mut Draws, groups: &[Group]) -> Watchers {
        use WatchOption::*;
        let option =
            draws.pick(&[Prefix, OneKey, NoPut, NoDelete, PrevKv, Fragment, ProgressNotify, FromStart, FromFuture]);
        let keys = |group: &Group| if group.call == Call::PagedList { KEYS } else { group.calls * group.call.keys() };
        let events: usize = groups.iter().map(keys).sum();
        let bytes: usize = groups.iter().map(|group| keys(group) * group.value_bytes).sum();
        let count_max = match option {
            OneKey | NoPut | FromFuture => 10 * EVENTS_MAX / events,
            _ => (EVENTS_MAX / events).min(EVENT_BYTES_MAX / bytes),
        };
        let count = draws.pick(&[0, 1, 50, 2_000]).min(count_max);
        Watchers { count, has_stream_each: draws.pick(&[false, true]), option }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_worker_has_a_call_that_fits_the_request_limit() {
        for group in (0..1_000).flat_map(|seed| Load::of(seed).groups) {
            let workers = group.connections * group.pipeline.unwrap_or(1);
            assert!((1..=group.calls).contains(&workers), "{group:?}");
            assert!(group.value_bytes * group.call.keys() <= 1_000_000, "{group:?}");
        }
    }
}
