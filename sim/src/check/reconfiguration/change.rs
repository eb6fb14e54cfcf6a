//! A requested membership change, and the results that a configuration allows for it.

use detcd_core::api::{Request, Response};
use detcd_core::log::ConfState;
use detcd_core::proto::etcdserverpb::Member;
use detcd_core::types::NodeId;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    AddVoter,
    AddLearner,
    Promote,
    Remove,
    Update,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Change {
    pub action: Action,
    pub id: NodeId,
    pub peer_urls: Vec<String>,
    /// Whether the member that has received it has `--strict-reconfig-check`.
    pub is_strict: bool,
}

impl Change {
    /// Returns the change that `request` asks for, if any.
    pub fn of(request: &Request) -> Option<Change> {
        let (action, id, peer_urls) = match request {
            Request::MemberAdd(add) if add.is_learner => (Action::AddLearner, add.id, add.peer_ur_ls.clone()),
            Request::MemberAdd(add) => (Action::AddVoter, add.id, add.peer_ur_ls.clone()),
            Request::MemberPromote(promote) => (Action::Promote, promote.id, Vec::new()),
            Request::MemberRemove(remove) => (Action::Remove, remove.id, Vec::new()),
            Request::MemberUpdate(update) => (Action::Update, update.id, update.peer_ur_ls.clone()),
            _ => return None,
        };
        Some(Change { action, id: NodeId(id), peer_urls, is_strict: true })
    }

    pub fn adds(&self) -> bool {
        matches!(self.action, Action::AddVoter | Action::AddLearner)
    }

    /// Returns whether a URL is missing or empty. The server checks the syntax before the core sees the request.
    pub fn has_bad_urls(&self) -> bool {
        let needs_urls = self.adds() || self.action == Action::Update;
        needs_urls && self.peer_urls.is_empty() || self.peer_urls.iter().any(String::is_empty)
    }

    /// Returns whether this change turns `before` into `after`.
    pub fn explains(&self, before: &ConfState, after: &ConfState) -> bool {
        let id = self.id;
        match self.action {
            Action::AddVoter => !before.has(id) && after.voters.contains(&id),
            Action::AddLearner => !before.has(id) && after.learners.contains(&id),
            Action::Promote => before.learners.contains(&id) && after.voters.contains(&id),
            Action::Remove => before.has(id) && !after.has(id),
            Action::Update => false,
        }
    }

    /// Returns whether the member list in a successful response shows the change.
    pub fn is_shown_by(&self, response: &Response) -> bool {
        let members = members_in(response);
        let added = if let Response::MemberAdd(add) = response { add.member.as_ref() } else { None };
        let Some(listed) = members.iter().find(|member| member.id == self.id.0) else {
            return self.action == Action::Remove;
        };
        let has_urls = listed.peer_ur_ls == self.peer_urls;
        match self.action {
            Action::AddVoter => has_urls && !listed.is_learner && added == Some(listed),
            Action::AddLearner => has_urls && listed.is_learner && added == Some(listed),
            Action::Promote => !listed.is_learner,
            Action::Remove => false,
            Action::Update => has_urls,
        }
    }
}

/// Returns the member list in a response.
pub(super) fn members_in(response: &Response) -> &[Member] {
    match response {
        Response::MemberAdd(add) => &add.members,
        Response::MemberList(list) => &list.members,
        Response::MemberPromote(promote) => &promote.members,
        Response::MemberRemove(remove) => &remove.members,
        Response::MemberUpdate(update) => &update.members,
        _ => &[],
    }
}

impl std::fmt::Display for Change {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let what = match self.action {
            Action::AddVoter => "the addition of the voter",
            Action::AddLearner => "the addition of the learner",
            Action::Promote => "the promotion of",
            Action::Remove => "the removal of",
            Action::Update => "the update of",
        };
        write!(f, "{what} m{}", self.id.0)
    }
}
