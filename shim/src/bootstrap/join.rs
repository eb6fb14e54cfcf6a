//! Joins an existing cluster. A member without data fetches the member list from the peers in `--initial-cluster`,
//! finds its own ID there by its peer URLs, and saves the list so that it can restart before it has received a
//! snapshot.

use std::path::PathBuf;
use std::time::Duration;

use detcd_core::proto::etcdserverpb as pb;
use detcd_core::types::{ClusterId, NodeId};
use detcd_core::voters::BINDINGS_SINCE;
use detcd_core::{Member, NodeConfig};
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use prost::Message;

use super::initial_cluster::{list, same_urls};
use crate::config::Config;
use crate::config::urls::Url;
use crate::disk::{DataDir, DataDirError};
use crate::observe::member_status::MemberStatus;
use crate::peers::{Dialer, introduction, measure, request_addition};
use crate::runtime::host::Host;

/// How long to keep asking the peers. A lagging peer may not know yet that this member was added.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause between two rounds of requests to the peers.
const PAUSE: Duration = Duration::from_millis(200);
/// The additional pause after all peers have refused to add this member, which each of them logs.
const ADDITION_PAUSE: Duration = Duration::from_secs(1);
/// How long a bootstrapping member waits to learn whether it has been started before. When all members start together,
/// none answers this early.
const BOOTSTRAP_CHECK_TIMEOUT: Duration = Duration::from_millis(200);
/// The same with `--auto-replace`. Flags that have changed since the bootstrap describe another cluster, whose member
/// no peer would ever correct.
const REPLACE_CHECK_TIMEOUT: Duration = Duration::from_secs(3);

/// The reason why a member cannot join or bootstrap, as one line for the operator.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum JoinError {
    /// `--initial-cluster` lists no other member.
    #[error(
        "--initial-cluster-state: existing requires either member data in --data-dir or another member to join in \
        --initial-cluster"
    )]
    NobodyToAsk,
    /// No listed member answered.
    #[error("--initial-cluster: cannot reach any member of the cluster to join: {0}")]
    NoAnswer(String),
    /// The cluster has no member with this member's peer URLs.
    #[error("--initial-advertise-peer-urls: no member has peer URLs {0}; add it first, with `etcdctl member add`")]
    NotAdded(String),
    /// The member has been started before, but its data directory is now empty.
    #[error(
        "member {0} has already been bootstrapped, but --data-dir is empty; restore its data, or remove the member \
        and add it again, or start it with --auto-replace"
    )]
    Bootstrapped(NodeId),
    /// No longer returned: an initial member that has not started yet joins like any other.
    #[error("member {0} is an initial member that has not started yet")]
    LateFounder(NodeId),
    /// The member bootstrapped a cluster of its own, and then met the cluster that its ID belongs to.
    #[error(
        "this member started a cluster of its own, but has already been bootstrapped in another one ({}). Move its \
        data away and add it to that cluster again, or keep the new cluster with --force-new-cluster",
        .0.display()
    )]
    Displaced(PathBuf),
    /// The member may replace itself, but its cluster cannot do that.
    #[error("--auto-replace: no member in --initial-cluster {0}; restore this member's data, or replace it by hand")]
    CannotReplace(&'static str),
    /// The SRV records do not list this member, or cannot be read.
    #[error("--discovery-srv: {0}")]
    Discovery(String),
    /// The discovery service has no place for this member, or its settings are invalid.
    #[error("--discovery-token: {0}")]
    TokenDiscovery(String),
    /// The source of `--restore-from` cannot be restored.
    #[error("--restore-from: {0}")]
    Restore(String),
    /// `--initial-cluster` lists this member at other addresses than it advertises.
    #[error(
        "--initial-advertise-peer-urls: is {advertised}, but the initial cluster has {listed} for this member: {why}"
    )]
    ListedElsewhere {
        /// The advertised URLs.
        advertised: String,
        /// The listed URLs.
        listed: String,
        /// Why they do not match.
        why: String,
    },
    /// The saved member list is corrupt.
    #[error("--data-dir: cannot read the member list saved in member/introduction: {0}")]
    Damaged(String),
    /// The data directory cannot be read.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
}

/// The cluster ID, own member ID and member list that a joining member got from its peers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Joining {
    cluster: ClusterId,
    own: NodeId,
    members: Vec<Member>,
    /// The encoded `MemberListResponse`, for saving.
    member_list: Vec<u8>,
    /// Whether the member had served before, from another data directory.
    replaces_directory: bool,
    /// Whether it is an initial member that starts for the first time, and so has no release to go back to.
    is_founder: bool,
}

impl Joining {
    /// Fetches the membership from the peers, or loads the copy saved by an earlier join. Returns `None` if the member
    /// bootstraps, or has done so. `--initial-cluster-state new` allows that only if no peer shows otherwise.
    ///
    /// # Errors
    /// Fails if the member cannot join.
    pub async fn begin(config: &Config, dialer: &Dialer) -> Result<Option<Joining>, JoinError> {
        let saved = DataDir::introduction(&config.data_dir);
        if DataDir::holds_member(&config.data_dir) {
            return saved?.map(|member_list| Joining::from_saved(&member_list, config)).transpose();
        }
        if !config.joins && !saved.is_ok_and(|saved| saved.is_some()) {
            // This check is best effort. If no peer answers in time, the peers reject a wiped member later.
            let timeout = if config.replaces_itself || config.adds_itself {
                REPLACE_CHECK_TIMEOUT
            } else {
                BOOTSTRAP_CHECK_TIMEOUT
            };
            let has_begun = dialer.host.within(timeout, has_cluster_begun(config, dialer)).await;
            if has_begun != Some(true) {
                return Ok(None);
            }
        }
        Joining::fetch(config, dialer).await.map(Some)
    }

    /// Asks the peers for the membership until one lists this member.
    pub(crate) async fn fetch(config: &Config, dialer: &Dialer) -> Result<Joining, JoinError> {
        if config.other_peer_urls().is_empty() {
            return Err(JoinError::NobodyToAsk);
        }
        let (begun, mut logged) = (dialer.host.now(), String::new());
        loop {
            match fetch_member_list(config, dialer).await {
                Ok(joining) => return Ok(joining),
                Err(error @ JoinError::Bootstrapped(_)) => return Err(error),
                Err(error) if dialer.host.now() - begun > JOIN_TIMEOUT && !config.adds_itself => return Err(error),
                Err(error) => {
                    let error = match error {
                        JoinError::NotAdded(own) if config.adds_itself => add_self(config, dialer, own).await,
                        other => other.to_string(),
                    };
                    if error != logged {
                        tracing::warn!(error, "failed to get cluster response");
                    }
                    logged = error;
                    dialer.host.sleep(PAUSE).await;
                }
            }
        }
    }

    /// Returns the ID under which the member joins.
    pub(crate) fn member_id(&self) -> NodeId {
        self.own
    }

    /// Loads the member list that was saved at the join. If no member has the advertised peer URLs any more, the saved
    /// member ID applies.
    fn from_saved(member_list: &[u8], config: &Config) -> Result<Joining, JoinError> {
        let list =
            pb::MemberListResponse::decode(member_list).map_err(|error| JoinError::Damaged(error.to_string()))?;
        let id = list.header.as_ref().map_or(0, |header| header.member_id);
        let own = list.members.iter().find(|member| peer_urls(member) == config.advertised_peer_urls());
        let own = own.map_or(id, |own| own.id);
        if list.members.iter().all(|member| member.id != own) {
            return Err(JoinError::Damaged(format!("it does not contain member {}", NodeId(own))));
        }
        Ok(Joining::of(list, NodeId(own), &config.name))
    }

    /// Builds the state of member `own` from a peer's member list. The list is saved with `own` in its header.
    fn of(mut list: pb::MemberListResponse, own: NodeId, name: &str) -> Joining {
        let header = list.header.get_or_insert_default();
        header.member_id = own.0;
        let cluster = ClusterId(header.cluster_id);
        let mut members: Vec<Member> = list.members.iter().map(Member::from).collect();
        members.iter_mut().filter(|member| member.id == own).for_each(|own| own.name = name.to_string());
        let replaces_directory = list.members.iter().any(|member| member.id == own.0 && has_started(member));
        Joining { cluster, own, members, member_list: list.encode_to_vec(), replaces_directory, is_founder: false }
    }

    /// Saves the member list in the data directory, in case the member is killed before it receives a snapshot.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub fn save(&self, dir: &DataDir) -> Result<(), DataDirError> {
        dir.introduce(&self.member_list)
    }

    /// Returns `node` with the IDs and members of the cluster being joined.
    pub fn configure(self, node: NodeConfig) -> NodeConfig {
        let Joining { cluster: cluster_id, own: node_id, members, replaces_directory, is_founder, .. } = self;
        let holds_version = node.holds_version && !is_founder;
        NodeConfig {
            cluster_id,
            node_id,
            members,
            may_found: false,
            joins: true,
            replaces_directory,
            holds_version,
            ..node
        }
    }
}

fn is_of_cluster(list: &pb::MemberListResponse, cluster: ClusterId) -> bool {
    list.header.as_ref().is_some_and(|header| header.cluster_id == cluster.0)
}

/// Returns whether an initial member has ever started. Its name is listed before that, but not its client URLs.
fn has_started(initial_member: &pb::Member) -> bool {
    !initial_member.client_ur_ls.is_empty()
}

/// Returns a member's valid peer URLs, sorted.
fn peer_urls(member: &pb::Member) -> Vec<Url> {
    let mut urls: Vec<Url> = member.peer_ur_ls.iter().filter_map(|url| Url::parse(url).ok()).collect();
    urls.sort();
    urls
}

/// Returns whether `member` of `list` is the initial member that the flags describe.
fn is_own_founder(config: &Config, list: &pb::MemberListResponse, member: &pb::Member) -> bool {
    let (cluster, founders) = config.members();
    is_of_cluster(list, cluster) && founders.iter().any(|it| it.id.0 == member.id && it.name == config.name)
}

/// Finds this member by its URLs or its initial ID, or else one whose URLs resolve to the same addresses. One that has
/// not started is preferred, because a new member may have got the address of one that is gone.
async fn find_own<'a>(host: &Host, config: &Config, list: &'a pb::MemberListResponse) -> Option<&'a pb::Member> {
    let (members, own_urls) = (&list.members, config.advertised_peer_urls());
    let by_urls = members.iter().find(|member| peer_urls(member) == own_urls);
    if let Some(own) = by_urls.or_else(|| members.iter().find(|member| is_own_founder(config, list, member))) {
        return Some(own);
    }
    let mut candidates: Vec<&pb::Member> = members.iter().collect();
    candidates.sort_by_key(|member| !member.name.is_empty());
    for member in candidates {
        if same_urls(host, &peer_urls(member), own_urls).await.unwrap_or(false) {
            return Some(member);
        }
    }
    None
}

/// Asks all peers at once, so that absent ones delay nothing, until one lists this member as added. Some may not have
/// heard of it yet, or may list an earlier member with its URLs; their answers count only if there is no better one.
async fn fetch_member_list(config: &Config, dialer: &Dialer) -> Result<Joining, JoinError> {
    let (mut unknown, mut started, mut late, mut silent) = (None, None, None, Vec::new());
    let mut answers = FuturesUnordered::new();
    for url in config.other_peer_urls() {
        answers.push(async move { introduction(dialer, url).await.map_err(|error| format!("{url}: {error}")) });
    }
    while let Some(answer) = answers.next().await {
        let answer = match answer {
            Ok(answer) => answer,
            Err(error) => {
                silent.push(error);
                continue;
            }
        };
        let Some(own) = find_own(&dialer.host, config, &answer).await.cloned() else {
            unknown = Some(JoinError::NotAdded(list(config.advertised_peer_urls())));
            continue;
        };
        let is_late = is_own_founder(config, &answer, &own) && !has_started(&own);
        let joining = Joining { is_founder: is_late, ..Joining::of(answer, NodeId(own.id), &config.name) };
        if own.name.is_empty() {
            return Ok(joining);
        }
        *(if is_late { &mut late } else { &mut started }) = Some(joining);
    }
    silent.sort();
    match (unknown, started) {
        (Some(error), _) => Err(error),
        (None, Some(joining)) if config.replaces_itself => {
            if peer_statuses(config, dialer).await.iter().all(|peer| peer.cluster_version < BINDINGS_SINCE) {
                return Err(JoinError::CannotReplace("has cluster version 6 or later"));
            }
            tracing::warn!("local-member-id" = %joining.own, "this member has lost its data; replacing it");
            Ok(joining)
        }
        (None, Some(joining)) => Err(JoinError::Bootstrapped(joining.own)),
        (None, None) => late.ok_or(JoinError::NoAnswer(silent.join("; "))),
    }
}

/// Asks the peers in turn to add this member, whose peer URLs are `own`. Returns why it cannot join yet.
async fn add_self(config: &Config, dialer: &Dialer, own: String) -> String {
    let mut refusals = Vec::new();
    for url in config.other_peer_urls() {
        match request_addition(dialer, url, own.clone()).await {
            Ok(()) => return "this member has added itself, and waits to be listed".into(),
            Err(error) => refusals.push(format!("{url}: {error}")),
        }
    }
    dialer.host.sleep(ADDITION_PAUSE).await;
    format!("cannot add this member yet: {}", refusals.join("; "))
}

/// Returns the status of each member in `--initial-cluster` that answers.
pub(super) async fn peer_statuses(config: &Config, dialer: &Dialer) -> Vec<MemberStatus> {
    let mut probes = Vec::new();
    for url in config.other_peer_urls() {
        probes.push(measure(dialer, std::slice::from_ref(url)));
    }
    futures_util::future::join_all(probes).await.into_iter().filter_map(|probe| probe.ok()?.status).collect()
}

/// Returns whether a peer shows that this member, which has no data, must not bootstrap: it has been added, removed or
/// started before, or the peer has restored data and waits for a quorum.
async fn has_cluster_begun(config: &Config, dialer: &Dialer) -> bool {
    let mut answers = FuturesUnordered::new();
    for url in config.other_peer_urls() {
        answers.push(introduction(dialer, url));
    }
    while let Some(answer) = answers.next().await {
        let Ok(list) = answer else { continue };
        let is_ours = is_of_cluster(&list, config.members().0);
        let has_data = list.header.as_ref().is_some_and(|header| header.revision > 1);
        let is_restored = is_ours && has_data && !list.members.iter().any(has_started);
        let own = find_own(&dialer.host, config, &list).await;
        if own.map_or(is_ours || config.adds_itself, |own| own.name.is_empty() || has_started(own) || is_restored) {
            return true;
        }
    }
    false
}

#[cfg(test)]
mod tests;
