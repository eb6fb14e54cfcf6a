//! What a member that has no state yet answers its peers, and what they tell it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use detcd_core::start::{Directory, Report};
use detcd_core::state_machine::StateMachine;
use detcd_core::types::{ClusterId, NodeId};
use detcd_core::{Instant, StoreView};

use super::member_list::{MemberList, listed, peer_urls};
use super::wire::{HandshakeStatus, Welcome};
use crate::config::Config;
use crate::os::urls::Url;

/// How long a member list counts that a peer has sent by itself.
const FRESH_FOR: Duration = Duration::from_secs(10);

/// Bounds the URLs that peers can make a starting member ask.
const WITNESSES_MAX: usize = 16;

/// The state that the start shares with the peer ports.
#[derive(Default)]
pub struct Starting(Mutex<State>);

#[derive(Default)]
struct State {
    /// `None` if the member has data.
    welcome: Option<Welcome>,
    genesis: Option<StoreView>,
    /// Whether this is a founder, and a member that it does not list has dialled it.
    is_dialled: bool,
    /// The URLs of peers that have said, unasked, that this founder belongs to their cluster.
    witnesses: BTreeSet<Url>,
    /// The last list from each URL that this member has failed to reach.
    received: BTreeMap<Url, Option<(Instant, MemberList)>>,
}

impl Starting {
    /// The cluster that a member announces while it waits for a peer's `--restore-from`. It agrees to no empty one.
    pub const ANY_RESTORED: ClusterId = ClusterId(u64::MAX);
    /// What a member that has lost its data announces if it has no files left. Older releases ignore that.
    pub(super) const EMPTIED: ClusterId = ClusterId(u64::MAX - 1);

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sets what peers learn of this member for as long as it has no member list.
    pub fn announce(&self, config: &Config, directory: &Directory, is_emptied: bool) {
        let (cluster, founders) = config.members();
        let local = founders.iter().find(|it| it.name == config.name).map_or(NodeId(0), |own| own.id);
        let is_founder = matches!(directory, Directory::Empty | Directory::Unused) && !config.joins;
        let verdict = match directory {
            Directory::Joining(saved) if saved.has_history() => Some(HandshakeStatus::Lost),
            Directory::Empty | Directory::Unused | Directory::Joining(_) => Some(HandshakeStatus::Empty),
            Directory::Lost => Some(HandshakeStatus::Lost),
            _ => None,
        };
        let mut state = self.lock();
        state.genesis = is_founder.then(|| StateMachine::genesis(cluster, &founders).view());
        let accepted = if config.starts_from_data() { Starting::ANY_RESTORED } else { ClusterId(0) };
        let cluster = match directory {
            Directory::Lost if is_emptied => Starting::EMPTIED,
            _ if is_founder => cluster,
            _ => accepted,
        };
        state.welcome = verdict.map(|verdict| Welcome { verdict, cluster, local });
    }

    pub(super) fn welcome(&self) -> Option<Welcome> {
        self.lock().welcome
    }

    /// Notes that the member `from` dials this one. Returns whether this is a founder that does not list it.
    pub(super) fn note_dial(&self, from: NodeId) -> bool {
        let mut state = self.lock();
        let is_unlisted = state.genesis.as_ref().is_some_and(|genesis| genesis.members().all(|it| it.id != from.0));
        state.is_dialled |= is_unlisted;
        is_unlisted
    }

    /// Returns whether such a member has dialled this founder, and has yet to say for which cluster.
    pub fn awaits_list(&self) -> bool {
        self.lock().is_dialled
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

    /// Returns the peers that must be asked although the flags may not list them.
    pub fn witnesses(&self) -> BTreeSet<Url> {
        self.lock().witnesses.clone()
    }

    pub(super) fn receive(&self, sent: &MemberList, now: Instant) {
        let report = sent.report();
        let mut state = self.lock();
        let local = state.welcome.map(|welcome| welcome.local.0);
        let own = state.genesis.iter().flat_map(StoreView::members).find(|member| Some(member.id) == local);
        let is_listed = own.is_some_and(|own| {
            let mut at_own_urls = sent.list.members.iter().filter(|member| peer_urls(member) == peer_urls(own));
            // An added member has no name until it starts.
            at_own_urls.any(|member| member.name == own.name || member.name.is_empty())
        });
        // What is left of another cluster must not keep a sole member from starting again.
        let is_leftover = |genesis: &StoreView| {
            genesis.members().count() == 1 && genesis.cluster_id() != report.cluster && report.leader == NodeId(0)
        };
        let has_reused_host = |genesis: &StoreView| {
            let members = genesis.members().map(|member| listed(member, 0)).collect();
            genesis.cluster_id() != report.cluster && Report { members, ..Report::default() }.has_quorum_beyond(&report)
        };
        let is_unrelated = state.genesis.as_ref().is_some_and(|it| is_leftover(it) || has_reused_host(it));
        let is_heeded = is_listed && report.has_history() && !is_unrelated;
        state.is_dialled = false;
        for url in sent.list.members.iter().filter(|member| member.id == report.from.0).flat_map(peer_urls) {
            if is_heeded && state.witnesses.len() < WITNESSES_MAX {
                state.witnesses.insert(url.clone());
                state.received.entry(url.clone()).or_default();
            }
            state.received.entry(url).and_modify(|last| *last = Some((now, sent.clone())));
        }
    }
}
