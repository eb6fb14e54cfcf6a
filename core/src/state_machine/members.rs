//! The replicated member list that clients see (contract, section 1.4).

use im::{OrdMap, OrdSet};

use super::command::{MemberAction, MemberChange};
use crate::config::Member;
use crate::contract::Status;
use crate::digest::Digest;
use crate::proto::etcdserverpb as pb;
use crate::types::NodeId;
use crate::voters::Binding;

/// What `directories` has for [`Binding::Unbound`]. Directory IDs have 56 bits.
const UNBOUND: u64 = u64::MAX;

/// The current members, and the IDs of removed members, which can never be used again.
#[derive(Clone, Debug, Default)]
pub(crate) struct Members {
    members: OrdMap<NodeId, pb::Member>,
    removed: OrdSet<NodeId>,
    /// The data directory ID of each member whose binding is not [`Binding::Open`].
    directories: OrdMap<NodeId, u64>,
    contents: Digest,
}

impl Members {
    pub(crate) fn founded_by(founders: &[Member]) -> Members {
        let mut members = Members::default();
        for founder in founders {
            members.set(pb::Member {
                id: founder.id.0,
                name: founder.name.clone(),
                peer_ur_ls: founder.peer_urls.clone(),
                ..pb::Member::default()
            });
        }
        members
    }

    /// Validates and applies a membership change. On an error nothing changes, and the caller must not change the Raft
    /// configuration either. `binds` says whether the cluster has version 6 or later.
    pub(crate) fn apply(&mut self, change: &MemberChange, binds: bool) -> Result<(), Status> {
        let id = change.node_id;
        if self.removed.contains(&id) {
            return Err(Status::MemberNotFound);
        }
        match &change.action {
            MemberAction::AddVoter(attributes) | MemberAction::AddLearner(attributes) => {
                if self.members.contains_key(&id) {
                    return Err(Status::MemberExists);
                }
                self.check_peer_urls(id, &attributes.peer_urls)?;
                self.set(pb::Member {
                    id: id.0,
                    name: attributes.name.clone(),
                    peer_ur_ls: attributes.peer_urls.clone(),
                    client_ur_ls: attributes.client_urls.clone(),
                    is_learner: matches!(change.action, MemberAction::AddLearner(_)),
                });
            }
            MemberAction::Promote => {
                let member = self.members.get(&id).ok_or(Status::MemberNotFound)?;
                if !member.is_learner {
                    return Err(Status::MemberNotLearner);
                }
                self.set(pb::Member { is_learner: false, ..member.clone() });
            }
            MemberAction::Remove => {
                self.check_other_voter(id, binds)?;
                let member = self.members.remove(&id).ok_or(Status::MemberNotFound)?;
                self.contents = self.contents.without(member_digest(&member)).with(removed_digest(id));
                self.removed.insert(id);
                self.set_directory(id, 0);
            }
            MemberAction::Update { peer_urls } => self.update(id, peer_urls)?,
            MemberAction::Bind { directory } => {
                if self.binding(id) != Binding::Unbound {
                    return Err(Status::MemberExists);
                }
                self.set_directory(id, *directory);
            }
            MemberAction::Unbind => {
                self.members.get(&id).ok_or(Status::MemberNotFound)?;
                self.check_other_voter(id, binds)?;
                self.set_directory(id, UNBOUND);
            }
        }
        // An added or promoted member must not enlarge the quorum before a directory counts for it.
        if binds && self.has(id) && self.binding(id) == Binding::Open {
            self.set_directory(id, UNBOUND);
        }
        Ok(())
    }

    /// Checks that a voter remains without the member `leaving`. Nothing could be committed otherwise.
    fn check_other_voter(&self, leaving: NodeId, binds: bool) -> Result<(), Status> {
        let can_vote = |id| !binds || matches!(self.binding(id), Binding::Bound(_));
        let remains = |it: &pb::Member| it.id != leaving.0 && !it.is_learner && can_vote(NodeId(it.id));
        if self.has(leaving) && !self.members.values().any(remains) { Err(Status::NotEnoughStarted) } else { Ok(()) }
    }

    /// Changes a member's peer URLs. On an error nothing changes.
    pub(crate) fn update(&mut self, id: NodeId, peer_urls: &[String]) -> Result<(), Status> {
        let member = self.members.get(&id).ok_or(Status::MemberNotFound)?.clone();
        self.check_peer_urls(id, peer_urls)?;
        self.set(pb::Member { peer_ur_ls: peer_urls.to_vec(), ..member });
        Ok(())
    }

    /// Records the name and client URLs that a member published. Unknown and removed members are ignored.
    pub(crate) fn publish(&mut self, id: NodeId, attributes: &pb::MemberAttributes) {
        if let Some(member) = self.members.get(&id) {
            self.set(pb::Member {
                name: attributes.name.clone(),
                client_ur_ls: attributes.client_urls.clone(),
                ..member.clone()
            });
        }
    }

    /// Records the ID of a member's data directory; 0 clears it.
    pub(crate) fn set_directory(&mut self, id: NodeId, directory: u64) {
        let former = if directory == 0 { self.directories.remove(&id) } else { self.directories.insert(id, directory) };
        if let Some(former) = former {
            self.contents = self.contents.without(directory_digest(id, former));
        }
        if directory != 0 {
            self.contents = self.contents.with(directory_digest(id, directory));
        }
    }

    /// Returns which data directory counts for a member.
    pub(crate) fn binding(&self, id: NodeId) -> Binding {
        match self.directories.get(&id) {
            None => Binding::Open,
            Some(&UNBOUND) => Binding::Unbound,
            Some(directory) => Binding::Bound(*directory),
        }
    }

    /// Returns the bindings that are not [`Binding::Open`] as [`Members::set_directory`] takes them, ordered by member.
    pub(crate) fn directories(&self) -> impl ExactSizeIterator<Item = (NodeId, u64)> + '_ {
        self.directories.iter().map(|(id, directory)| (*id, *directory))
    }

    fn check_peer_urls(&self, id: NodeId, peer_urls: &[String]) -> Result<(), Status> {
        let mut others = self.members.values().filter(|member| member.id != id.0);
        let taken = others.any(|member| member.peer_ur_ls.iter().any(|url| peer_urls.contains(url)));
        if taken { Err(Status::PeerUrlExists) } else { Ok(()) }
    }

    /// Inserts a member, replacing any member with the same ID.
    pub(crate) fn set(&mut self, member: pb::Member) {
        let added = member_digest(&member);
        if let Some(former) = self.members.insert(NodeId(member.id), member) {
            self.contents = self.contents.without(member_digest(&former));
        }
        self.contents = self.contents.with(added);
    }

    /// Marks an id as never to be used again.
    pub(crate) fn set_removed(&mut self, id: NodeId) {
        if self.removed.insert(id).is_none() {
            self.contents = self.contents.with(removed_digest(id));
        }
    }

    /// Returns whether `id` is a current member.
    pub(crate) fn has(&self, id: NodeId) -> bool {
        self.members.contains_key(&id)
    }

    /// Returns whether `id` was removed from the cluster.
    pub(crate) fn has_removed(&self, id: NodeId) -> bool {
        self.removed.contains(&id)
    }

    /// All members, by id.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &pb::Member> {
        self.members.values()
    }

    /// All ids that were removed, in order.
    pub(crate) fn removed(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.removed.iter().copied()
    }

    pub(crate) fn digest(&self) -> Digest {
        self.contents
    }

    pub(crate) fn recompute_digest(&self) -> Digest {
        let members = self.members.values().map(member_digest);
        let removed = self.removed.iter().map(|id| removed_digest(*id));
        let directories = self.directories.iter().map(|(id, directory)| directory_digest(*id, *directory));
        members.chain(removed).chain(directories).fold(Digest::default(), Digest::with)
    }
}

fn member_digest(member: &pb::Member) -> Digest {
    let mut bytes = b"mem1".to_vec();
    prost::Message::encode(member, &mut bytes).expect("a `Vec` grows");
    Digest::of(&bytes)
}

fn removed_digest(id: NodeId) -> Digest {
    let mut bytes = [0u8; 12];
    bytes[0..4].copy_from_slice(b"rem1");
    bytes[4..12].copy_from_slice(&id.0.to_le_bytes());
    Digest::of(&bytes)
}

fn directory_digest(id: NodeId, directory: u64) -> Digest {
    let mut bytes = [0u8; 20];
    bytes[0..4].copy_from_slice(b"dir1");
    bytes[4..12].copy_from_slice(&id.0.to_le_bytes());
    bytes[12..20].copy_from_slice(&directory.to_le_bytes());
    Digest::of(&bytes)
}
