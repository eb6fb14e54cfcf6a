//! Accepts connections from peers, checks their handshake, and passes their frames to the node.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use bytes::BytesMut;
use detcd_core::config::CLUSTER_VERSION;
use detcd_core::peer::{Speaker, removal_notice};
use detcd_core::types::{ClusterId, NodeId};
use detcd_core::{NodeStatus, Phase, StoreView};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::{Notify, watch};

use super::member_list::MemberList;
use super::receive::Receiver;
use super::return_path::ReturnWriter;
use super::wire::{HandshakeStatus, Hello, Welcome, read_hello, write_frame, write_welcome};
use super::witness::{Exchange, Witness};
use super::{Outboxes, Starting, introduction};
use crate::driver::inbox::Inbox;
use crate::driver::{BEFORE_START, Published};
use crate::net::port::{Admitted, PendingHandshakes, Port};
use crate::net::tls::Http;
use crate::os::host::{Host, Task};
use crate::os::log_rate_limit::LogRateLimiter;
use crate::os::socket::origin;
use crate::os::urls::Url;

/// The timeout of the handshake on an incoming connection.
const HELLO_TIME_MAX: Duration = Duration::from_secs(5);
/// How long of that a connection may wait for the node to load its data.
const LOAD_WAIT_MAX: Duration = Duration::from_secs(2);
/// How long the connection stays open after the member list.
const REPLY_WAIT_MAX: Duration = Duration::from_secs(2);
/// The maximum number of connections whose handshake is in progress.
const HANDSHAKES_MAX: u32 = 256;
/// How long to wait after the operating system refuses a new connection.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// The maximum number of peers whose announced URLs are remembered. It exceeds the size of any cluster.
const NEWCOMERS_MAX: usize = 16;

const UNREADY: Welcome = Welcome { verdict: HandshakeStatus::Unready, cluster: ClusterId(0), local: NodeId(0) };

/// The receiving state for a peer that has connected.
struct Other {
    /// The task of its newest connection. A new connection replaces the old one, which the peer has abandoned.
    connection: Mutex<Option<Task>>,
    receiver: Receiver,
    witness: Arc<Witness>,
}

/// The receiving side of the peer transport.
pub struct Inbound {
    host: Host,
    published: Arc<Published>,
    outboxes: Outboxes,
    others: Mutex<BTreeMap<NodeId, Arc<Other>>>,
    newcomers: watch::Sender<BTreeMap<NodeId, Vec<Url>>>,
    inbox: Arc<Inbox>,
    /// Limits the log lines about rejected connections.
    rejected: LogRateLimiter,
    /// Set if new members may add themselves.
    pub(super) joins: OnceLock<super::joins::Joins>,
    pub(super) starting: Arc<Starting>,
}

impl Inbound {
    /// Creates the receiver, which puts incoming frames into `inbox`. `published` supplies the membership, and
    /// `outboxes` shows which peers this member can reach.
    pub fn new(host: Host, published: Arc<Published>, inbox: Arc<Inbox>, outboxes: Outboxes) -> Arc<Inbound> {
        let (others, newcomers) = (Mutex::default(), watch::Sender::default());
        Arc::new(Inbound {
            host,
            published,
            outboxes,
            others,
            newcomers,
            inbox,
            rejected: LogRateLimiter::default(),
            joins: OnceLock::new(),
            starting: Arc::default(),
        })
    }

    /// Subscribes to the peer URLs that peers announced in their handshake and that the membership does not list.
    pub fn newcomers(&self) -> watch::Receiver<BTreeMap<NodeId, Vec<Url>>> {
        self.newcomers.subscribe()
    }

    /// Closes the connections from removed members. When they reconnect, the handshake reports their removal.
    pub fn forget_removed(&self, view: &StoreView) {
        self.others.lock().unwrap_or_else(PoisonError::into_inner).retain(|peer, _| !view.has_removed(*peer));
    }

    /// Accepts peer connections on `port` until the future is dropped.
    pub async fn serve(self: Arc<Inbound>, port: Port) {
        let handshakes = PendingHandshakes::new(self.host.clone(), HANDSHAKES_MAX, HELLO_TIME_MAX);
        loop {
            match self.host.accept(&port.listener).await {
                Ok((stream, from)) => {
                    let (inbound, acceptor, slot) =
                        (Arc::clone(&self), port.acceptor.clone(), handshakes.enter().await);
                    self.host.spawn_detached(async move {
                        let handshake =
                            async { inbound.handshake(acceptor.admit(stream, from, Http::One).await?.0).await };
                        // A peer that closes the connection itself was not rejected, so that is not logged.
                        if let Err(error) = slot.run(handshake).await
                            && error.kind() != io::ErrorKind::UnexpectedEof
                            && let Some(more) = inbound.rejected.allow(inbound.host.now())
                        {
                            tracing::warn!(from = origin(from), %error, more, "rejected connection on peer endpoint");
                        }
                    });
                }
                Err(error) => {
                    tracing::warn!(%error, "failed to accept a peer connection; check the limit of open files");
                    self.host.sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    /// Performs the handshake of an incoming connection, and starts to receive its frames if it is accepted.
    async fn handshake(self: &Arc<Inbound>, mut stream: Admitted) -> io::Result<()> {
        let first = stream.read_u8().await?;
        // Every HTTP method begins with a capital letter, and the handshake does not.
        if first.is_ascii_uppercase() {
            return self.serve_http(first, stream).await;
        }
        let hello = read_hello(&mut (&[first][..]).chain(&mut stream)).await?;
        if hello == Hello::MEMBER_LIST_REQUEST {
            // The remote end may not wait for all of it.
            let sent = self.send_member_list(stream).await;
            return sent.or_else(|error| if super::dialer::is_closed(&error) { Ok(()) } else { Err(error) });
        }
        // The reply makes the peer send its member list.
        let is_unexpected =
            self.published.status().borrow().phase == BEFORE_START && self.starting.note_dial(hello.from);
        if is_unexpected || !self.wait_until_loaded().await {
            return write_welcome(&mut stream, self.starting.welcome().unwrap_or(UNREADY)).await;
        }
        let NodeStatus { phase, member: local, .. } = *self.published.status().borrow();
        if !phase.takes_part() {
            return Err(io::Error::other("this member is shutting down"));
        }
        let view = self.published.view();
        let cluster = view.cluster_id();
        let verdict = verdict(&view, local, hello, &self.outboxes);
        let welcome = Welcome { verdict, cluster, local };
        let is_accepted = matches!(verdict, HandshakeStatus::Taken | HandshakeStatus::Unknown);
        let witness = is_accepted.then(|| self.witness(hello.from));
        let exchange = witness.map(|witness| witness.exchange(witness.open(), None));
        if verdict == HandshakeStatus::Removed {
            send_removal_notice(&mut stream, welcome, &view, hello.from).await?;
        } else {
            write_welcome(&mut stream, welcome).await?;
        }
        let mut buffer = BytesMut::new();
        let refused = match verdict {
            HandshakeStatus::Taken => None,
            HandshakeStatus::Unknown => {
                let urls = introduction::read_urls(&mut stream, &mut buffer).await?;
                self.record_peer_urls(&view, hello.from, urls);
                None
            }
            HandshakeStatus::OtherCluster => Some(format!(
                "request cluster ID mismatch: member {} belongs to cluster {}, not to {cluster}",
                hello.from, hello.cluster
            )),
            HandshakeStatus::OtherMember => Some(format!(
                "ignored streaming request; ID mismatch: member {} dialled {}, but this is {local}",
                hello.from, hello.to
            )),
            HandshakeStatus::Members | HandshakeStatus::Empty | HandshakeStatus::Lost | HandshakeStatus::Unready => {
                unreachable!("handled above")
            }
            HandshakeStatus::Removed | HandshakeStatus::NotAMember => {
                Some(format!("rejected stream from remote peer because it was removed: stop member {}", hello.from))
            }
        };
        if let Some(refused) = refused {
            return Err(io::Error::other(refused));
        }
        let other = self.other(hello.from);
        let name = view.members().find(|member| member.id == hello.from.0).map(|member| member.name.clone());
        let exchange = exchange.expect("the connection is accepted");
        let connection = self.connection(stream, buffer, local, hello.from, name.unwrap_or_default(), exchange);
        let task = self.host.spawn(connection);
        *other.connection.lock().unwrap_or_else(PoisonError::into_inner) = Some(task);
        Ok(())
    }

    async fn wait_until_loaded(&self) -> bool {
        let mut status = self.published.status();
        let has_loaded = |status: &NodeStatus| !matches!(status.phase, Phase::Loading { .. });
        self.host.within(LOAD_WAIT_MAX, status.wait_for(has_loaded)).await.is_some()
    }

    /// As in etcd, a founder lists the initial members before the others have started.
    async fn serve_http(&self, first: u8, stream: Admitted) -> io::Result<()> {
        let view = match self.starting.genesis().filter(|_| self.published.view().cluster_id().0 == 0) {
            Some(genesis) => genesis,
            None if self.wait_until_loaded().await => self.published.view(),
            None => return Ok(()),
        };
        super::http::serve(first, stream, view, self.joins.get()).await
    }

    /// Sends the member list, or says why there is none. A prober may reply with its own.
    async fn send_member_list(&self, mut stream: Admitted) -> io::Result<()> {
        let NodeStatus { phase, member, .. } = *self.published.status().borrow();
        let own = MemberList::of(&self.published, &self.host);
        let welcome = match self.starting.welcome().filter(|_| own.is_none()) {
            _ if phase == Phase::Halted => return Ok(()),
            Some(welcome) => welcome,
            None if member == NodeId(0) => UNREADY,
            None => Welcome {
                verdict: HandshakeStatus::Members,
                cluster: self.published.view().cluster_id(),
                local: member,
            },
        };
        write_welcome(&mut stream, welcome).await?;
        match &own {
            Some(own) => own.write(&mut stream).await?,
            None if welcome.verdict == HandshakeStatus::Members => return Ok(()),
            None => {}
        }
        match (self.host.within(REPLY_WAIT_MAX, MemberList::read(&mut stream)).await, own) {
            (Some(Ok(Some(other))), Some(own)) => {
                self.published.meetings.record(self.host.now(), &own.report(), &other.report());
            }
            (Some(Ok(Some(other))), None) => self.starting.receive(&other, self.host.now()),
            _ => {}
        }
        Ok(())
    }

    /// Returns the task of an accepted connection. It holds no reference to `self`, which owns it.
    fn connection(
        &self,
        stream: Admitted,
        buffer: BytesMut,
        local: NodeId,
        peer: NodeId,
        name: String,
        exchange: Arc<Exchange>,
    ) -> impl Future<Output = ()> + use<> {
        let host = self.host.clone();
        let receiver = self.other(peer).receiver.with_exchange(Some(Arc::clone(&exchange)));
        let outboxes = self.outboxes.clone();
        let inbox = Arc::clone(&self.inbox);
        async move {
            tracing::info!(
                "local-member-id" = %local, "remote-peer-id" = %peer, "remote-peer-name" = name,
                direction = "incoming", "established TCP streaming connection with remote peer"
            );
            let (reading, writing) = tokio::io::split(stream);
            let heartbeat = Notify::new();
            let write = async {
                heartbeat.notified().await;
                ReturnWriter::new(local, peer, outboxes.clone(), inbox).run(&host, writing, &exchange).await
            };
            let error = tokio::select! {
                biased;
                // Outside of the task's budget, so that a busy writer cannot starve the reader.
                error = tokio::task::unconstrained(write) => error,
                error = receiver.run(reading, buffer, || heartbeat.notify_one()) => error,
            };
            tracing::warn!(
                "local-member-id" = %local, "remote-peer-id" = %peer,
                "remote-peer-name" = outboxes.get(peer).map_or(name, |outbox| outbox.name()),
                direction = "incoming", %error, "lost TCP streaming connection with remote peer"
            );
        }
    }

    /// Returns what is known of the processes that run as `peer`.
    pub(super) fn witness(&self, peer: NodeId) -> Arc<Witness> {
        Arc::clone(&self.other(peer).witness)
    }

    fn other(&self, peer: NodeId) -> Arc<Other> {
        let other = || {
            let receiver = Receiver::new(self.host.clone(), peer, Arc::clone(&self.inbox), self.outboxes.counted(peer));
            let witness = Witness::new(self.host.clone(), Arc::clone(&self.published), peer);
            Arc::new(Other { connection: Mutex::default(), receiver, witness })
        };
        let mut others = self.others.lock().unwrap_or_else(PoisonError::into_inner);
        Arc::clone(others.entry(peer).or_insert_with(other))
    }

    /// Records the URLs that a peer announced, unless the membership already lists them.
    fn record_peer_urls(&self, view: &StoreView, peer: NodeId, urls: Vec<Url>) {
        let announced: Vec<String> = urls.iter().map(Url::to_string).collect();
        let is_known = view.members().any(|member| member.id == peer.0 && member.peer_ur_ls == announced);
        self.newcomers.send_if_modified(|newcomers| {
            if is_known {
                return newcomers.remove(&peer).is_some();
            }
            let is_new = newcomers.get(&peer) != Some(&urls);
            if newcomers.len() == NEWCOMERS_MAX && !newcomers.contains_key(&peer) {
                newcomers.pop_first();
            }
            newcomers.insert(peer, urls);
            is_new
        });
    }
}

fn verdict(view: &StoreView, local: NodeId, hello: Hello, outboxes: &Outboxes) -> HandshakeStatus {
    if hello.cluster != view.cluster_id() {
        HandshakeStatus::OtherCluster
    } else if view.has_removed(hello.from) {
        HandshakeStatus::Removed
    } else if hello.to != local {
        HandshakeStatus::OtherMember
    } else if outboxes.is_connected(hello.from) && view.members().any(|member| member.id == hello.from.0) {
        HandshakeStatus::Taken
    } else {
        HandshakeStatus::Unknown
    }
}

/// Tells a member of its removal, with the identity by which it can tell whether that concerns its own cluster. Both go
/// out in one write, because a refusal without an identity is taken for that of an older release.
async fn send_removal_notice(stream: &mut Admitted, welcome: Welcome, view: &StoreView, to: NodeId) -> io::Result<()> {
    let (cluster, member) = (welcome.cluster, welcome.local);
    let (founding, directory) = (view.founding(), view.directory_of(member));
    let speaker = Speaker { cluster, member, version: CLUSTER_VERSION, founding, directory, ..Speaker::default() };
    let mut both = Vec::new();
    write_welcome(&mut both, welcome).await?;
    write_frame(&mut both, &removal_notice(&speaker, to)).await?;
    stream.write_all(&both).await?;
    stream.flush().await
}
