//! TCP on the simulator's network: ordered delivery, flow control, retransmission, resets and timeouts.
//!
//! A cut holds the segments that travel in its direction, whoever has dialled. A handshake needs both directions.
//! The clients share one host, which is not a machine.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr};
use std::task::Waker;

use bytes::{Bytes, BytesMut};
use detcd_sim::faults::{Episode, Hits};
use detcd_sim::history::Nanos;
use detcd_sim::machine::{MachineId, PerMachine};
use detcd_sim::network::{Activity, Network, RTO_NS as RTO, Topology};
use detcd_sim::plan::Plan;
use detcd_sim::prng::{Domain, Prng, below, nth, permille};
use detcd_sim::scenario::FaultKind;

use super::process::Death;
use super::world::{SECOND, address};
use crate::settings::Settings;

pub(crate) const CLIENT_PORT: u16 = 2379;
pub(crate) const PEER_PORT: u16 = 2380;
/// The peer port of a member whose peer URL has been updated.
pub(crate) const MOVED_PEER_PORT: u16 = 2390;
pub(crate) const METRICS_PORT: u16 = 2381;
/// How long data may stay unacknowledged without `TCP_USER_TIMEOUT`.
pub(crate) const RETRIES_TIMEOUT: Nanos = 900 * SECOND;
const KEEPALIVE_PROBES: u64 = 9;
/// Where an HTTP/2 frame has its type, and the type with which a request begins.
const FRAME_TYPE_OFFSET: usize = 3;
const HEADERS_FRAME: u8 = 1;

/// A machine, or `None` for the clients' host.
pub(crate) type Site = Option<MachineId>;

/// A connection's number, and the side: 0 for the dialler and 1 for the acceptor.
pub(crate) type EndId = (u64, usize);

pub(crate) struct Tcp {
    pub network: Network,
    pub hosts: PerMachine<Interface>,
    pub connections: BTreeMap<u64, Connection>,
    pub(super) listeners: BTreeMap<(MachineId, u16), Backlog>,
    /// The active faults that break connections, each with its machine.
    pub traps: Vec<(MachineId, Episode)>,
    /// A request that is to arrive late.
    pub late_request: Option<LateRequest>,
    /// For each connection end, the time of its next transmission or timeout.
    timers: BTreeSet<(Nanos, EndId)>,
    /// The task that handles the timers.
    pub(super) pump: Option<Waker>,
    topology: Topology,
    /// Whether a firewall keeps the first machine from dialling the others.
    has_firewall: bool,
    prng: Prng,
    buffer_bytes: usize,
    last_number: u64,
}

/// Holds back one HTTP/2 request of a machine, and what follows on its connection, as a proxy would. The request
/// arrives even if its sender has given up.
pub(crate) struct LateRequest {
    pub from: MachineId,
    /// How many of the machine's requests pass before it.
    pub passing: usize,
    pub delay: Nanos,
}

#[derive(Debug, Default)]
pub(crate) struct Interface {
    pub is_powered: bool,
    /// How often the machine's IP address has changed.
    pub moves: u8,
    /// The number of active faults that cut the machine off from the clients.
    pub client_cuts: u32,
    /// The number of active faults that have given the machine an expired certificate.
    pub certificate_faults: u32,
    /// The effects of the faults of its connections.
    pub hits: Hits,
}

#[derive(Default)]
pub(super) struct Backlog {
    pub waiting: VecDeque<u64>,
    pub acceptor: Option<Waker>,
}

pub(crate) struct Connection {
    pub ends: [End; 2],
    pub port: u16,
    /// Whether all packets of the connection are dropped.
    pub has_vanished: bool,
    /// The kind of a fault that has just struck it.
    broken_by: Option<FaultKind>,
    /// The ID of the last fault that has struck it.
    pub sprung_trap: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EndState {
    Open,
    /// The process has closed the socket, but the kernel still sends what was written.
    Closed,
    /// The kernel has forgotten the connection, and answers with a reset.
    Gone,
}

pub(crate) struct End {
    pub site: Site,
    pub state: EndState,
    pub(super) address: IpAddr,
    pub(super) received: BytesMut,
    pub has_eof: bool,
    pub(super) error: Option<ErrorKind>,
    pub(super) has_shut_down: bool,
    /// The tasks that wait to read and to write.
    pub(super) wakers: [Option<Waker>; 2],
    pub(super) keepalive: Option<Nanos>,
    heard_at: Nanos,
    user_timeout: Nanos,
    unacknowledged: VecDeque<Segment>,
    unacknowledged_bytes: usize,
    retries: u32,
    stalled_until: Nanos,
    /// When it has sent a [`LateRequest`], and when that arrives.
    held: Option<(Nanos, Nanos)>,
    /// A connection fault, with the number of bytes that may still be written before it strikes.
    trap: Option<(usize, Episode)>,
}

struct Segment {
    payload: Payload,
    sent_at: Nanos,
    due: Nanos,
}

enum Payload {
    Data(Bytes),
    Fin,
    Reset,
    Trap(Episode),
}

impl End {
    fn new(site: Site, address: IpAddr, user_timeout: Nanos, now: Nanos) -> End {
        End {
            site,
            state: EndState::Open,
            address,
            received: BytesMut::new(),
            has_eof: false,
            error: None,
            has_shut_down: false,
            wakers: [None, None],
            keepalive: None,
            heard_at: now,
            user_timeout,
            unacknowledged: VecDeque::new(),
            unacknowledged_bytes: 0,
            retries: 0,
            stalled_until: 0,
            held: None,
            trap: None,
        }
    }

    pub(super) fn wake(&mut self, direction: usize) {
        self.wakers[direction].take().into_iter().for_each(Waker::wake);
    }

    /// Makes the kernel forget the connection. The process gets `error` until it closes the socket.
    fn abort(&mut self, error: ErrorKind) {
        self.error = (self.state == EndState::Open).then_some(error).or(self.error);
        (self.state, self.unacknowledged_bytes) = (EndState::Gone, 0);
        self.unacknowledged.clear();
        (0..2).for_each(|direction| self.wake(direction));
    }

    /// Returns whether all that it has written has arrived before `now`, and all that has arrived has been read.
    pub fn is_idle(&self, now: Nanos) -> bool {
        self.unacknowledged_bytes == 0 && self.received.is_empty() && self.heard_at < now
    }

    pub fn has_unread(&self) -> bool {
        !self.received.is_empty()
    }

    /// Returns whether data that it has written was dropped, and has not arrived since.
    pub fn is_retransmitting(&self) -> bool {
        self.retries > 0 && self.unacknowledged_bytes > 0
    }

    /// Returns whether a process still has the socket.
    pub fn is_held(&self) -> bool {
        self.state == EndState::Open || self.error.is_some()
    }
}

impl Tcp {
    pub fn new(plan: &Plan, settings: &Settings, prng: Prng) -> Tcp {
        let count = plan.nodes.count();
        Tcp {
            network: Network::new(prng, &plan.topology),
            has_firewall: settings.has_firewall,
            hosts: PerMachine::new(count, |_| Interface::default()),
            connections: BTreeMap::new(),
            listeners: BTreeMap::new(),
            traps: Vec::new(),
            late_request: None,
            timers: BTreeSet::new(),
            pump: None,
            topology: plan.topology.clone(),
            prng,
            buffer_bytes: settings.socket_buffer_bytes,
            last_number: 0,
        }
    }

    pub fn reseed(&mut self, prng: Prng) {
        (self.prng, self.network.weather) = (prng, prng);
    }

    pub fn address_of(&self, site: Site) -> IpAddr {
        site.map_or(Ipv4Addr::new(10, 1, 0, 1).into(), |machine| address(machine, self.hosts[machine].moves))
    }

    pub fn machine_at(&self, address: IpAddr) -> Option<MachineId> {
        self.hosts.machines().find(|machine| self.address_of(Some(*machine)) == address)
    }

    pub fn power_on(&mut self, machine: MachineId) {
        self.hosts[machine].is_powered = true;
    }

    /// Returns whether a packet from `from` reaches `to` now.
    fn is_open(&self, from: Site, to: Site) -> bool {
        let is_powered = [from, to].into_iter().flatten().all(|machine| self.hosts[machine].is_powered);
        is_powered
            && match (from, to) {
                (Some(from), Some(to)) => !self.network.is_cut(from, to),
                (Some(machine), None) | (None, Some(machine)) => {
                    self.hosts[machine].client_cuts == 0 && !self.topology.cuts_client(&self.network, 0, machine)
                }
                (None, None) => true,
            }
    }

    /// Counts a packet that has not arrived as an effect of the cuts on its way.
    pub(super) fn count_blocked(&mut self, from: Site, to: Site) {
        match (from, to) {
            (Some(from), Some(to)) => _ = self.network.blocks(from, to),
            (Some(machine), None) | (None, Some(machine)) if self.hosts[machine].client_cuts > 0 => {
                self.hosts[machine].hits.record(FaultKind::ClientCut);
            }
            _ => {}
        }
    }

    /// Returns whether `dialler` can connect to `acceptor` now.
    pub fn is_routed(&self, dialler: Site, acceptor: MachineId) -> bool {
        let is_firewalled = self.has_firewall && dialler == Some(MachineId::at(0)) && acceptor.place() > 0;
        !is_firewalled && self.is_open(dialler, Some(acceptor)) && self.is_open(Some(acceptor), dialler)
    }

    /// Returns whether the packets that one side of an established connection sends get through now.
    fn carries_from(&self, side: usize, Connection { ends, has_vanished, .. }: &Connection) -> bool {
        let has_moved = ends.iter().any(|end| end.address != self.address_of(end.site));
        !has_vanished && !has_moved && self.is_open(ends[side].site, ends[1 - side].site)
    }

    /// Returns whether the packets of both sides get through now.
    pub fn carries(&self, connection: &Connection) -> bool {
        (0..2).all(|side| self.carries_from(side, connection))
    }

    /// Draws the latency of a packet, including the retransmissions that random loss causes.
    pub(super) fn latency(&mut self, from: Site, to: Site, now: Nanos, bytes: usize) -> Nanos {
        let (Some(from), Some(to)) = (from, to) else {
            let words = [from.or(to).map_or(0, MachineId::word), from.is_some().into(), now];
            let (machine, draw) = (from.or(to).unwrap_or(MachineId::at(0)), self.prng.draw(Domain::ClientLink, &words));
            return self.topology.client_delay_ns(0, machine, from.is_some(), draw);
        };
        self.network.segment_delay_ns(from, to, now, bytes as u64)
    }

    /// Completes a handshake. Returns the connection's number, or `None` if nothing listens.
    pub(super) fn establish(
        &mut self,
        from: Site,
        (to, port): (MachineId, u16),
        timeout: Nanos,
        now: Nanos,
    ) -> Option<u64> {
        // A second connection between two members is only the prober's.
        let has_expired = self.hosts.iter().any(|host| host.certificate_faults > 0);
        let is_needed = has_expired && port != METRICS_PORT && from.is_none_or(|from| !self.has_dialled(from, to));
        let backlog = self.listeners.get_mut(&(to, port))?;
        self.last_number += 1;
        backlog.waiting.push_back(self.last_number);
        backlog.acceptor.take().into_iter().for_each(Waker::wake);
        let end = |site, timeout| End::new(site, self.address_of(site), timeout, now);
        let ends = [end(from, timeout), end(Some(to), RETRIES_TIMEOUT)];
        let mut connection = Connection { ends, port, has_vanished: false, broken_by: None, sprung_trap: None };
        self.traps.iter().for_each(|(machine, fault)| connection.arm(self.last_number, *machine, fault));
        self.connections.insert(self.last_number, connection);
        for machine in from.into_iter().chain([to]) {
            let host = &mut self.hosts[machine];
            if host.certificate_faults > 0 && is_needed {
                host.hits.record(FaultKind::CertificateExpiry);
            }
        }
        Some(self.last_number)
    }

    /// Starts a fault that breaks connections of `machine`.
    pub fn add_trap(&mut self, machine: MachineId, fault: Episode, now: Nanos) {
        self.connections.iter_mut().for_each(|(number, connection)| connection.arm(*number, machine, &fault));
        // A written fault closes the open connections at once, because it may end before their random byte.
        if fault.is_timed && matches!(fault.kind, FaultKind::ConnectionReset | FaultKind::HalfClose) {
            let ends = Vec::from_iter(self.connections.keys().flat_map(|number| [(*number, 0), (*number, 1)]));
            for id in ends {
                if self.end(id).is_ok_and(|end| end.trap.take_if(|(_, armed)| *armed == fault).is_some()) {
                    self.push(id, Payload::Trap(fault), now);
                }
            }
        }
        self.traps.push((machine, fault));
    }

    pub fn remove_trap(&mut self, id: u64) {
        self.traps.retain(|(_, fault)| fault.id != id);
        for end in self.connections.values_mut().flat_map(|connection| &mut connection.ends) {
            end.trap.take_if(|(_, fault)| fault.id == id);
        }
    }

    pub(super) fn end(&mut self, (number, side): EndId) -> io::Result<&mut End> {
        Ok(&mut self.connections.get_mut(&number).ok_or(ErrorKind::NotConnected)?.ends[side])
    }

    /// Returns how many bytes a write would take now.
    pub(super) fn capacity(&self, (number, side): EndId) -> usize {
        let Some(Connection { ends, .. }) = self.connections.get(&number) else { return 0 };
        self.buffer_bytes.saturating_sub(ends[side].unacknowledged_bytes + ends[1 - side].received.len())
    }

    /// Returns whether `from` has a working connection that it has dialled to `to`.
    pub(super) fn has_dialled(&self, from: MachineId, to: MachineId) -> bool {
        let is_open = |end: &End, machine| end.site == Some(machine) && end.state == EndState::Open && !end.has_eof;
        self.connections.values().any(|it| is_open(&it.ends[0], from) && is_open(&it.ends[1], to) && self.carries(it))
    }

    /// Returns the connections from the clients' host to the client port of `machine`.
    pub fn of_clients(&self, machine: MachineId) -> impl Iterator<Item = &Connection> {
        let sites = [None, Some(machine)];
        self.connections
            .values()
            .filter(move |it| it.port == CLIENT_PORT && it.ends.each_ref().map(|end| end.site) == sites)
    }

    pub(super) fn send(&mut self, id: EndId, mut bytes: Bytes, now: Nanos) {
        self.hold_if_late(id, &bytes, now);
        let Ok(end) = self.end(id) else { return };
        if let Some((bytes_left, fault)) = end.trap.take_if(|(bytes_left, _)| *bytes_left < bytes.len()) {
            self.push(id, Payload::Data(bytes.split_to(bytes_left)), now);
            self.push(id, Payload::Trap(fault), now);
        } else if let Some((bytes_left, _)) = &mut end.trap {
            *bytes_left -= bytes.len();
        }
        self.push(id, Payload::Data(bytes), now);
    }

    fn hold_if_late(&mut self, id: EndId, bytes: &[u8], now: Nanos) {
        let Some(late) = &mut self.late_request else { return };
        let Some(end) = self.connections.get_mut(&id.0).map(|connection| &mut connection.ends[id.1]) else { return };
        if end.site != Some(late.from) || bytes.get(FRAME_TYPE_OFFSET) != Some(&HEADERS_FRAME) {
            return;
        }
        match late.passing.checked_sub(1) {
            Some(passing) => late.passing = passing,
            None => end.held = self.late_request.take().map(|late| (now, now + late.delay)),
        }
    }

    pub(super) fn shut_down(&mut self, id: EndId, now: Nanos) {
        if self.end(id).is_ok_and(|end| end.state != EndState::Gone && !std::mem::replace(&mut end.has_shut_down, true))
        {
            self.push(id, Payload::Fin, now);
        }
    }

    /// Closes a socket. With unread data, that resets the connection.
    pub(super) fn close(&mut self, id: EndId, now: Nanos) {
        let Ok(end) = self.end(id) else { return };
        let has_unread = !std::mem::take(&mut end.received).is_empty();
        if end.state == EndState::Open && has_unread {
            end.abort(ErrorKind::ConnectionAborted);
            self.push(id, Payload::Reset, now);
        } else if end.state == EndState::Open {
            end.state = EndState::Closed;
            self.shut_down(id, now);
        }
        self.end(id).into_iter().for_each(|end| end.error = None);
        self.collect(id.0);
    }

    /// Closes all sockets of a machine's process.
    pub fn close_all(&mut self, machine: MachineId, death: Death, now: Nanos) {
        self.listeners.retain(|(owner, _), _| *owner != machine);
        self.network.set_activity(machine, Activity::Down);
        self.hosts[machine].is_powered &= death != Death::PowerLoss;
        let all = self.connections.iter().flat_map(|(number, it)| (0..2).map(move |side| ((*number, side), it)));
        let own: Vec<EndId> =
            all.filter(|((_, side), it)| it.ends[*side].site == Some(machine)).map(|it| it.0).collect();
        for id in own {
            if death == Death::PowerLoss {
                self.end(id).into_iter().for_each(|end| end.abort(ErrorKind::ConnectionAborted));
            }
            self.close(id, now);
        }
    }

    /// Ends all connections of the clients' host. If it `crashes`, the members receive no FIN or RST.
    pub fn close_clients(&mut self, crashes: bool, now: Nanos) {
        let own = self.connections.iter().filter(|(_, connection)| connection.ends[0].site.is_none());
        for number in own.map(|(number, _)| *number).collect::<Vec<_>>() {
            self.connections.entry(number).and_modify(|connection| connection.has_vanished = false);
            if crashes {
                self.end((number, 0)).into_iter().for_each(|end| end.abort(ErrorKind::ConnectionAborted));
            }
            self.close((number, 0), now);
        }
    }

    pub fn take_wakers(&mut self) -> Vec<Waker> {
        let ends = self.connections.values_mut().flat_map(|connection| &mut connection.ends);
        ends.flat_map(|end| &mut end.wakers).filter_map(Option::take).collect()
    }

    fn collect(&mut self, number: u64) {
        let is_over = |connection: &Connection| connection.ends.iter().all(|end| !end.is_held());
        if self.connections.get(&number).is_some_and(is_over) {
            self.connections.remove(&number);
        }
    }

    fn push(&mut self, id @ (number, side): EndId, payload: Payload, now: Nanos) {
        let Some(Connection { ends, .. }) = self.connections.get(&number) else { return };
        let bytes = if let Payload::Data(bytes) = &payload { bytes.len() } else { 0 };
        let due = now + self.latency(ends[side].site, ends[1 - side].site, now, bytes);
        let end = self.end(id).expect("it was there above");
        // A cancellation comes a second after the late request, which has had its effect by then.
        let released = end.held.map_or(0, |(at, until)| if now - at < SECOND { until } else { until + SECOND });
        let due = due.max(released);
        end.unacknowledged_bytes += bytes;
        end.unacknowledged.push_back(Segment { payload, sent_at: now.max(released), due });
        if end.unacknowledged.len() == 1 {
            self.schedule(due, id);
        }
    }

    pub(super) fn schedule(&mut self, at: Nanos, id: EndId) {
        if self.next_timer().is_none_or(|first| at < first) {
            self.pump.take().into_iter().for_each(Waker::wake);
        }
        self.timers.insert((at, id));
    }

    pub(super) fn next_timer(&self) -> Option<Nanos> {
        self.timers.first().map(|(at, _)| *at)
    }

    /// Handles the timers that are due, and calls `delivered` for all data that arrives.
    pub(super) fn run_timers(&mut self, now: Nanos, mut delivered: impl FnMut(Site, usize)) {
        while let Some((_, id @ (number, side))) = self.timers.first().copied().filter(|(at, _)| *at <= now) {
            self.timers.pop_first();
            let Some(connection) = self.connections.get(&number) else { continue };
            let carries = self.carries_from(side, connection);
            let carries_probes = self.carries(connection);
            let sites = [side, 1 - side].map(|side| connection.ends[side].site);
            if !carries && connection.ends[side].unacknowledged.front().is_some_and(|segment| segment.due <= now) {
                self.count_blocked(sites[0], sites[1]);
            }
            let connection = self.connections.get_mut(&number).expect("it was there above");
            let (next, owes_reset) = connection.transmit(side, carries, now, &mut delivered);
            let next_probe = connection.probe(side, carries_probes, now);
            if let Some(kind) = connection.broken_by.take() {
                sites.into_iter().flatten().for_each(|machine| self.hosts[machine].hits.record(kind));
            }
            if owes_reset {
                self.push((number, 1 - side), Payload::Reset, now);
            }
            next.into_iter().chain(next_probe).for_each(|at| self.schedule(at, id));
            self.collect(number);
        }
    }
}

impl Connection {
    fn arm(&mut self, number: u64, machine: MachineId, fault: &Episode) {
        let draw = nth(fault.draw, 1_000 + number);
        if self.ends.iter().any(|end| end.site == Some(machine)) && permille(draw, fault.strength) {
            let bytes = below(nth(draw, 0), 2 << below(nth(draw, 1), 13)) as usize;
            self.ends[below(nth(draw, 2), 2) as usize].trap = Some((bytes, *fault));
        }
    }

    /// Delivers the segments of one side that are due. Returns the time of its next transmission, and whether the other
    /// side answers with a reset.
    fn transmit(
        &mut self,
        side: usize,
        carries: bool,
        now: Nanos,
        delivered: &mut impl FnMut(Site, usize),
    ) -> (Option<Nanos>, bool) {
        let [sender, receiver] = self.ends.get_disjoint_mut([side, 1 - side]).expect("there are two sides");
        while let Some(segment) = sender.unacknowledged.front_mut() {
            if segment.due > now {
                return (Some(segment.due), false);
            }
            if !carries || self.has_vanished || sender.stalled_until > now {
                if matches!(segment.payload, Payload::Reset) || now - segment.sent_at >= sender.user_timeout {
                    sender.abort(ErrorKind::TimedOut);
                    break;
                }
                segment.due = (now + (RTO << sender.retries.min(4))).min(segment.sent_at + sender.user_timeout);
                sender.retries += 1;
                continue;
            }
            let payload = sender.unacknowledged.pop_front().expect("it was there above").payload;
            (sender.retries, sender.heard_at, receiver.heard_at) = (0, now, now);
            if let Payload::Trap(fault) = &payload
                && now <= fault.end
            {
                self.sprung_trap = Some(fault.id);
            }
            match (payload, receiver.state) {
                (Payload::Reset, _) => receiver.abort(ErrorKind::ConnectionReset),
                (Payload::Data(bytes), EndState::Open) => {
                    sender.unacknowledged_bytes -= bytes.len();
                    if !receiver.has_eof {
                        receiver.received.extend_from_slice(&bytes);
                        delivered(receiver.site, bytes.len());
                    }
                    sender.wake(1);
                }
                (Payload::Data(_), _) | (Payload::Fin, EndState::Gone) => {
                    receiver.abort(ErrorKind::ConnectionReset);
                    return (sender.unacknowledged.front().map(|_| now + RTO), true);
                }
                (Payload::Fin, _) => receiver.has_eof = true,
                // Retransmissions have delayed the trigger until after the fault's end, so it has no effect.
                (Payload::Trap(fault), _) if fault.end < now => {}
                (Payload::Trap(fault), _) => match *self.broken_by.insert(fault.kind) {
                    FaultKind::ConnectionStall => sender.stalled_until = fault.end,
                    FaultKind::HalfClose => receiver.has_eof = true,
                    FaultKind::ConnectionVanish => self.has_vanished = true,
                    _ => {
                        [&mut *sender, &mut *receiver].into_iter().for_each(|end| end.abort(ErrorKind::ConnectionReset))
                    }
                },
            }
            receiver.wake(0);
        }
        (None, false)
    }

    /// Sends a keepalive probe if one is due, and returns when the next one is.
    fn probe(&mut self, side: usize, carries: bool, now: Nanos) -> Option<Nanos> {
        let is_forgotten = self.ends[1 - side].state == EndState::Gone || self.ends[1 - side].state == EndState::Closed;
        let end = &mut self.ends[side];
        let idle = end.keepalive.filter(|_| end.state == EndState::Open)?;
        let silence = now - end.heard_at;
        if silence >= idle && carries && is_forgotten {
            end.abort(ErrorKind::ConnectionReset);
        } else if silence >= idle * (1 + KEEPALIVE_PROBES) && !carries {
            end.abort(ErrorKind::TimedOut);
        } else if silence >= idle && carries {
            end.heard_at = now;
        }
        Some((now / idle + 1) * idle)
    }
}
