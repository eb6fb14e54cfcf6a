//! The member list with which a member joins. It is saved, so that the member can restart before it has a snapshot.

use std::path::PathBuf;

use detcd_core::proto::etcdserverpb as pb;
use detcd_core::start::Report;
use detcd_core::types::NodeId;
use detcd_core::{Member, NodeConfig};
use prost::Message;

use crate::config::Config;
use crate::disk::{DataDir, DataDirError, Marker};
use crate::logging::advice::FORCE_ADVICE;
use crate::os::urls::Url;
use crate::peers::{MemberList, peer_urls};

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
    #[error("--initial-cluster: cannot reach any member of the cluster to join: {0}. Start one, or list one that runs")]
    NoAnswer(String),
    /// The cluster has no member with this member's peer URLs.
    #[error("--initial-advertise-peer-urls: no member has peer URLs {0}; add it first, with `etcdctl member add`")]
    NotAdded(String),
    /// The member has been started before, but its data directory is now empty.
    #[error(
        "member {0} has already been bootstrapped, but --data-dir is empty; restore its data, or remove the member \
        and add it again, or start it with --auto-replace. If no quorum has data, {FORCE_ADVICE}"
    )]
    Bootstrapped(NodeId),
    /// The member at these peer URLs has started under another name.
    #[error(
        "--auto-replace: member {0} has already been bootstrapped at these peer URLs, under another name; correct \
        --name, or remove that member and add this one"
    )]
    OtherName(NodeId),
    /// The data directory has belonged to a cluster, and the flags name no peer.
    #[error(
        "--data-dir: this member has belonged to a cluster, and does not bootstrap another; list its peers in \
        --initial-cluster, or empty the directory"
    )]
    HasBelonged,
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
    /// The member has exited for another process with the same IDs. The value is its data directory.
    #[error(
        "another process runs as this member, because its data directory was cloned; this copy must not vote. To run \
        the member here, stop that process, and replace {dir} by its directory. To use this data in a separate \
        cluster, run `detcd restore {dir} --data-dir NEW`",
        dir = .0.display()
    )]
    Cloned(PathBuf),
    /// The member has lost data that it had acknowledged. The value is its data directory.
    #[error(
        "this member lost data that it had acknowledged, so it must not vote. Start it with --auto-replace, or remove \
        it and add it again with an empty directory. If no quorum is left, {FORCE_ADVICE}. If you have put its \
        current data back, delete {}",
        Marker::Unusable.path(.0).display()
    )]
    RolledBack(PathBuf),
    /// A quorum has another history than the member. The value is its data directory.
    #[error(
        "this member's history differs from that of a quorum, and may have writes that the cluster lacks. Save it with \
        `detcd verify {path} --save FILE`; --compare with a backup of the cluster shows what differs. Then remove the \
        member and add it again with an empty directory; or, to keep this history instead, stop the other members and \
        start this one with --force-new-cluster",
        path = .0.display()
    )]
    Diverged(PathBuf),
    /// The member may replace itself, but its cluster cannot do that.
    #[error(
        "--auto-replace: no member in --initial-cluster {0}; restore this member's data, or remove the member and add \
        it again"
    )]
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
    #[error(
        "--data-dir: cannot read the member list saved in member/introduction: {0}; remove the member, and add it \
        again with an empty directory"
    )]
    Damaged(String),
    /// The data directory cannot be read.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
}

/// The fields that follow the `MemberListResponse` in `member/introduction`. They tell a newer list from an older one.
#[derive(Clone, Copy, Message)]
struct Position {
    #[prost(uint64, tag = "1001")]
    incarnation: u64,
    #[prost(uint64, tag = "1002")]
    applied: u64,
}

/// A peer's member list, with the ID of the joining member in its header.
#[derive(Clone, Debug)]
pub(super) struct Joining {
    list: pb::MemberListResponse,
    position: Position,
}

impl Joining {
    pub fn new(answer: MemberList, own: NodeId) -> Joining {
        let Report { incarnation, applied, .. } = answer.report();
        let mut list = answer.list;
        list.header.get_or_insert_default().member_id = own.0;
        Joining { list, position: Position { incarnation, applied } }
    }

    /// Loads the saved list, if there is one.
    pub fn load(config: &Config) -> Result<Option<Joining>, JoinError> {
        let Some(bytes) = DataDir::introduction(&config.data_dir)? else { return Ok(None) };
        let damaged = |error: prost::DecodeError| JoinError::Damaged(error.to_string());
        let position = Position::decode(&bytes[..]).map_err(damaged)?;
        let mut list = pb::MemberListResponse::decode(&bytes[..]).map_err(damaged)?;
        let own = &mut list.header.get_or_insert_default().member_id;
        // Early releases left the ID of the peer in the header.
        let by_urls = list.members.iter().find(|member| peer_urls(member) == config.advertised_peer_urls());
        *own = by_urls.filter(|_| position.applied == 0).map_or(*own, |member| member.id);
        if list.members.iter().all(|member| member.id != *own) {
            return Err(JoinError::Damaged(format!("it does not contain member {}", NodeId(*own))));
        }
        Ok(Some(Joining { list, position }))
    }

    pub fn save(&self, dir: &DataDir) -> Result<(), DataDirError> {
        dir.introduce(&[self.list.encode_to_vec(), self.position.encode_to_vec()].concat())
    }

    pub fn report(&self) -> Report {
        let Position { incarnation, applied } = self.position;
        Report { incarnation, applied, ..MemberList { list: self.list.clone(), unix_ns: None, status: None }.report() }
    }

    pub fn other_peer_urls(&self) -> impl Iterator<Item = Url> {
        let own = self.list.header.unwrap_or_default().member_id;
        self.list.members.iter().filter(move |member| member.id != own).flat_map(peer_urls)
    }

    /// Returns `node` with the IDs and members of the cluster being joined.
    pub fn configure(&self, name: &str, node: NodeConfig) -> NodeConfig {
        let report = self.report();
        let mut members: Vec<Member> = self.list.members.iter().map(Member::from).collect();
        members.iter_mut().filter(|member| member.id == report.from).for_each(|own| own.name = name.to_string());
        NodeConfig {
            cluster_id: report.cluster,
            node_id: report.from,
            members,
            may_found: false,
            joins: true,
            replaces_directory: report.member(report.from).is_some_and(|own| own.has_started),
            ..node
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::flags::{self, Command};

    /// Member 8 of cluster 0xc1 at `http://own:1`, as release 0.3.0 saved it.
    const RELEASED: &[u8] = b"\x0a\x05\x08\xc1\x01\x10\x08\x12\x10\x08\x08\x1a\x0chttp://own:1";

    #[test]
    fn a_saved_list_of_any_release_keeps_the_id_wherever_the_member_listens_later() {
        let folder = tempfile::tempdir().expect("a folder");
        let line = [format!("--data-dir={}", folder.path().display())];
        let Ok(Command::Run(given)) = flags::parse(line, []) else { panic!("invalid flags") };
        let config = Config::new(&given).expect("valid flags");
        let load = || Joining::load(&config).expect("it is valid").expect("it exists");
        let dir = DataDir::open(folder.path()).expect("a directory");
        dir.introduce(RELEASED).expect("written");
        let released = load().report();
        assert_eq!((released.cluster.0, released.from.0, released.applied), (0xc1, 8, 0));
        Joining { position: Position { incarnation: 7, applied: 9 }, ..load() }.save(&dir).expect("written");
        assert_eq!(load().report(), Report { incarnation: 7, applied: 9, ..released });
    }
}
