//! The handshake of the peer protocol, as somebody who is not a member makes it.

use detcd_sim::machine::MachineId;
use rustls::ClientConfig;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::Clients;
use crate::host::world::within;

/// The IDs of the cluster, the dialler and the member that it wants to reach.
pub(crate) type Hello = [u64; 3];

pub(crate) const MEMBER_LIST_REQUEST: Hello = [0; 3];

/// The first bytes of the responses.
pub(crate) const OTHER_CLUSTER: u8 = 1;
pub(crate) const OTHER_MEMBER: u8 = 2;
pub(crate) const REMOVED: u8 = 4;
pub(crate) const MEMBER_LIST: u8 = 6;

/// Sends a handshake to a member's peer port, and returns the first byte of the response, if there is one.
pub(crate) async fn handshake(clients: &Clients, machine: MachineId, tls: &ClientConfig, hello: Hello) -> Option<u8> {
    let port = clients.world().lock().machines[machine].peer_port;
    let mut transport = clients.open_port((machine, port), tls, b"h2").await?;
    let exchange = async {
        transport.write_all(&[b"detcd/1\n", hello.map(u64::to_be_bytes).as_flattened()].concat()).await?;
        transport.flush().await?;
        transport.read_u8().await
    };
    within(clients.timeout(), exchange).await?.ok()
}
