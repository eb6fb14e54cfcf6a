//! The simulated DNS zone `sim`, with a name for each machine and SRV records for the initial members.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;

use detcd::environment::{NameService, Srv};
use detcd_sim::machine::MachineId;
use detcd_sim::scenario::{FaultKind, Variant};

use super::process::Process;
use super::tcp::PEER_PORT;
use super::world::{World, host_name};

/// An address at which nothing answers.
const DEAD_ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 9, 9, 9);

impl Process {
    /// Adds the latency of a lookup to the running task's call. Returns the variant of an active `wrong-dns` fault, if
    /// any. A fault has an effect only on a lookup that `is_needed`.
    fn look_up(&self, is_needed: bool) -> Option<Variant> {
        let now = self.world.now();
        self.on_machine(|machine| {
            let delay_ns: u64 = machine.dns_delays.iter().sum();
            machine.volume.block(delay_ns);
            if delay_ns > 0 && is_needed {
                machine.hits.record(FaultKind::SlowDns);
            }
            machine.looks_up_until = machine.looks_up_until.max(now + delay_ns);
            machine.dns_errors.first().copied()
        })?
    }

    /// Returns the contents of a file in `/proc/net`, from which a member learns the address of its default route.
    pub(super) fn routing_table(&self, path: &Path) -> Option<String> {
        let leaf = |address: IpAddr| format!("|-- {address}\n /32 host LOCAL\n");
        let own = || self.world.lock().tcp.address_of(Some(self.owner.machine));
        match path.to_str()? {
            "/proc/net/route" => Some("eth0 00000000 00000000 0003 0 0 0 00000000\n".into()),
            "/proc/net/fib_trie" => Some(leaf(Ipv4Addr::LOCALHOST.into()) + &leaf(own())),
            _ => None,
        }
    }
}

impl NameService for Process {
    fn addresses(&self, host: &str) -> io::Result<Vec<SocketAddr>> {
        let count = self.world.plan.nodes.count();
        let named = MachineId::first(count).find(|machine| host_name(*machine) == host);
        // The lookups for a peer to which the member has a connection are only those of the prober.
        let own = self.owner.machine;
        let is_needed = named.is_some_and(|named| named != own && !self.world.lock().tcp.has_dialled(own, named));
        let error = self.look_up(is_needed);
        let Some(named) = named else { return Ok(Vec::new()) };
        let error = if named == self.owner.machine { None } else { error };
        if error.is_some() && is_needed {
            self.on_machine(|machine| machine.hits.record(FaultKind::WrongDns));
        }
        let machine = match error {
            Some(Variant::Failure) => return Err(io::Error::other("server failure")),
            Some(_) => named.behind(1, count),
            None => named,
        };
        let dead = self.world.settings.has_dead_addresses.then(|| IpAddr::from(DEAD_ADDRESS));
        let dead = dead.filter(|_| named != self.owner.machine && !self.world.settings.has_discovery);
        let addresses = dead.into_iter().chain([self.world.lock().tcp.address_of(Some(machine))]);
        Ok(addresses.map(|address| SocketAddr::new(address, 0)).collect())
    }

    fn names(&self, address: IpAddr) -> io::Result<Vec<String>> {
        self.look_up(false);
        Ok(self.world.lock().tcp.machine_at(address).map(host_name).into_iter().collect())
    }

    fn services(&self, name: &str) -> io::Result<Vec<Srv>> {
        self.look_up(false);
        let ssl = if self.world.settings.has_tls { "-ssl" } else { "" };
        let record = |machine| Srv { priority: 0, target: host_name(machine), port: PEER_PORT };
        let suffix = srv_name(&self.world).map(|name| format!("-{name}")).unwrap_or_default();
        let count = if name == format!("_etcd-server{ssl}{suffix}._tcp.sim") { self.world.plan.founders } else { 0 };
        Ok(MachineId::first(count).map(record).collect())
    }
}

/// Returns the suffix of the service name in the SRV records of the initial members, if it has one.
pub(crate) fn srv_name(world: &World) -> Option<&'static str> {
    world.settings.has(MachineId::at(0), 60, 400).then_some("blue")
}
