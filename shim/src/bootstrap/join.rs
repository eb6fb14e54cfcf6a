//! How a member without data joins a cluster that runs: it asks those whom `--initial-cluster` names who belongs to it,
//! finds itself among them by its URLs, and keeps that until it has the data itself.

use std::time::Duration;

use detcd_core::proto::etcdserverpb as pb;
use detcd_core::types::{ClusterId, NodeId};
use detcd_core::{Member, NodeConfig};
use prost::Message;

use crate::config::Config;
use crate::config::urls::Url;
use crate::disk::{DataDir, DataDirError};
use crate::peers::{Dialer, introduction};

/// How long the others are asked: somebody who lags may not have heard yet that this member was added.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);
/// Between two rounds of questions.
const PAUSE: Duration = Duration::from_millis(200);
/// How long a founder waits for somebody who knows it already. When all begin together, nobody answers so early.
const BOOTSTRAP_CHECK_TIMEOUT: Duration = Duration::from_millis(200);

/// Why a member cannot join; one line for the operator.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum JoinError {
    /// Nobody can be asked.
    #[error(
        "--initial-cluster-state: existing requires either member data in --data-dir or another member to join in \
        --initial-cluster"
    )]
    NobodyToAsk,
    /// Nobody answered.
    #[error("--initial-cluster: cannot reach any member of the cluster to join: {0}")]
    NoAnswer(String),
    /// The cluster does not have this member.
    #[error("--initial-advertise-peer-urls: no member has peer URLs {0}; add it first, with `etcdctl member add`")]
    NotAdded(String),
    /// It was started before, with other data.
    #[error(
        "member {0} has already been bootstrapped, but --data-dir is empty; restore its data, or remove the member \
        and add it again"
    )]
    Bootstrapped(NodeId),
    /// What was kept cannot be read.
    #[error("--data-dir: cannot read the member list saved in member/introduction: {0}")]
    Damaged(String),
    /// The data directory cannot be read.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
}

/// What a member is told of the cluster that it joins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Joining {
    cluster: ClusterId,
    own: NodeId,
    members: Vec<Member>,
    /// The whole answer, to be kept.
    member_list: Vec<u8>,
}

impl Joining {
    /// What a member of this configuration has to know before it starts; `None` if it does not join anybody.
    ///
    /// # Errors
    /// It is to join, and cannot; or it is to found a cluster that runs, and has been there before.
    pub async fn begin(config: &Config, dialer: &Dialer) -> Result<Option<Joining>, JoinError> {
        if DataDir::holds_member(&config.data_dir) {
            let member_list = DataDir::introduction(&config.data_dir)?;
            return member_list.map(|member_list| Joining::from_saved(&member_list, config)).transpose();
        }
        let others = config.initial_cluster.iter().filter(|(name, _)| *name != config.name);
        let others: Vec<&Url> = others.flat_map(|(_, urls)| urls).collect();
        if !config.joins {
            // Whoever does not answer in time finds out later.
            let met =
                dialer.host.within(BOOTSTRAP_CHECK_TIMEOUT, check_not_bootstrapped(config, dialer, &others)).await;
            return met.unwrap_or(Ok(())).map(|()| None);
        }
        if others.is_empty() {
            return Err(JoinError::NobodyToAsk);
        }
        let begun = dialer.host.now();
        loop {
            match fetch_member_list(config, dialer, &others).await {
                Ok(joining) => return Ok(Some(joining)),
                Err(error @ JoinError::Bootstrapped(_)) => return Err(error),
                Err(error) if dialer.host.now() - begun > JOIN_TIMEOUT => return Err(error),
                Err(_) => dialer.host.sleep(PAUSE).await,
            }
        }
    }

    /// What a member was told when it joined. It may listen elsewhere by now, but its id stays.
    fn from_saved(member_list: &[u8], config: &Config) -> Result<Joining, JoinError> {
        let list =
            pb::MemberListResponse::decode(member_list).map_err(|error| JoinError::Damaged(error.to_string()))?;
        let id = list.header.as_ref().map_or(0, |header| header.member_id);
        let own = listed_at(&list, config.advertised_peer_urls()).map_or(id, |own| own.id);
        if list.members.iter().all(|member| member.id != own) {
            return Err(JoinError::Damaged(format!("it does not contain member {}", NodeId(own))));
        }
        Ok(Joining::of(list, NodeId(own), &config.name))
    }

    /// What the member `own` makes of the list. It keeps it as if it had told it itself.
    fn of(mut list: pb::MemberListResponse, own: NodeId, name: &str) -> Joining {
        let header = list.header.get_or_insert_default();
        header.member_id = own.0;
        let cluster = ClusterId(header.cluster_id);
        let mut members: Vec<Member> = list.members.iter().map(Member::from).collect();
        members.iter_mut().filter(|member| member.id == own).for_each(|own| own.name = name.to_string());
        Joining { cluster, own, members, member_list: list.encode_to_vec() }
    }

    /// Keeps it in the data directory, for the case that the member is killed before it has the data.
    ///
    /// # Errors
    /// The operating system refuses.
    pub fn save(&self, dir: &DataDir) -> Result<(), DataDirError> {
        dir.introduce(&self.member_list)
    }

    /// The configuration of a node that joins.
    pub fn configure(self, node: NodeConfig) -> NodeConfig {
        let Joining { cluster: cluster_id, own: node_id, members, member_list: _ } = self;
        NodeConfig { cluster_id, node_id, members, may_found: false, joins: true, ..node }
    }
}

/// The member that listens at these URLs.
fn listed_at<'a>(list: &'a pb::MemberListResponse, own_urls: &[Url]) -> Option<&'a pb::Member> {
    list.members.iter().find(|member| {
        let mut urls: Vec<Url> = member.peer_ur_ls.iter().filter_map(|url| Url::parse(url).ok()).collect();
        urls.sort();
        urls == own_urls
    })
}

/// Asks one after the other until one knows this member as one that is to join. Some may not have heard of it yet, or
/// may know another member that had its URLs before; they count only if nobody knows better.
async fn fetch_member_list(config: &Config, dialer: &Dialer, others: &[&Url]) -> Result<Joining, JoinError> {
    let own_urls = config.advertised_peer_urls();
    let (mut unknown, mut bootstrapped, mut silent) = (None, None, String::new());
    for url in others {
        let list = match introduction(dialer, url).await {
            Ok(list) => list,
            Err(error) => {
                silent = format!("{url}: {error}");
                continue;
            }
        };
        match listed_at(&list, own_urls).map(|own| (NodeId(own.id), own.name.is_empty())) {
            Some((own, true)) => return Ok(Joining::of(list, own, &config.name)),
            Some((own, false)) => bootstrapped = Some(JoinError::Bootstrapped(own)),
            None => {
                let own_urls: Vec<String> = own_urls.iter().map(Url::to_string).collect();
                unknown = Some(JoinError::NotAdded(own_urls.join(",")));
            }
        }
    }
    Err(unknown.or(bootstrapped).unwrap_or(JoinError::NoAnswer(silent)))
}

/// Asks the other founders whether this one, which has no data, was there before. It may have lost its data; or it runs
/// elsewhere, and then nothing that the others tell this one would reach it.
async fn check_not_bootstrapped(config: &Config, dialer: &Dialer, others: &[&Url]) -> Result<(), JoinError> {
    let (cluster, founders) = config.members();
    let Some(own) = founders.iter().find(|founder| founder.name == config.name) else { return Ok(()) };
    for url in others {
        let Ok(list) = introduction(dialer, url).await else { continue };
        let is_ours = list.header.as_ref().is_some_and(|header| header.cluster_id == cluster.0);
        // Founders have names from the beginning, and URLs for clients when they have started.
        let has_started = |member: &pb::Member| member.id == own.id.0 && !member.client_ur_ls.is_empty();
        if is_ours && list.members.iter().any(has_started) {
            return Err(JoinError::Bootstrapped(own.id));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
