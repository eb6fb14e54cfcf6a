//! What a member that has no state yet answers its peers, and what they tell it.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use detcd_core::start::Directory;
use detcd_core::state_machine::StateMachine;
use detcd_core::types::{ClusterId, NodeId};
use detcd_core::{Instant, StoreView};

use super::member_list::{MemberList, peer_urls};
use super::wire::{HandshakeStatus, Welcome};
use crate::config::Config;
use crate::os::urls::Url;

/// How long a member list counts that a peer has sent by itself.
const FRESH_FOR: Duration = Duration::from_secs(10);

/// The state that the start shares with the peer ports.
#[derive(Default)]
pub struct Starting(Mutex<State>);

#[derive(Default)]
struct State {
    /// `None` if the member has data.
    welcome: Option<Welcome>,
    genesis: Option<StoreView>,
    /// The last list from each URL that this member has failed to reach.
    received: BTreeMap<Url, Option<(Instant, MemberList)>>,
}

impl Starting {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sets what peers learn of this member for as long as it has no member list.
    pub fn announce(&self, config: &Config, directory: &Directory) {
        let (cluster, founders) = config.members();
        let local = founders.iter().find(|it| it.name == config.name).map_or(NodeId(0), |own| own.id);
        let is_founder = *directory == Directory::Empty && !config.joins;
        let verdict = match directory {
            Directory::Joining(saved) if saved.has_history() => Some(HandshakeStatus::Lost),
            Directory::Empty | Directory::Joining(_) => Some(HandshakeStatus::Empty),
            Directory::Lost => Some(HandshakeStatus::Lost),
            _ => None,
        };
        let mut state = self.lock();
        state.genesis = is_founder.then(|| StateMachine::genesis(cluster, &founders).view());
        let cluster = if is_founder { cluster } else { ClusterId(0) };
        state.welcome = verdict.map(|verdict| Welcome { verdict, cluster, local });
    }

    pub(super) fn welcome(&self) -> Option<Welcome> {
        self.lock().welcome
    }

    /// Returns the state that the member would bootstrap, if it may.
    pub(super) fn genesis(&self) -> Option<StoreView> {
        self.lock().genesis.clone()
    }

    /// Returns the list that the peer at `url` has sent lately. So a link that works in one direction is enough.
    pub fn received_from(&self, url: &Url, now: Instant) -> Option<MemberList> {
        let received = self.lock().received.entry(url.clone()).or_default().clone();
        received.filter(|(at, _)| now.since(*at) < FRESH_FOR).map(|(_, list)| list)
    }

    pub(super) fn receive(&self, sent: &MemberList, now: Instant) {
        let from = sent.report().from;
        for url in sent.list.members.iter().filter(|member| member.id == from.0).flat_map(peer_urls) {
            self.lock().received.entry(url).and_modify(|last| *last = Some((now, sent.clone())));
        }
    }
}
