//! The connections of a user's program. They report what happens to them, because no member sees a call that does not
//! arrive.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use detcd_sim::history::{ClientId, Nanos};
use detcd_sim::machine::MachineId;
use detcd_sim::sorted::SortedMap;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::event::{Encounter, Event, Mishap, MishapKind};
use crate::host::socket::{self, TcpStream, dialler_port};
use crate::host::tcp::{CLIENT_PORT, Connection, EndState, RETRIES_TIMEOUT};
use crate::host::world::{MS, SECOND, World, sleep};

/// How often the connections are checked for a stall. Data that is stuck at two checks in a row is delayed.
const CHECK_INTERVAL: Nanos = 50 * MS;

/// A program's end of a connection to a member.
pub(crate) struct ProgramStream {
    stream: TcpStream,
    world: Arc<World>,
    /// What it reports if it breaks. `None` once it has.
    mishap: Option<Mishap>,
}

fn report(world: &World, mut mishap: Mishap) {
    let tcp = &world.lock().tcp;
    mishap.trap = mishap.connection.and_then(|number| tcp.connections.get(&number)?.sprung_trap);
    mishap.is_routed = tcp.is_routed(None, mishap.machine);
    world.emit(Event::Encountered(Encounter::Connection(mishap)));
}

fn mishap(world: &World, kind: MishapKind, machine: MachineId, client: ClientId, connection: Option<u64>) -> Mishap {
    Mishap { kind, machine, client, connection, opened_at: world.now(), trap: None, is_routed: true }
}

/// Connects a client of the program to a member.
pub(crate) async fn connect(
    world: &Arc<World>,
    machine: MachineId,
    client: ClientId,
    keepalive: Option<Duration>,
) -> io::Result<ProgramStream> {
    let address = SocketAddr::new(world.lock().tcp.address_of(Some(machine)), CLIENT_PORT);
    let is_routed = world.lock().tcp.is_routed(None, machine);
    if !is_routed {
        report(world, mishap(world, MishapKind::Unanswered, machine, client, None));
    }
    let dialled = socket::connect(Arc::clone(world), None, address, RETRIES_TIMEOUT).await;
    let stream = dialled.inspect_err(|_| report(world, mishap(world, MishapKind::Refused, machine, client, None)))?;
    world.tap.lock().clients.insert(stream.dialler_port(), (client, stream.connection()));
    // Linux takes whole seconds in this range.
    keepalive.iter().for_each(|idle| stream.keep_alive(idle.as_secs().clamp(1, 32_767) * SECOND));
    let mishap = Some(mishap(world, MishapKind::Broken, machine, client, Some(stream.connection())));
    Ok(ProgramStream { stream, world: Arc::clone(world), mishap })
}

/// Reports each connection of the program whose data is stuck, in the network or at a paused member. It never returns.
pub(super) async fn report_stalls(world: Arc<World>) {
    // By connection, at how many checks in a row it was stalled.
    let mut checks = SortedMap::<u64, u32>::new();
    loop {
        sleep(CHECK_INTERVAL).await;
        let stalled = stalled_connections(&world);
        checks.retain(|number, _| stalled.iter().any(|(it, _)| it == number));
        for (number, machine) in stalled {
            let count = checks.entry(number).or_default();
            *count += 1;
            let client = world.tap.lock().clients.get(&dialler_port(number)).copied();
            if let Some((client, _)) = client.filter(|(_, connection)| *connection == number && *count == 2) {
                report(&world, mishap(&world, MishapKind::Stalled, machine, client, Some(number)));
            }
        }
    }
}

fn stalled_connections(world: &World) -> Vec<(u64, MachineId)> {
    let state = world.lock();
    let stalled = |(number, Connection { ends, .. }): (&u64, &Connection)| {
        let [client, member] = ends;
        let machine = member.site.filter(|_| client.site.is_none() && client.state == EndState::Open)?;
        let is_unread = state.machines[machine].pauses > 0 && member.has_unread();
        (is_unread || client.is_retransmitting() || member.is_retransmitting()).then_some((*number, machine))
    };
    state.tcp.connections.iter().filter_map(stalled).collect()
}

impl ProgramStream {
    fn report_break(&mut self) {
        self.mishap.take().into_iter().for_each(|mishap| report(&self.world, mishap));
    }

    /// Returns whether the stream has ended for another reason than that the member is done with it.
    fn is_cut_short(&self) -> bool {
        let Some(Mishap { machine, .. }) = self.mishap else { return false };
        let state = self.world.lock();
        let host = &state.machines[machine];
        let is_trapped =
            state.tcp.connections.get(&self.stream.connection()).is_some_and(|it| it.sprung_trap.is_some());
        is_trapped || host.process.is_none() || host.signalled_at.is_some()
    }
}

impl AsyncRead for ProgramStream {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let space = into.remaining();
        let result = ready!(Pin::new(&mut self.stream).poll_read(context, into));
        let has_ended = space > 0 && into.remaining() == space;
        if result.is_err() || has_ended && self.is_cut_short() {
            self.report_break();
        }
        Poll::Ready(result)
    }
}

impl AsyncWrite for ProgramStream {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let result = ready!(Pin::new(&mut self.stream).poll_write(context, bytes));
        Poll::Ready(result.inspect_err(|_| self.report_break()))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        // The program is done with the connection, so it will not notice a break.
        if self.mishap.take().is_some() {
            self.world.emit(Event::Encountered(Encounter::Closed(self.stream.connection())));
        }
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
