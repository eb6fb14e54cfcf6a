//! The channel of a program's `Client`: tonic's own connections, with the user's timeouts and keepalives, over
//! simulated TCP. Only the balancer is replaced, because tonic's draws real entropy.

use std::io;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use detcd_sim::history::ClientId;
use detcd_sim::prng::below;
use detcd_sim::sorted::SortedMap;
use etcd_client::{BalancedChannelBuilder, Channel};
use http::{Request, Uri};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, DuplexStream};
use tokio::sync::mpsc::{self, Receiver, Sender};
use tonic::body::Body;
use tonic::transport::{self, Endpoint, channel::Change};
use tower::ServiceExt as _;
use tower::util::BoxCloneSyncService;

use crate::host::world::{Stream, World, host_name};
use crate::program::ProgramStream;

#[derive(Clone)]
pub(super) struct Dialler {
    pub world: Arc<World>,
    pub client: ClientId,
}

struct Balancer {
    dialler: Dialler,
    changes: Receiver<Change<Uri, Endpoint>>,
    /// Each endpoint's channel, and a reference count that shows whether a dial is in progress: the connector holds one
    /// reference, and each dial another.
    channels: SortedMap<String, (transport::Channel, Weak<()>)>,
}

impl BalancedChannelBuilder for Dialler {
    type Error = etcd_client::Error;

    fn balanced_channel(self, capacity: usize) -> Result<(Channel, Sender<Change<Uri, Endpoint>>), Self::Error> {
        let (sender, changes) = mpsc::channel(capacity);
        let balancer = Arc::new(Mutex::new(Balancer { dialler: self, changes, channels: SortedMap::new() }));
        let service = tower::service_fn(move |request: Request<Body>| {
            let channel = balancer.lock().unwrap_or_else(PoisonError::into_inner).pick();
            async move { Ok::<_, tower::BoxError>(channel.ok_or("no endpoint is left")?.oneshot(request).await?) }
        });
        Ok((Channel::Custom(BoxCloneSyncService::new(service)), sender))
    }
}

impl Balancer {
    /// Picks an endpoint at random. Like tonic, it avoids those that are being dialled.
    fn pick(&mut self) -> Option<transport::Channel> {
        while let Ok(change) = self.changes.try_recv() {
            match change {
                Change::Insert(uri, endpoint) => {
                    let (dialler, token) = (self.dialler.clone(), Arc::new(()));
                    let (holders, keepalive) = (Arc::downgrade(&token), endpoint.get_tcp_keepalive());
                    let connector =
                        tower::service_fn(move |uri| dialler.clone().dial(uri, keepalive, Arc::clone(&token)));
                    self.channels.insert(uri.to_string(), (endpoint.connect_with_connector_lazy(connector), holders))
                }
                Change::Remove(uri) => self.channels.remove(&uri.to_string()),
            };
        }
        let fewest = self.channels.values().map(|(_, holders)| holders.strong_count()).min()?;
        let idle: Vec<_> = self.channels.values().filter(|(_, holders)| holders.strong_count() == fewest).collect();
        Some(idle[below(self.dialler.world.draw(Stream::Program), idle.len() as u64) as usize].0.clone())
    }
}

impl Dialler {
    async fn dial(self, uri: Uri, keepalive: Option<Duration>, _token: Arc<()>) -> io::Result<TokioIo<DuplexStream>> {
        let machine = self.world.plan.nodes.machines().find(|machine| uri.host() == Some(&host_name(*machine)));
        let machine = machine.ok_or_else(|| io::Error::other(format!("{uri} is not one of `Sim::endpoints`")))?;
        let socket = crate::program::connect(&self.world, machine, self.client, keepalive).await?;
        let (near, far) = tokio::io::duplex(1 << 16);
        #[expect(clippy::disallowed_methods, reason = "the task belongs to the program's runtime")]
        tokio::spawn(relay(far, socket));
        Ok(TokioIo::new(near))
    }
}

async fn relay(client: DuplexStream, socket: ProgramStream) {
    let ((requests, mut to_client), (mut responses, to_member)) = (tokio::io::split(client), tokio::io::split(socket));
    tokio::select! {
        biased;
        _ = tokio::io::copy(&mut responses, &mut to_client) => {}
        _ = forward_frames(requests, to_member) => {}
    }
}

/// Forwards a client's HTTP/2 frames, except for `RST_STREAM(STREAM_CLOSED)`. h2 sends that for a stream that it has
/// reset before and then forgotten, and it forgets by the real clock.
async fn forward_frames(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) -> io::Result<()> {
    const PREFACE_BYTES: u64 = 24;
    const HEADER_BYTES: usize = 9;
    tokio::io::copy(&mut (&mut from).take(PREFACE_BYTES), &mut to).await?;
    loop {
        let mut frame = vec![0; HEADER_BYTES];
        from.read_exact(&mut frame).await?;
        frame.resize(HEADER_BYTES + u32::from_be_bytes([0, frame[0], frame[1], frame[2]]) as usize, 0);
        from.read_exact(&mut frame[HEADER_BYTES..]).await?;
        if !matches!(frame[..], [0, 0, 4, 3, .., 0, 0, 0, 5]) {
            to.write_all(&frame).await?;
        }
    }
}
