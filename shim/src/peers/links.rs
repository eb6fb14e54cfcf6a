//! Keeps the set of peer connections in step with the cluster membership. It also connects to peers that announced
//! their URLs because this member does not know them yet or has outdated URLs for them.

use std::collections::BTreeMap;
use std::sync::Arc;

use detcd_core::NodeStatus;
use detcd_core::types::NodeId;
use tokio::sync::watch;

use super::round_trip::probe;
use super::{Dialer, Identity, Inbound, Outboxes, Starting, dial};
use crate::config::Config;
use crate::config::stateful_set::StatefulSetConfig;
use crate::driver::Published;
use crate::driver::inbox::Inbox;
use crate::net::port::Port;
use crate::os::host::Task;
use crate::os::urls::Url;

/// All incoming and outgoing peer connections of a member. Dial only after the node has loaded its data.
#[derive(Clone)]
pub struct Links {
    dialer: Dialer,
    published: Arc<Published>,
    inbox: Arc<Inbox>,
    outboxes: Outboxes,
    inbound: Arc<Inbound>,
    /// This member's peer URLs according to its flags. They may be newer than those in the member list.
    listens: Vec<Url>,
    stateful_set: Option<StatefulSetConfig>,
    /// The peer URLs in `--initial-cluster`, by name. They are all that a member has after the whole cluster has moved.
    configured: BTreeMap<String, Vec<Url>>,
}

/// The task that maintains an outgoing connection, and the peer URLs that it dials.
struct Link {
    urls: watch::Sender<Vec<Url>>,
    name: String,
    _tasks: [Task; 2],
}

impl Links {
    /// Creates the links of a member whose node sends through `outboxes`.
    pub fn new(
        dialer: Dialer,
        published: Arc<Published>,
        inbox: Arc<Inbox>,
        outboxes: Outboxes,
        config: &Config,
    ) -> Links {
        let inbound = Inbound::new(dialer.host.clone(), Arc::clone(&published), Arc::clone(&inbox), outboxes.clone());
        let configured = config.initial_cluster.iter().cloned().collect();
        let stateful_set = config.stateful_set.clone();
        Links {
            dialer,
            published,
            inbox,
            outboxes,
            inbound,
            listens: config.peer_urls_in_use(),
            stateful_set,
            configured,
        }
    }

    /// Lets new members add themselves, through `calls`.
    pub fn accept_joins(&self, calls: &Arc<crate::driver::calls::Calls>, config: &Config) {
        self.inbound.joins.get_or_init(|| super::joins::Joins::new(Arc::clone(calls), config));
    }

    /// Returns what the start shares with the peer ports.
    pub fn starting(&self) -> Arc<Starting> {
        Arc::clone(&self.inbound.starting)
    }

    /// Accepts peer connections on `port` until the future is dropped.
    pub async fn accept(self, port: Port) {
        Arc::clone(&self.inbound).serve(port).await;
    }

    /// Maintains an outgoing connection to every current peer until the future is dropped.
    pub async fn dial(self) {
        self.log_other_urls();
        let mut links = BTreeMap::new();
        let local_urls = watch::Sender::new(self.listens.clone());
        let (mut status, mut newcomers) = (self.published.status(), self.inbound.newcomers());
        loop {
            let NodeStatus { phase, member: local, members: listed, .. } = *status.borrow_and_update();
            if !phase.takes_part() {
                break;
            }
            let unlisted = newcomers.borrow_and_update().clone();
            self.relink(&mut links, local, &local_urls, &unlisted);
            tokio::select! {
                biased;
                changed = status.wait_for(|status| status.members != listed || !status.phase.takes_part()) => {
                    if changed.is_err() {
                        break;
                    }
                }
                Ok(()) = newcomers.changed() => {}
            }
        }
        // The node has exited. Keep the links open until the member drops this future.
        std::future::pending::<()>().await;
    }

    fn log_other_urls(&self) {
        let own = self.published.status().borrow().member;
        for member in self.published.view().members().filter(|member| member.id != own.0) {
            let recorded: Vec<Url> = member.peer_ur_ls.iter().filter_map(|url| Url::parse(url).ok()).collect();
            for url in self.configured.get(&member.name).into_iter().flatten().filter(|url| !recorded.contains(url)) {
                tracing::warn!(
                    "remote-peer-name" = member.name, "recorded-urls" = member.peer_ur_ls.join(","), %url,
                    "next-step" = "correct the flag, or run `etcdctl member update`",
                    "--initial-cluster has another peer URL than the member list; trying both"
                );
            }
        }
    }

    /// Updates the links to match the membership: drops those to removed members, dials new ones, and passes changed
    /// URLs to the existing ones.
    fn relink(
        &self,
        links: &mut BTreeMap<NodeId, Link>,
        local: NodeId,
        local_urls: &watch::Sender<Vec<Url>>,
        unlisted: &BTreeMap<NodeId, Vec<Url>>,
    ) {
        let view = self.published.view();
        let mut wanted = unlisted.clone();
        wanted.retain(|peer, _| !view.has_removed(*peer));
        for member in view.members() {
            let mut urls = parse(member.id, &member.peer_ur_ls);
            // The volumes may be copies, whose originals have the same IDs and still run at the recorded URLs.
            if let Some(own) = self.stateful_set.as_ref().and_then(|set| set.relocated(&urls)) {
                urls = vec![own];
            }
            if member.id != local.0 {
                self.inbound.witness(NodeId(member.id)).set_listed(urls.clone());
            }
            let announced = wanted.remove(&NodeId(member.id)).unwrap_or_default();
            let configured = self.configured.get(&member.name).filter(|_| member.id != local.0);
            for url in announced.iter().chain(configured.into_iter().flatten()) {
                if !urls.contains(url) {
                    urls.push(url.clone());
                }
            }
            wanted.insert(NodeId(member.id), urls);
            self.outboxes.counted.set_known(local, NodeId(member.id), true);
        }
        // A removed member is no longer listed, and keeps announcing its last URLs.
        if let Some(mut urls) = wanted.remove(&local) {
            let unlisted: Vec<Url> = self.listens.iter().filter(|url| !urls.contains(url)).cloned().collect();
            urls.extend(unlisted);
            local_urls.send_replace(urls);
        }
        self.inbound.forget_removed(&view);
        for (peer, link) in links.extract_if(.., |peer, _| !wanted.contains_key(peer)) {
            tracing::info!("removed-remote-peer-id" = %peer, "remote-peer-name" = link.name, "removed remote peer");
            self.outboxes.counted.set_known(local, peer, false);
            self.outboxes.counted.set_active(local, peer, false, false);
        }
        self.outboxes.keep(|peer| wanted.contains_key(peer));
        for (peer, urls) in wanted {
            let name = view.members().find(|member| member.id == peer.0).map(|member| member.name.clone());
            // Before the outbox exists, because an accepted connection can make it active at once.
            if !links.contains_key(&peer) {
                self.outboxes.counted.set_active(local, peer, false, false);
            }
            let (name, outbox) = (name.unwrap_or_default(), self.outboxes.to(peer));
            outbox.set_name(&name);
            let list = urls.iter().map(Url::to_string).collect::<Vec<_>>().join(",");
            let log = |message: &str| {
                tracing::info!(
                    "remote-peer-id" = %peer, "remote-peer-name" = name, "remote-peer-urls" = list, "{message}"
                );
            };
            if let Some(link) = links.get_mut(&peer) {
                if link.urls.send_replace(urls.clone()) != urls {
                    log("updated remote peer");
                }
                link.name = name;
                continue;
            }
            log("added remote peer");
            let identity = Identity { cluster: view.cluster_id(), local, urls: local_urls.subscribe() };
            let (urls, urls_of) = watch::channel(urls);
            outbox.witness.get_or_init(|| self.inbound.witness(peer));
            let probing = probe(self.dialer.clone(), Arc::clone(&self.published), urls_of.clone(), Arc::clone(&outbox));
            let dialling = dial(self.dialer.clone(), identity, peer, urls_of, outbox, Arc::clone(&self.inbox));
            let _tasks = [self.dialer.host.spawn(dialling), self.dialer.host.spawn(probing)];
            links.insert(peer, Link { urls, name, _tasks });
        }
    }
}

/// Parses a member's peer URLs, and logs and skips invalid ones.
fn parse(member: u64, urls: &[String]) -> Vec<Url> {
    let parsed = urls.iter().filter_map(|url| match Url::parse(url) {
        Ok(parsed) => Some(parsed),
        Err(error) => {
            tracing::warn!(
                "remote-peer-id" = %NodeId(member), %error, "invalid peer URL; fix it with `etcdctl member update`"
            );
            None
        }
    });
    parsed.collect()
}
