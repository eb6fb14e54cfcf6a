//! The real loopback ports: one for each member, whose bytes are relayed to simulated TCP, and one for the control API.

use std::cell::Cell;
use std::net::{Ipv4Addr, SocketAddr};
use std::rc::Rc;
use std::sync::Arc;

use detcd_scenarios::usage::UsageError;
use detcd_sim::history::ClientId;
use detcd_sim::machine::MachineId;
use tokio::net::{TcpListener, TcpStream};

use super::control;
use crate::host::executor::spawn;
use crate::host::world::{MS, World, sleep};
use crate::nemesis::Nemesis;
use crate::program::{KEEPALIVE, connect};

const BUFFER_BYTES: usize = 1 << 16;

pub(super) struct Ports {
    members: Vec<TcpListener>,
    control: TcpListener,
}

fn address(listener: &TcpListener) -> SocketAddr {
    listener.local_addr().expect("a listener has an address")
}

impl Ports {
    /// Binds consecutive ports from `first` on, or free ones.
    pub async fn bind(members: u16, first: Option<u16>) -> Result<Ports, UsageError> {
        let mut all = Vec::new();
        for port in (0..=members).map(|offset| first.map_or(0, |first| first + offset)) {
            let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await;
            all.push(listener.map_err(|error| UsageError(format!("failed to listen on port {port}: {error}")))?);
        }
        Ok(Ports { control: all.pop().expect("the last port"), members: all })
    }

    pub fn addresses(&self) -> Vec<SocketAddr> {
        self.members.iter().map(address).collect()
    }

    pub fn control_address(&self) -> SocketAddr {
        address(&self.control)
    }

    /// `has_process` says whether faults can pause and kill the program.
    pub fn serve(self, nemesis: Rc<Nemesis>, has_process: bool) {
        let connections = Rc::new(Cell::new(0));
        for (machine, listener) in nemesis.world().plan.nodes.machines().zip(self.members) {
            let (world, connections) = (Arc::clone(nemesis.world()), Rc::clone(&connections));
            spawn(accept(listener, move |stream| {
                connections.update(|count| count + 1);
                spawn(relay(Arc::clone(&world), machine, ClientId(connections.get()), stream));
            }));
        }
        spawn(accept(self.control, move |stream| spawn(control::serve(Rc::clone(&nemesis), has_process, stream))));
    }
}

async fn accept(listener: TcpListener, serve: impl Fn(TcpStream)) {
    loop {
        match listener.accept().await {
            Ok((stream, _)) => serve(stream),
            // The process may be out of file descriptors.
            Err(_) => sleep(50 * MS).await,
        }
    }
}

/// Suspends `future` during a `fast-forward`, in which the program must appear to stand still.
async fn outside_fast_forward<F: Future>(world: &World, future: F) -> F::Output {
    let (tap, mut future) = (&world.tap, std::pin::pin!(future));
    loop {
        tokio::select! {
            biased;
            () = tap.until(|| tap.is_fast_forwarding()) => tap.until(|| !tap.is_fast_forwarding()).await,
            output = &mut future => return output,
        }
    }
}

/// Relays one connection. It is reset if the simulated one is refused or breaks.
async fn relay(world: Arc<World>, machine: MachineId, client: ClientId, mut real: TcpStream) {
    let relayed = async {
        real.set_nodelay(true)?;
        // The kernel answers the program's own keepalive probes, so the relay has to send some.
        let mut simulated = connect(&world, machine, client, Some(KEEPALIVE)).await?;
        tokio::io::copy_bidirectional_with_sizes(&mut real, &mut simulated, BUFFER_BYTES, BUFFER_BYTES).await
    };
    if outside_fast_forward(&world, relayed).await.is_err() {
        let _ = real.set_zero_linger();
    }
}
