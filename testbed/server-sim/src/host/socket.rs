//! The sockets through which servers and clients use the simulated TCP.

use std::future::poll_fn;
use std::io::{self, ErrorKind, IoSlice};
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Buf as _;
use detcd::environment::{Listen, Socket};
use detcd_sim::history::Nanos;
use detcd_sim::prng::{below, nth, permille};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::executor::{Lineage, Owner};
use super::process::Process;
use super::tcp::{Backlog, CLIENT_PORT, EndId, EndState, METRICS_PORT};
use super::world::{SECOND, State, Stream, World, sleep};
use crate::event::Event;

/// Runs the timers of all connections, for ever.
pub(crate) async fn pump(world: Arc<World>) {
    let mut alarm = pin!(world.sleep_until(0));
    poll_fn(|context| {
        loop {
            let tcp = &mut world.lock().tcp;
            tcp.run_timers(world.now(), |to, bytes| world.emit(Event::Delivered { to, bytes }));
            tcp.pump = Some(context.waker().clone());
            let Some(at) = tcp.next_timer() else { return Poll::Pending };
            alarm.set(world.sleep_until(at));
            ready!(alarm.as_mut().poll(context));
        }
    })
    .await
}

/// Connects from a process, or from the clients' host. Like the kernel, it repeats an unanswered SYN.
pub(crate) async fn connect(
    world: Arc<World>,
    owner: Option<Owner>,
    address: SocketAddr,
    user_timeout: Nanos,
) -> io::Result<TcpStream> {
    let from = owner.map(|owner| owner.machine);
    for retries in 0..6 {
        let to = world.lock().tcp.machine_at(address.ip());
        let latency = world.lock().tcp.latency(from, to, world.now(), 0);
        sleep(latency).await;
        let Some(to) = to.filter(|to| world.lock().tcp.is_routed(from, *to)) else {
            if to.is_some() {
                world.lock().tcp.count_blocked(from, to);
                world.lock().tcp.count_blocked(to, from);
            }
            sleep(SECOND << retries).await;
            continue;
        };
        let number = world.lock().tcp.establish(from, (to, address.port()), user_timeout, world.now());
        let stream = number.map(|number| TcpStream { world: Arc::clone(&world), id: (number, 0) });
        sleep(latency).await;
        return stream.ok_or(ErrorKind::ConnectionRefused.into());
    }
    Err(ErrorKind::TimedOut.into())
}

#[derive(Debug)]
pub(super) struct Listener {
    process: Arc<Process>,
    port: u16,
}

impl Listener {
    pub fn bind(process: Arc<Process>, port: u16) -> io::Result<Listener> {
        let key = (process.owner.machine, port);
        if !process.is_alive() || process.world.lock().tcp.listeners.contains_key(&key) {
            return Err(ErrorKind::AddrInUse.into());
        }
        process.world.lock().tcp.listeners.insert(key, Backlog::default());
        Ok(Listener { process, port })
    }
}

impl Listen for Listener {
    fn address(&self) -> SocketAddr {
        SocketAddr::new(self.process.world.lock().tcp.address_of(Some(self.process.owner.machine)), self.port)
    }

    fn poll_accept(&self, context: &mut Context<'_>, idle: Duration) -> Poll<(Box<dyn Socket>, SocketAddr)> {
        let (world, idle) = (&self.process.world, detcd_core::time::nanos(idle));
        let tcp = &mut world.lock().tcp;
        let Some(backlog) = tcp.listeners.get_mut(&(self.process.owner.machine, self.port)) else {
            return Poll::Pending;
        };
        let Some(number) = backlog.waiting.pop_front() else {
            backlog.acceptor = Some(context.waker().clone());
            return Poll::Pending;
        };
        let ends = &mut tcp.connections.get_mut(&number).expect("the backlog holds its end").ends;
        ends[1].keepalive = Some(idle);
        let from = SocketAddr::new(ends[0].address, dialler_port(number));
        tcp.schedule(world.now() + idle, (number, 1));
        if [CLIENT_PORT, METRICS_PORT].contains(&self.port) {
            world.scheduler.lock().lineage = Lineage::Acceptor;
        }
        Poll::Ready((Box::new(TcpStream { world: Arc::clone(world), id: (number, 1) }), from))
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        let (world, is_alive) = (&self.process.world, self.process.is_alive());
        let tcp = &mut world.lock().tcp;
        let backlog = is_alive.then(|| tcp.listeners.remove(&(self.process.owner.machine, self.port))).flatten();
        backlog.into_iter().flat_map(|it| it.waiting).for_each(|number| tcp.close((number, 1), world.now()));
    }
}

pub(crate) struct TcpStream {
    world: Arc<World>,
    id: EndId,
}

pub(crate) fn dialler_port(connection: u64) -> u16 {
    32_768 + (connection % 28_000) as u16
}

impl TcpStream {
    /// Returns the number of its connection.
    pub fn connection(&self) -> u64 {
        self.id.0
    }

    pub fn dialler_port(&self) -> u16 {
        dialler_port(self.id.0)
    }

    /// Enables TCP keepalive after `idle` of silence.
    pub fn keep_alive(&self, idle: Nanos) {
        let tcp = &mut self.world.lock().tcp;
        tcp.end(self.id).into_iter().for_each(|end| end.keepalive = Some(idle));
        tcp.schedule(self.world.now() + idle, self.id);
    }

    /// Returns how many of `bytes` one call transfers: usually all.
    fn shorten(&self, state: &mut State, bytes: usize) -> usize {
        let draw = state.draws.next(Stream::Socket, self.world.now());
        let is_short = bytes > 1 && permille(draw, self.world.settings.short_io_permille);
        if is_short { 1 + below(nth(draw, 0), bytes as u64 - 1) as usize } else { bytes }
    }
}

impl Socket for TcpStream {
    fn poll_read_ready(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let tcp = &mut self.world.lock().tcp;
        let end = tcp.end(self.id)?;
        if !end.received.is_empty() || end.has_eof || end.state != EndState::Open {
            return Poll::Ready(Ok(()));
        }
        end.wakers[0] = Some(context.waker().clone());
        Poll::Pending
    }

    fn poll_write_ready(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let tcp = &mut self.world.lock().tcp;
        if tcp.capacity(self.id) > 0 || tcp.end(self.id)?.state != EndState::Open {
            return Poll::Ready(Ok(()));
        }
        tcp.end(self.id)?.wakers[1] = Some(context.waker().clone());
        Poll::Pending
    }

    fn try_read(&self, into: &mut [u8]) -> io::Result<usize> {
        let state = &mut *self.world.lock();
        let end = state.tcp.end(self.id)?;
        let available = end.received.len().min(into.len());
        if available == 0 {
            return match end.state {
                _ if end.has_eof || into.is_empty() => Ok(0),
                EndState::Open => Err(ErrorKind::WouldBlock.into()),
                EndState::Closed | EndState::Gone => Err(end.error.unwrap_or(ErrorKind::NotConnected).into()),
            };
        }
        let length = self.shorten(state, available);
        state.tcp.end(self.id)?.received.copy_to_slice(&mut into[..length]);
        state.tcp.end((self.id.0, 1 - self.id.1))?.wake(1);
        Ok(length)
    }

    fn try_write_vectored(&self, pieces: &[IoSlice<'_>]) -> io::Result<usize> {
        let state = &mut *self.world.lock();
        let end = state.tcp.end(self.id)?;
        if end.state != EndState::Open || end.has_shut_down {
            return Err(end.error.unwrap_or(ErrorKind::BrokenPipe).into());
        }
        let (offered, capacity) = (pieces.iter().map(|piece| piece.len()).sum::<usize>(), state.tcp.capacity(self.id));
        if offered == 0 || capacity == 0 {
            return if offered == 0 { Ok(0) } else { Err(ErrorKind::WouldBlock.into()) };
        }
        let length = self.shorten(state, offered.min(capacity));
        let mut bytes = Vec::with_capacity(length);
        for piece in pieces {
            bytes.extend_from_slice(&piece[..piece.len().min(length - bytes.len())]);
        }
        state.tcp.send(self.id, bytes.into(), self.world.now());
        Ok(length)
    }

    fn peek(&self) -> Option<u8> {
        self.world.lock().tcp.end(self.id).ok()?.received.first().copied()
    }
}

impl AsyncRead for TcpStream {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_read_ready(context))?;
        let available = self.world.lock().tcp.end(self.id)?.received.len().max(1);
        let length = self.try_read(into.initialize_unfilled_to(available.min(into.remaining())))?;
        into.advance(length);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for TcpStream {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        pieces: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_write_ready(context))?;
        Poll::Ready(self.try_write_vectored(pieces))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.world.lock().tcp.shut_down(self.id, self.world.now());
        Poll::Ready(Ok(()))
    }
}

impl std::fmt::Debug for TcpStream {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.id.fmt(f)
    }
}

impl Drop for TcpStream {
    fn drop(&mut self) {
        self.world.lock().tcp.close(self.id, self.world.now());
    }
}
