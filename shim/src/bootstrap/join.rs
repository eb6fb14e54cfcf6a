//! Joins an existing cluster. A member without data fetches the member list from the peers in `--initial-cluster`,
//! finds its own ID there by its peer URLs, and saves the list so that it can restart before it has received a
//! snapshot.

use std::time::Duration;

use detcd_core::proto::etcdserverpb as pb;
use detcd_core::types::{ClusterId, NodeId};
use detcd_core::{Member, NodeConfig};
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use prost::Message;

use super::initial_cluster::{list, same_urls};
use crate::config::Config;
use crate::config::urls::Url;
use crate::disk::{DataDir, DataDirError};
use crate::peers::{Dialer, introduction};
use crate::runtime::host::Host;

/// How long to keep asking the peers. A lagging peer may not know yet that this member was added.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause between two rounds of requests to the peers.
const PAUSE: Duration = Duration::from_millis(200);
/// How long a bootstrapping member waits to learn whether it has been started before. When all members start together,
/// none answers this early.
const BOOTSTRAP_CHECK_TIMEOUT: Duration = Duration::from_millis(200);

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
        and add it again"
    )]
    Bootstrapped(NodeId),
    /// The member is an initial member that has never started. It bootstraps instead of joining.
    #[error("member {0} is an initial member that has not started yet")]
    LateFounder(NodeId),
    /// The SRV records do not list this member, or cannot be read.
    #[error("--discovery-srv: {0}")]
    Discovery(String),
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
}

impl Joining {
    /// Fetches the membership from the peers, or loads the copy saved by an earlier join. Returns `None` for one of the
    /// cluster's initial members.
    ///
    /// # Errors
    /// Fails if the member cannot join, or if it is about to bootstrap although its peers know that it has run before.
    pub async fn begin(config: &Config, dialer: &Dialer) -> Result<Option<Joining>, JoinError> {
        if DataDir::holds_member(&config.data_dir) {
            let member_list = DataDir::introduction(&config.data_dir)?;
            return member_list.map(|member_list| Joining::from_saved(&member_list, config)).transpose();
        }
        let others = config.initial_cluster.iter().filter(|(name, _)| *name != config.name);
        let others: Vec<&Url> = others.flat_map(|(_, urls)| urls).collect();
        if !config.joins {
            // This check is best effort. If no peer answers in time, the peers reject a wiped member later.
            let met =
                dialer.host.within(BOOTSTRAP_CHECK_TIMEOUT, check_not_bootstrapped(config, dialer, &others)).await;
            return met.unwrap_or(Ok(())).map(|()| None);
        }
        if others.is_empty() {
            return Err(JoinError::NobodyToAsk);
        }
        let (begun, mut logged) = (dialer.host.now(), String::new());
        loop {
            match fetch_member_list(config, dialer, &others).await {
                Ok(joining) => return Ok(Some(joining)),
                Err(error @ (JoinError::Bootstrapped(_) | JoinError::LateFounder(_))) => return Err(error),
                Err(error) if dialer.host.now() - begun > JOIN_TIMEOUT => return Err(error),
                Err(error) => {
                    let error = error.to_string();
                    if error != logged {
                        tracing::warn!(error, "failed to get cluster response");
                    }
                    logged = error;
                    dialer.host.sleep(PAUSE).await;
                }
            }
        }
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
        Joining { cluster, own, members, member_list: list.encode_to_vec() }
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
        let Joining { cluster: cluster_id, own: node_id, members, member_list: _ } = self;
        NodeConfig { cluster_id, node_id, members, may_found: false, joins: true, ..node }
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

/// Finds the member with these URLs, or else one whose URLs resolve to the same addresses. One that has not started is
/// preferred, because a new member may have got the address of one that is gone.
async fn listed_at<'a>(host: &Host, members: &'a [pb::Member], own_urls: &[Url]) -> Option<&'a pb::Member> {
    if let Some(own) = members.iter().find(|member| peer_urls(member) == own_urls) {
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
async fn fetch_member_list(config: &Config, dialer: &Dialer, others: &[&Url]) -> Result<Joining, JoinError> {
    let own_urls = config.advertised_peer_urls();
    let (cluster, founders) = config.members();
    let (mut unknown, mut bootstrapped, mut late, mut silent) = (None, None, None, Vec::new());
    let mut answers = FuturesUnordered::new();
    for url in others {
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
        let own = listed_at(&dialer.host, &answer.members, own_urls).await;
        let is_ours = is_of_cluster(&answer, cluster);
        let is_founder = |id| founders.iter().any(|founder| founder.id.0 == id && founder.name == config.name);
        if let Some(own) = own.filter(|own| is_ours && is_founder(own.id) && !has_started(own)) {
            late = Some(JoinError::LateFounder(NodeId(own.id)));
            continue;
        }
        match own.map(|own| (NodeId(own.id), own.name.is_empty())) {
            Some((own, true)) => return Ok(Joining::of(answer, own, &config.name)),
            Some((own, false)) => bootstrapped = Some(JoinError::Bootstrapped(own)),
            None => unknown = Some(JoinError::NotAdded(list(own_urls))),
        }
    }
    silent.sort();
    Err(unknown.or(bootstrapped).or(late).unwrap_or(JoinError::NoAnswer(silent.join("; "))))
}

/// Asks the other initial members whether this one, which has no data, has started before. If so, it has lost its data
/// or is a duplicate of a running member. A duplicate would never receive the peers' rejection.
async fn check_not_bootstrapped(config: &Config, dialer: &Dialer, others: &[&Url]) -> Result<(), JoinError> {
    let (cluster, founders) = config.members();
    let Some(own) = founders.iter().find(|founder| founder.name == config.name) else { return Ok(()) };
    let mut answers = FuturesUnordered::new();
    for url in others {
        answers.push(introduction(dialer, url));
    }
    while let Some(answer) = answers.next().await {
        let Ok(list) = answer else { continue };
        if is_of_cluster(&list, cluster) && list.members.iter().any(|it| it.id == own.id.0 && has_started(it)) {
            return Err(JoinError::Bootstrapped(own.id));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
