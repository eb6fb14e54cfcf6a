//! How a member starts. [`decide`] maps the evidence so far to one [`Rule`]; the driver gathers more until the rule's
//! action is not to wait. [`meet`] judges a running member that finds another cluster.
//!
//! Silence proves nothing, so no timeout leads to founding, joining or moving data aside. Who may vote does not depend
//! on this module ([`crate::voters`]). It prevents second clusters, and members that are stuck outside their own.

mod evidence;
mod meeting;
mod rules;

use std::collections::BTreeSet;
use std::time::Duration;

pub use self::evidence::{Answer, Directory, Flags, Listed, Record, Remains, Report};
pub use self::meeting::{Meeting, meet, yields_service};
pub use self::rules::{Action, Rule};
use crate::types::NodeId;
use crate::voters::{BINDINGS_SINCE, quorum};

/// How long a member waits for a cluster that should already list it.
pub const JOIN_TIMEOUT: Duration = Duration::from_secs(10);

/// The input of [`decide`].
#[derive(Clone, Copy, Debug)]
pub struct Evidence<'a> {
    /// The member's flags.
    pub flags: &'a Flags,
    /// What its directories hold.
    pub directory: &'a Directory,
    /// One answer for each peer URL in the flags, in a saved member list, or in [`Evidence::own_listed_urls`].
    pub answers: &'a [Answer],
    /// Whether the member has waited for one reason for [`JOIN_TIMEOUT`].
    pub is_overdue: bool,
}

/// The result of [`decide`]. A member that joins or replaces itself first moves aside whatever it has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Decision {
    /// The rule that applies.
    pub rule: Rule,
    /// The index of the answer that decided, if one did.
    pub peer: Option<usize>,
    /// This member's ID in that answer, if it is listed.
    pub member: Option<NodeId>,
}

impl From<Rule> for Decision {
    fn from(rule: Rule) -> Decision {
        Decision { rule, peer: None, member: None }
    }
}

/// Decides how a member starts.
pub fn decide(evidence: &Evidence<'_>) -> Decision {
    let Evidence { flags, directory, answers, .. } = *evidence;
    match directory {
        // Not even `--auto-replace` applies, because that would take the member's place after all.
        Directory::Cloned if !flags.forces => Rule::Cloned.into(),
        Directory::Unpaired(_) if flags.forces || !flags.replaces_itself => Rule::Unpaired.into(),
        Directory::Unpaired(remains) => evidence.in_place_of(*remains, Rule::Unpaired),
        Directory::Displaced if !flags.forces => Rule::Displaced.into(),
        Directory::Diverged if !flags.forces => Rule::Diverged.into(),
        Directory::Unusable(_) | Directory::RolledBack(_) if evidence.runs_elsewhere() => Rule::Cloned.into(),
        Directory::Unusable(remains) if flags.replaces_itself && !flags.forces => {
            evidence.in_place_of(*remains, Rule::NotReplaceable)
        }
        // Its vote could elect a leader without the writes that it has lost.
        Directory::RolledBack(remains) if flags.replaces_itself && !flags.forces => {
            Evidence { is_overdue: false, ..*evidence }.in_place_of(*remains, Rule::NoLeader)
        }
        Directory::RolledBack(_) if !flags.forces => Rule::RolledBack.into(),
        Directory::Unused if !flags.forces && evidence.shows_listed_cluster() => Rule::Unused.into(),
        Directory::Unused if answers.contains(&Answer::Pending) => Rule::Asking.into(),
        Directory::Data
        | Directory::Unused
        | Directory::Cloned
        | Directory::Displaced
        | Directory::Diverged
        | Directory::Unusable(_)
        | Directory::RolledBack(_) => Rule::HasData.into(),
        // Recovery reports the damage.
        Directory::WithoutWal if answers.is_empty() => Rule::HasData.into(),
        // The WAL's volume may be mounted late.
        Directory::WithoutWal if evidence.without_data().rule == Rule::LostData => {
            evidence.in_place_of(Remains::default(), Rule::NoLeader)
        }
        Directory::Joining(_) if flags.forces => Rule::Joining.into(),
        Directory::Empty | Directory::Lost | Directory::WithoutWal | Directory::Joining(_) => evidence.without_data(),
    }
}

impl Evidence<'_> {
    /// Returns whether an empty directory must remember a refusal, so that it never founds a cluster. It need not if
    /// the flags ask for another cluster than one that was founded from flags, as in a reinstallation.
    pub fn proves_loss(&self, decision: Decision) -> bool {
        let is_reinstalled = |it: &Report| self.may_found() && it.cluster != self.flags.cluster && it.is_from_flags();
        let report = decision.peer.and_then(|peer| self.answers[peer].report());
        let is_own = report.is_some_and(|it| self.may_found() && it.cluster == self.flags.cluster && it.has_history());
        (matches!(decision.rule, Rule::Bootstrapped | Rule::OldVersion) || decision.rule == Rule::NotAdded && is_own)
            && *self.directory == Directory::Empty
            && !report.is_some_and(is_reinstalled)
    }

    /// Returns whether nobody has data that the marker of a loss could protect. The answers must be of one round, and
    /// include all members of the list that has proved the loss.
    pub fn is_all_empty(&self) -> bool {
        let has_no_data = |answer: &Answer| match answer {
            Answer::Empty { .. } | Answer::Emptied => true,
            // It has founded a cluster while this member was down, and may wait for its vote.
            Answer::Report(report) => self.is_founding(report) && !report.has_history(),
            _ => false,
        };
        self.flags.pods.as_ref().is_none_or(|pods| !pods.is_empty()) && self.answers.iter().all(has_no_data)
    }

    /// Returns whether a peer has just founded the cluster of the flags, and so has sought the evidence against that.
    pub fn has_founded(&self) -> bool {
        self.reports().any(|(_, it)| self.is_founding(it))
    }

    /// Returns the listed peer URLs of the member whose unusable data this start may replace. They must be asked, too,
    /// even if the flags advertise them: the data may be a copy, and the member may be running there.
    pub fn own_listed_urls(&self) -> &[String] {
        self.entry_to_replace().map_or(&[], |(_, own)| &own.peer_urls)
    }

    /// Returns whether a listed peer has the same flags for founding, or is in a cluster that lists this member.
    /// Otherwise, the flags may only anticipate the members that a cluster of one is about to add.
    fn shows_listed_cluster(&self) -> bool {
        let is_own = |cluster| cluster == self.flags.cluster && !self.flags.joins;
        self.answers.iter().any(|answer| match answer {
            Answer::Empty { founds, .. } => founds.is_some_and(is_own),
            Answer::Report(report) => is_own(report.flags_cluster) || report.find(self.flags).is_some(),
            _ => false,
        })
    }

    /// Returns whether another process answers as that member. This one sends no member list while it starts.
    fn runs_elsewhere(&self) -> bool {
        let Some((list, own)) = self.entry_to_replace() else { return false };
        self.reports().any(|(_, it)| it.is_from(own.id, list.cluster, list.incarnation))
    }

    /// Returns the best member list and this member's entry in it, if `--auto-replace` applies to data that has halted.
    fn entry_to_replace(&self) -> Option<(&Report, &Listed)> {
        let (Directory::Unusable(remains) | Directory::RolledBack(remains)) = self.directory else { return None };
        let (_, list) = self.best_report()?;
        let own = list.find(self.flags)?;
        let is_own_cluster = remains.incarnation.is_none_or(|it| it == list.incarnation);
        let may_replace = self.flags.replaces_itself && !self.flags.forces;
        (may_replace && is_own_cluster && own.has_started && own.name == self.flags.name).then_some((list, own))
    }

    fn without_data(&self) -> Decision {
        let best = self.best_report();
        let listed = best.and_then(|(peer, report)| self.by_report(peer, report));
        let has_leader = best.is_some_and(|(_, report)| report.leader != NodeId(0));
        match (listed, self.directory) {
            (Some(decision), _) if has_leader && matches!(decision.rule, Rule::Added | Rule::Joining) => decision,
            // Another answer may be newer, or may object.
            _ if self.answers.contains(&Answer::Pending) && !self.is_founding_under_way() => Rule::Asking.into(),
            (Some(decision), _) => decision,
            (None, Directory::Joining(_)) => Rule::Joining.into(),
            (None, _) if self.may_found() => self.by_agreement(),
            (None, _) if self.answers.is_empty() => Rule::NoPeers.into(),
            (None, _) if !self.flags.joins => Rule::ClusterExists.into(),
            (None, _) => {
                let is_starting = |it: &Answer| matches!(it, Answer::Unready | Answer::Empty { founds: Some(_), .. });
                let has_hope = self.flags.adds_itself || self.answers.iter().any(is_starting);
                if self.is_overdue && !has_hope { Rule::NoAnswer } else { Rule::NoList }.into()
            }
        }
    }

    /// Returns whether all have agreed, or one has founded the cluster on its own answers. A founder that waited for a
    /// slow peer now could miss the entry that binds the voters.
    fn is_founding_under_way(&self) -> bool {
        let has_founded = self.reports().any(|(_, it)| self.is_founding(it) && !it.has_history());
        self.may_found()
            && self.by_agreement().rule == Rule::Agreed
            && (has_founded || self.flags.pods.is_none() && self.agreeing().len() >= self.flags.founders)
    }

    fn may_found(&self) -> bool {
        *self.directory == Directory::Empty && !self.flags.joins
    }

    /// Decides by the best member list. Returns `None` if that leaves the question of founding open.
    fn by_report(&self, peer: usize, report: &Report) -> Option<Decision> {
        let flags = self.flags;
        if let Directory::Joining(saved) = self.directory
            && !saved.is_apart_from(report)
            && (saved.incarnation == 0 || report.incarnation != 0)
            && report.member(saved.from).is_some()
        {
            return Some(Decision { rule: Rule::Joining, peer: Some(peer), member: Some(saved.from) });
        }
        let own = report.find(flags);
        let is_foreign = self.may_found() && report.cluster != flags.cluster;
        let is_surplus = flags.pods.as_ref().is_some_and(|pods| !pods.is_empty() && !pods.contains(&flags.member));
        let rule = match own {
            None if is_surplus => Rule::NotWanted,
            None if flags.adds_itself && report.has_history() => match self.is_meant(report) {
                true => Rule::AddsItself,
                false => Rule::OtherCluster,
            },
            None if is_foreign => Rule::OtherCluster,
            None if self.is_overdue && !flags.adds_itself => Rule::NotAdded,
            None => Rule::NotListed,
            Some(own) if own.name.is_empty() => Rule::Added,
            Some(own) if own.has_started => match flags.replaces_itself {
                // The peer may be what is left of a former installation.
                _ if is_foreign && self.leaders_of(report).next().is_none() => Rule::OtherCluster,
                false => Rule::Bootstrapped,
                true if own.name != flags.name => Rule::OtherName,
                true if report.version < BINDINGS_SINCE => Rule::OldVersion,
                true => Rule::LostData,
            },
            // A token keeps clusters from flags apart. A restore takes its own, which the flags need not have.
            Some(_) if is_foreign && report.is_from_flags() => Rule::OtherCluster,
            Some(_) if self.may_found() && self.is_founding(report) => return None,
            Some(_) => Rule::LateFounder,
        };
        Some(Decision { rule, peer: Some(peer), member: own.map(|own| own.id) })
    }

    /// Returns whether a peer has founded the cluster of the flags, in which founders still count by member ID, and
    /// has never seen this member start.
    fn is_founding(&self, report: &Report) -> bool {
        report.cluster == self.flags.cluster
            && report.version < BINDINGS_SINCE
            && !report.is_freshly_restored()
            && report.member(self.flags.member).is_some_and(|own| !own.has_started)
    }

    /// Returns the members that agree to found the cluster, including this one.
    fn agreeing(&self) -> BTreeSet<NodeId> {
        let agrees = |answer: &Answer| match answer {
            Answer::Empty { member, founds } => founds.is_none_or(|it| it == self.flags.cluster).then_some(*member),
            Answer::Report(report) => self.is_founding(report).then_some(report.from),
            _ => None,
        };
        self.answers.iter().filter_map(agrees).chain([self.flags.member]).collect()
    }

    fn by_agreement(&self) -> Decision {
        let objection = |(peer, answer): (usize, &Answer)| {
            let rule = match answer {
                Answer::Unready | Answer::Lost | Answer::Emptied | Answer::Gone => Rule::ClusterExists,
                Answer::Report(report) if report.has_history() && !self.is_founding(report) => Rule::OtherCluster,
                _ => return None,
            };
            Some(Decision { rule, peer: Some(peer), member: None })
        };
        let needed = if self.flags.requires_all { self.flags.founders } else { quorum(self.flags.founders) };
        let agreeing = self.agreeing();
        let rule = match &self.flags.pods {
            Some(pods) if !pods.contains(&self.flags.member) => Rule::NotWanted,
            Some(pods) if !pods.iter().all(|pod| agreeing.contains(pod)) => Rule::PodsMissing,
            _ if agreeing.len() >= needed => Rule::Agreed,
            _ => Rule::TooFew,
        };
        let has_served = self.reports().any(|(_, it)| self.is_founding(it) && it.has_history());
        let rule = match self.flags.record {
            // A peer that has founded the cluster has read the record, and may have written it since.
            Record::Exists if !has_served => Rule::Recorded,
            Record::Unread if rule == Rule::Agreed && !self.has_founded() => Rule::RecordUnread,
            _ => rule,
        };
        self.answers.iter().enumerate().find_map(objection).unwrap_or(rule.into())
    }

    /// Gives up data only for its own cluster, and only if that has a leader and a quorum without it. It may be the
    /// best that is left, or another member's.
    fn in_place_of(&self, remains: Remains, otherwise: Rule) -> Decision {
        let decision = self.without_data();
        let is_proof = |report: &Report| {
            let mut others = report.members.iter().filter(|it| Some(it.id) != decision.member);
            remains.incarnation.is_none_or(|own| own == report.incarnation)
                && others.all(|other| Some(other.directory) != remains.directory)
                && self.leaders_of(report).any(|leader| Some(leader) != decision.member)
        };
        let report = decision.peer.and_then(|peer| self.answers[peer].report());
        let has_leader = report.is_some_and(is_proof);
        let is_proven = has_leader && report.is_some_and(|report| self.has_quorum(report));
        let is_electing = report.is_some_and(|report| self.leaders_of(report).next().is_none());
        let has_hope = !self.is_overdue && (has_leader || is_electing && otherwise == Rule::Unpaired);
        match decision.rule.action() {
            Action::Join | Action::Replace if is_proven => decision,
            Action::Wait if decision.rule == Rule::AddsItself && is_proven => decision,
            Action::Wait if decision.rule != Rule::AddsItself && !self.is_overdue => decision,
            Action::Join | Action::Replace | Action::Wait if has_hope => Decision { rule: Rule::NoLeader, ..decision },
            _ if otherwise == Rule::NoLeader => Decision { rule: otherwise, ..decision },
            _ => otherwise.into(),
        }
    }

    /// Returns whether a quorum of the voters answers with its data. A leader outlasts its quorum for a while.
    fn has_quorum(&self, report: &Report) -> bool {
        // Older releases report no bindings.
        let has_bindings = report.members.iter().any(|it| it.directory != 0);
        let is_voter = |it: &&Listed| !it.is_learner && if has_bindings { it.directory != 0 } else { it.has_started };
        let voters = || report.members.iter().filter(is_voter);
        let answers =
            |voter: &&Listed| self.reports().any(|(_, it)| it.is_from(voter.id, report.cluster, report.incarnation));
        voters().filter(answers).count() >= quorum(voters().count())
    }

    fn reports(&self) -> impl Iterator<Item = (usize, &Report)> {
        self.answers.iter().enumerate().filter_map(|(peer, answer)| Some((peer, answer.report()?)))
    }

    /// Returns the leaders that the peers with the history of `report` know.
    fn leaders_of<'a>(&'a self, report: &'a Report) -> impl Iterator<Item = NodeId> {
        let history = |it: &Report| (it.cluster, it.incarnation);
        let peers = self.reports().filter(move |(_, it)| history(it) == history(report));
        peers.map(|(_, it)| it.leader).filter(|leader| *leader != NodeId(0))
    }

    /// Returns the newest member list of the history that this member most likely belongs to. There are several if
    /// former members have returned after a force or a restore, or if an address was reused.
    fn best_report(&self) -> Option<(usize, &Report)> {
        let is_newest = |report: &Report| self.reports().all(|(_, other)| !other.supersedes(report));
        let rank = |report: &Report| {
            let own = report.find(self.flags);
            let is_saved = matches!(self.directory, Directory::Joining(saved) if !saved.is_apart_from(report));
            let has_leader = self.leaders_of(report).next().is_some();
            let is_former =
                !has_leader && self.reports().any(|(_, it)| it.cluster == report.cluster && it.leader != NodeId(0));
            // A sole voter that has added this member has no leader until it starts.
            let is_added = own.is_some_and(|own| own.name.is_empty()) && !is_former;
            let origin = (report.incarnation != 0, !report.is_from_flags());
            // Between equals, which only older releases send, the one that lists less decides less.
            let caution = own.map_or(2, |own| u8::from(own.has_started));
            (
                is_saved && has_leader,
                is_added,
                self.is_related(report),
                self.is_meant(report),
                has_leader,
                origin,
                caution,
            )
        };
        self.reports().filter(|(_, it)| self.is_news(it) && is_newest(it)).max_by_key(|(_, it)| rank(it))
    }

    /// Returns whether the flags, the saved list or a peer place this member in a cluster with the ID of `report`.
    fn is_related(&self, report: &Report) -> bool {
        report.cluster == self.flags.cluster
            || matches!(self.directory, Directory::Joining(saved) if saved.cluster == report.cluster)
            || self.reports().any(|(_, it)| it.cluster == report.cluster && it.find(self.flags).is_some())
    }

    fn is_meant(&self, report: &Report) -> bool {
        self.is_related(report) || report.is_meant_by(self.flags)
    }

    /// Returns whether `report` may override what the directory says.
    fn is_news(&self, report: &Report) -> bool {
        match self.directory {
            // A peer that has only been started with other flags has no data to protect.
            Directory::Empty => self.flags.joins || report.has_history() || report.cluster == self.flags.cluster,
            Directory::Joining(saved) if saved.has_history() && saved.is_apart_from(report) => {
                let is_live = self.leaders_of(report).next().is_some() || report.is_freshly_restored();
                is_live && (self.is_related(report) || self.flags.adds_itself && self.is_meant(report))
            }
            Directory::Joining(saved) => {
                let had_served = saved.member(report.from).is_some_and(|peer| peer.has_started);
                !saved.supersedes(report) || had_served && report.is_freshly_restored()
            }
            // Its vote would help that peer to found a second cluster.
            _ => report.has_history(),
        }
    }
}

#[cfg(test)]
mod tests;
