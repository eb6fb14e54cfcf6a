//! TCP relays in front of the members' ports, which apply the simulator's network model to real connections.
//!
//! The link of a byte is given by its direction, not by who dialled: etcd's Raft messages travel in the response to a
//! request of their receiver. A relay cannot drop bytes from a stream. Like TCP, it delays what is lost, and holds what
//! meets a partition until that heals.

use std::cell::{Cell, RefCell};
use std::io;
use std::net::Ipv4Addr;
use std::rc::Rc;
use std::time::Duration;

use detcd_sim::faults::Hits;
use detcd_sim::machine::MachineId;
use detcd_sim::network::{Network, Topology};
use detcd_sim::plan::Plan;
use detcd_sim::prng::{Prng, nth};
use detcd_sim::scenario::FaultKind;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, mpsc};
use tokio::task::{spawn_blocking, spawn_local};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::dialler;

const SEGMENT_BYTES_MAX: usize = 16 << 10;
/// How many segments one direction of a connection buffers before its sender blocks.
const SEGMENTS_MAX: usize = 512;
/// A connection that is dialled across a partition is closed after this time.
const DIAL_TIMEOUT: Duration = Duration::from_secs(1);

/// The state of all links of a run.
pub struct Relays {
    pub network: RefCell<Network>,
    /// For each member, how many faults cut it off from the clients.
    pub client_cuts: RefCell<Vec<i32>>,
    /// For each member, how many faults keep its host silent. Nothing passes to or from it, not even a reset.
    pub(crate) silences: RefCell<Vec<i32>>,
    /// For each member, the effects of faults on its process and on its clients' packets.
    pub(crate) hits: RefCell<Vec<Hits>>,
    /// To be notified when a cut ends.
    pub healed: Notify,
    /// The latest process of each member.
    pub pids: RefCell<Vec<Option<u32>>>,
    topology: Topology,
    began: Instant,
    draw: Cell<u64>,
}

/// One direction of a connection.
#[derive(Clone, Copy)]
enum Link {
    Peer { from: MachineId, to: MachineId },
    Client { region: u32, machine: MachineId, is_response: bool },
}

/// Connects to a loopback port.
pub async fn dial(port: u16) -> io::Result<TcpStream> {
    TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await
}

impl Relays {
    pub fn new(plan: &Plan, seed: u64) -> Rc<Relays> {
        Rc::new(Relays {
            network: Network::new(Prng::new(seed), &plan.topology).into(),
            client_cuts: vec![0; plan.nodes.count()].into(),
            silences: vec![0; plan.nodes.count()].into(),
            hits: vec![Hits::default(); plan.nodes.count()].into(),
            healed: Notify::new(),
            pids: vec![None; plan.nodes.count()].into(),
            topology: plan.topology.clone(),
            began: Instant::now(),
            draw: seed.into(),
        })
    }

    /// Starts a relay to `port` of `machine`, for the clients of `region` or else for peers. Returns the relay's port.
    pub async fn listen(self: &Rc<Self>, machine: MachineId, port: u16, region: Option<u32>) -> io::Result<u16> {
        let (listener, relays) = (TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?, Rc::clone(self));
        let own_port = listener.local_addr()?.port();
        spawn_local(async move {
            loop {
                match listener.accept().await {
                    Ok((near, _)) => drop(spawn_local(Rc::clone(&relays).serve(near, machine, port, region))),
                    // Descriptors may become free again.
                    Err(_) => sleep(Duration::from_millis(10)).await,
                }
            }
        });
        Ok(own_port)
    }

    async fn serve(
        self: Rc<Self>,
        mut near: TcpStream,
        machine: MachineId,
        port: u16,
        region: Option<u32>,
    ) -> io::Result<()> {
        timeout(DIAL_TIMEOUT, self.wait_for_host(machine)).await?;
        let mut far = dial(port).await?;
        let links = match region {
            Some(region) => [false, true].map(|is_response| Link::Client { region, machine, is_response }),
            None => {
                let (pids, from, to) =
                    (self.pids.borrow().clone(), near.peer_addr()?.port(), near.local_addr()?.port());
                let dialler = spawn_blocking(move || dialler::find(&pids, from, to)).await?;
                let dialler = MachineId::at(dialler.ok_or(io::ErrorKind::NotFound)?);
                [Link::Peer { from: dialler, to: machine }, Link::Peer { from: machine, to: dialler }]
            }
        };
        timeout(DIAL_TIMEOUT, self.wait_until_open(&links)).await?;
        near.set_nodelay(true).and(far.set_nodelay(true))?;
        let (near, far) = (near.split(), far.split());
        tokio::try_join!(self.forward(near.0, far.1, links[0]), self.forward(far.0, near.1, links[1])).map(drop)
    }

    /// Copies one direction. Its end travels like a segment, so that no FIN crosses a partition.
    async fn forward(&self, mut from: ReadHalf<'_>, mut to: WriteHalf<'_>, link: Link) -> io::Result<()> {
        let (sender, mut in_flight) = mpsc::channel::<(Instant, Vec<u8>)>(SEGMENTS_MAX);
        let receive = async {
            let mut buffer = vec![0; SEGMENT_BYTES_MAX];
            loop {
                let length = from.read(&mut buffer).await.unwrap_or(0);
                let arrival = Instant::now() + Duration::from_nanos(self.draw_delay_ns(link, length));
                if sender.send((arrival, buffer[..length].to_vec())).await.is_err() || length == 0 {
                    return Ok(());
                }
            }
        };
        let deliver = async {
            while let Some((arrival, bytes)) = in_flight.recv().await {
                sleep_until(arrival).await;
                self.wait_until_open(&[link]).await;
                if bytes.is_empty() {
                    break;
                }
                to.write_all(&bytes).await?;
            }
            to.shutdown().await
        };
        tokio::try_join!(receive, deliver).map(drop)
    }

    fn draw_delay_ns(&self, link: Link, bytes: usize) -> u64 {
        match link {
            Link::Peer { from, to } => {
                let now = detcd_core::time::nanos(self.began.elapsed());
                self.network.borrow_mut().segment_delay_ns(from, to, now, bytes as u64)
            }
            Link::Client { region, machine, is_response } => {
                self.draw.update(|draw| nth(draw, 7));
                self.topology.client_delay_ns(region, machine, is_response, self.draw.get())
            }
        }
    }

    /// Returns whether a fault keeps the host of a member silent.
    pub(crate) fn is_silent(&self, machine: MachineId) -> bool {
        self.silences.borrow().get(machine.place()) > Some(&0)
    }

    /// Waits while the host of a member is silent.
    pub(crate) async fn wait_for_host(&self, machine: MachineId) {
        while self.is_silent(machine) {
            self.healed.notified().await;
        }
    }

    /// Counts an effect of a fault on a member.
    pub(crate) fn record_hit(&self, kind: FaultKind, machine: MachineId) {
        self.hits.borrow_mut().get_mut(machine.place()).into_iter().for_each(|hits| hits.record(kind));
    }

    /// Returns whether a segment has to wait, and counts that as an effect of the cut.
    fn holds(&self, link: &Link) -> bool {
        match *link {
            Link::Peer { from, to } => {
                self.network.borrow_mut().blocks(from, to) || self.is_silent(from) || self.is_silent(to)
            }
            Link::Client { machine, .. } if self.client_cuts.borrow()[machine.place()] > 0 => {
                self.record_hit(FaultKind::ClientCut, machine);
                true
            }
            Link::Client { region, machine, .. } => {
                self.is_silent(machine) || self.topology.cuts_client(&self.network.borrow(), region, machine)
            }
        }
    }

    async fn wait_until_open(&self, links: &[Link]) {
        while links.iter().any(|link| self.holds(link)) {
            self.healed.notified().await;
        }
    }
}
