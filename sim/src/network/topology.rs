//! The latency, loss and bandwidth of each link, as a seed draws them from `[network]` and `[[links]]`.

use std::collections::BTreeMap;

use super::{LinkOdds, Network, QUEUE_NS_MAX};
use crate::machine::{MachineId, PerMachine};
use crate::prng::{Choice, Prng};
use crate::scenario::{LinkSpec, NetworkSpec, Span};

/// The properties of all links of a run.
#[derive(Clone, Debug)]
pub struct Topology {
    /// The links between machines, by sender and receiver.
    pub(crate) between: PerMachine<PerMachine<LinkOdds>>,
    /// The loss that `[network]` sets.
    pub(super) usual_loss_permille: u64,
    /// For each region with clients, the links to and from each machine. There is at least one.
    clients: Vec<PerMachine<[LinkOdds; 2]>>,
    /// For each of those regions, the members with which its clients are partitioned. Empty if clients never are.
    neighbours: Vec<Vec<MachineId>>,
    /// How many bytes of bandwidth each byte of a snapshot takes.
    pub snapshot_scale: u64,
    pub(crate) link_reports: LinkReportOdds,
}

/// How wrong the members' reports about their links are. `[network]` describes the fields.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LinkReportOdds {
    pub reset_permille: u64,
    pub lost_permille: u64,
    pub false_per_minute: u64,
}

/// One end of a link.
#[derive(Clone, Copy)]
enum End<'a> {
    Machine(MachineId),
    /// A client, in this region if it has one.
    Client(Option<&'a String>),
}

impl End<'_> {
    fn is_in(self, name: &String, regions: &BTreeMap<String, Vec<String>>) -> bool {
        match self {
            _ if name == "any" => true,
            End::Client(region) => region == Some(name),
            End::Machine(machine) => {
                regions.get(name).into_iter().flatten().chain([name]).any(|word| word.parse() == Ok(machine))
            }
        }
    }
}

impl Topology {
    /// Draws the links among `machines` machines, and to the clients in `client_regions`.
    pub(crate) fn draw(
        prng: Prng,
        (network, links): (&NetworkSpec, &[LinkSpec]),
        (regions, client_regions): (&BTreeMap<String, Vec<String>>, &[String]),
        machines: usize,
    ) -> Topology {
        let pick = |number: u64, span: Span| span.pick(prng.choose(Choice::Links, [number]));
        let usual = LinkOdds {
            delay_min_ns: pick(0, network.delay_min_us).max(1) * 1_000,
            delay_spread_ns: pick(1, network.delay_spread_us) * 1_000,
            tail_permille: pick(2, network.tail_permille),
            tail_ns: pick(3, network.tail_us) * 1_000,
            loss_permille: pick(4, network.loss_permille),
            duplicate_permille: pick(5, network.duplicate_permille),
            bandwidth_kbit: network.bandwidth_kbit.map(|span| pick(6, span)),
        };
        let odds = |from: End<'_>, to: End<'_>| {
            let mut odds = usual;
            for (link, number) in links.iter().zip(1u64..) {
                let joins = |from: End<'_>, to: End<'_>| from.is_in(&link.from, regions) && to.is_in(&link.to, regions);
                if joins(from, to) || !link.one_way && joins(to, from) {
                    let pick = |field: u64, span: Option<Span>| span.map(|span| pick(10 * number + field, span));
                    odds.delay_min_ns = pick(0, link.latency_us).map_or(odds.delay_min_ns, |us| us.max(1) * 1_000);
                    odds.delay_spread_ns = pick(1, link.jitter_us).map_or(odds.delay_spread_ns, |us| us * 1_000);
                    odds.loss_permille = pick(2, link.loss_permille).unwrap_or(odds.loss_permille);
                    odds.bandwidth_kbit = pick(3, link.bandwidth_kbit).or(odds.bandwidth_kbit);
                }
            }
            odds
        };
        let from_machine = |from| PerMachine::new(machines, |to| odds(End::Machine(from), End::Machine(to)));
        let of_clients = |region| {
            let client = End::Client(region);
            PerMachine::new(machines, |it| [odds(client, End::Machine(it)), odds(End::Machine(it), client)])
        };
        let regions = client_regions.iter().map(Some).chain(client_regions.is_empty().then_some(None));
        Topology {
            between: PerMachine::new(machines, from_machine),
            usual_loss_permille: usual.loss_permille,
            clients: regions.map(of_clients).collect(),
            neighbours: Vec::new(),
            snapshot_scale: network.snapshot_scale.map_or(1, |span| pick(7, span)),
            link_reports: LinkReportOdds {
                reset_permille: network.reset_permille.map_or(0, |span| pick(8, span)),
                lost_permille: network.lost_reports_permille.map_or(0, |span| pick(9, span)),
                false_per_minute: network.false_reports_per_minute.map_or(0, |span| pick(14, span)),
            },
        }
    }

    /// Lets partitions cut the clients of each region together with its initial members.
    pub(crate) fn cut_clients_with(
        &mut self,
        regions: &BTreeMap<String, Vec<String>>,
        client_regions: &[String],
        founders: usize,
    ) {
        let members = |name| MachineId::first(founders).filter(|it| End::Machine(*it).is_in(name, regions)).collect();
        self.neighbours = client_regions.iter().map(members).collect();
    }

    /// Returns whether a partition separates the region of `client` from `machine`. TCP needs both directions.
    #[doc(hidden)]
    pub fn cuts_client(&self, network: &Network, client: u32, machine: MachineId) -> bool {
        let Some(region) = (client as usize).checked_rem(self.neighbours.len()) else { return false };
        let is_cut = |own: &MachineId| network.is_cut(*own, machine) || network.is_cut(machine, *own);
        !self.neighbours[region].is_empty() && self.neighbours[region].iter().all(is_cut)
    }

    /// Returns the round trip between a client and a machine with the most jitter.
    pub fn client_round_trip_ns(&self, client: u32, machine: MachineId) -> u64 {
        self.clients[client as usize % self.clients.len()][machine]
            .iter()
            .map(|link| link.delay_min_ns + link.delay_spread_ns)
            .sum()
    }

    /// Maps the random number `draw` to the latency from a client to a machine, or back if `is_response`.
    pub fn client_delay_ns(&self, client: u32, machine: MachineId, is_response: bool, draw: u64) -> u64 {
        self.clients[client as usize % self.clients.len()][machine][usize::from(is_response)].delay_ns(draw)
    }

    /// Returns the longest time that a message can be in flight if faults add up to `extra_ns` of latency.
    pub(crate) fn message_life_ns(&self, extra_ns: u64) -> u64 {
        let in_flight_ns =
            |odds: &LinkOdds| odds.message_life_ns(extra_ns) + odds.bandwidth_kbit.map_or(0, |_| QUEUE_NS_MAX);
        let of_clients = self.clients.iter().flatten().flatten().map(|odds| odds.message_life_ns(0));
        self.between.iter().flatten().map(in_flight_ns).chain(of_clients).max().unwrap_or(0)
    }

    /// Returns the maximum of some property of the links between members.
    pub(crate) fn max_between(&self, property: fn(&LinkOdds) -> u64) -> u64 {
        self.between.iter().flatten().map(property).max().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::MS;
    use crate::machine::{M1, M2, M3};
    use crate::scenario::Scenario;

    fn topology(rest: &str) -> Topology {
        let text = format!(
            "name = 'x'\nwhy = ''\nnodes = 3\nregions = {{ east = ['m1', 'm2'], west = ['m3'], office = [] }}\n\
             network = {{ delay_min_us = 1000, delay_spread_us = 0, tail_permille = 0 }}\n{rest}"
        );
        let it = Scenario::parse("x.toml", &text).expect("a valid scenario");
        let placed = it.workload.unwrap_or_default().regions;
        Topology::draw(Prng::new(1), (&it.network.unwrap_or_default(), &it.links), (&it.racks, &placed), 3)
    }

    #[test]
    fn the_last_matching_entry_sets_each_direction() {
        let topology = topology(
            "links = [{ from = 'east', to = 'west', latency_us = 30000 },\n\
             { from = 'm3', to = 'm1', one_way = true, latency_us = 70000 }]",
        );
        let latency_ms = |(from, to)| topology.between[from][to].delay_ns(0) / MS;
        assert_eq!([(M1, M2), (M1, M3), (M3, M2), (M3, M1)].map(latency_ms), [1, 30, 30, 70]);
    }

    #[test]
    fn clients_have_the_latency_of_their_region() {
        let topology = topology(
            "workload = { regions = ['west', 'office'] }\n\
             links = [{ from = 'east', to = 'west', latency_us = 30000 },\n\
             { to = 'office', one_way = true, latency_us = 9000 }]",
        );
        let latency_ms =
            |(client, machine, is_response)| topology.client_delay_ns(client, machine, is_response, 0) / MS;
        let trips = [(0, M1, false), (0, M3, false), (1, M1, false), (1, M1, true), (2, M2, true)];
        assert_eq!(trips.map(latency_ms), [30, 1, 1, 9, 30]);
    }

    #[test]
    fn messages_queue_for_the_bandwidth_of_their_own_link() {
        let mut network = Network::new(Prng::new(1), &topology("links = [{ to = 'm3', bandwidth_kbit = 8000 }]"));
        let sends = [(M1, M3, 5_000), (M1, M3, 2_000), (M3, M1, 1_000), (M1, M2, 9_000), (M1, M3, 10_000_000)];
        let queued = sends.map(|(from, to, bytes)| network.enqueue(from, to, 0, bytes));
        assert_eq!(queued, [Some(5 * MS), Some(7 * MS), Some(MS), Some(0), None]);
        assert_eq!(network.enqueue(M1, M3, 8 * MS, 1_000), Some(MS), "the link is idle again");
    }
}
