//! The logic shared by `Lock` and `Campaign`: get a lease, create a key, and wait until that key is first.
//!
//! Calls with the same lease share one key. A client may give up on a call and repeat it on another member, while the
//! first member's cleanup is still delayed. That cleanup must not delete the key of an owner, so:
//!
//! - A call that created the key deletes it only if it has not been written since.
//! - A call that finds the key *claims* it by writing it. It need not if the key was first when it was created, because
//!   only a call that had to wait cleans up.
//! - A call that found the key deletes it only while it is not first.

use bytes::Bytes;

use super::requests::{
    enter, first_at, found_at, grant, key_of, lease_of, look, prefix_of, proclaim, revision_of, revoke, txn_of,
    watch_key, withdraw_unclaimed, withdraw_waiting,
};
use super::{Ask, Left, Pending, PendingCall};
use crate::contract::{Request, Response, Status};
use crate::proto::etcdserverpb as pb;
use crate::proto::etcdserverpb::watch_create_request::FilterType;
use crate::proto::mvccpb::event::EventType;
use crate::types::Revision;

/// The state of a contender, named after the request that it is waiting for.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Step {
    /// Not started.
    Outside,
    /// Granting a lease, because the caller gave none.
    Granting,
    /// Creating its key, and reading whether that is the oldest under the prefix.
    Entering,
    /// Its key already existed and is the oldest. Reading whether it was also the oldest when it was created.
    Recalling,
    /// Rewriting the key that already existed, to claim it or to change its value.
    Proclaiming,
    /// Reading the key before its own, and whether its own key still exists.
    Looking,
    /// Watching for the deletion of the key just before its own, or of its own.
    Waiting,
    /// Removing its key or lease, after which it fails with this status.
    Undoing(Status),
    /// Finished: it holds the lock, or is elected.
    Won,
    /// Finished with an error.
    Failed,
}

/// A client competing for a lock or an election. It wins when the key that it created is the oldest under the prefix.
#[derive(Clone, Debug, PartialEq)]
pub struct Contender {
    prefix: Bytes,
    value: Bytes,
    lease: i64,
    /// Whether the lease was granted for this call, so that no client knows its ID.
    own_lease: bool,
    key: Bytes,
    /// The create revision of its key.
    created: Revision,
    /// Whether an earlier call had created the key.
    is_found: bool,
    /// The header of the transaction that created or found its key.
    entered: Option<pb::ResponseHeader>,
    /// Whether an older key existed at that time.
    waited: bool,
    step: Step,
    /// The error to return if its key disappears.
    key_lost: Status,
}

/// The result of a contender that has won.
#[derive(Clone, Debug, PartialEq)]
pub struct Won {
    /// The header of the transaction that created or found its key.
    pub entered: Option<pb::ResponseHeader>,
    /// The header of the response that showed its key to be first.
    pub turn: Option<pb::ResponseHeader>,
    /// Its key.
    pub key: Bytes,
    /// Its key's create revision.
    pub created: Revision,
    /// Its key's lease.
    pub lease: i64,
}

impl Contender {
    /// Creates a contender for the lock or election `name`. If `lease` is 0, it grants a lease of its own. It fails
    /// with `key_lost` if its key disappears.
    pub fn new(name: &[u8], lease: i64, value: Bytes, key_lost: Status) -> Contender {
        Contender {
            prefix: prefix_of(name),
            value,
            lease,
            own_lease: lease == 0,
            key: Bytes::new(),
            created: 0,
            is_found: false,
            entered: None,
            waited: false,
            step: Step::Outside,
            key_lost,
        }
    }

    /// Implements [`super::Conversation::begin`].
    pub fn begin(&mut self) -> Ask<Won> {
        assert_eq!(self.step, Step::Outside, "a conversation begins once");
        if self.own_lease {
            self.step = Step::Granting;
            return Ask::Call(grant());
        }
        self.enter()
    }

    /// Implements [`super::Conversation::answered`].
    pub fn answered(&mut self, result: Result<Response, Status>) -> Ask<Won> {
        match (self.step, result) {
            (Step::Undoing(why), _) => self.fail(why),
            (Step::Granting, Err(why)) => self.fail(why),
            // The key may or may not exist. Leave it: the caller supplied the lease, so a retry finds the key again.
            (Step::Entering, Err(why)) if !self.own_lease => self.fail(why),
            (Step::Recalling, Err(Status::Compacted)) => self.claim(),
            (_, Err(why)) => self.undo_and_fail(why),
            (Step::Granting, Ok(response)) => {
                self.lease = lease_of(&response);
                self.enter()
            }
            (Step::Entering, Ok(response)) => self.entered(&txn_of(response)),
            (Step::Recalling, Ok(response)) => self.recalled(&txn_of(response)),
            (Step::Proclaiming, Ok(response)) => self.proclaimed(&txn_of(response)),
            (Step::Looking, Ok(response)) => self.looked(txn_of(response)),
            (Step::Outside | Step::Waiting | Step::Won | Step::Failed, Ok(response)) => {
                unreachable!("nothing was asked that this answers: {response:?}")
            }
        }
    }

    /// Implements [`super::Conversation::watched`].
    pub fn watched(&mut self, response: &pb::WatchResponse) -> Option<Ask<Won>> {
        let deleted = response.events.iter().any(|event| event.r#type() == EventType::Delete);
        // A watcher is cancelled when a compaction overtakes it.
        (self.step == Step::Waiting && (deleted || response.canceled)).then(|| self.look())
    }

    /// Implements [`super::Conversation::interrupted`].
    pub fn interrupted(&mut self, why: Status) -> Ask<Won> {
        self.undo_and_fail(why)
    }

    /// Implements [`super::Conversation::leave`].
    pub fn leave(self) -> Left {
        match self.step {
            Step::Outside | Step::Failed => Left::Nothing,
            Step::Granting | Step::Entering => Left::Undecided(Pending(PendingCall::Contender(self))),
            Step::Looking | Step::Waiting | Step::Undoing(_) => Left::Undo(self.undo()),
            Step::Proclaiming | Step::Won if self.waited || self.own_lease => Left::Undo(self.undo()),
            Step::Recalling | Step::Proclaiming | Step::Won => Left::Nothing,
        }
    }

    /// Handles the outstanding response after the client has disconnected, and returns the cleanup request, if any.
    pub(super) fn abandoned(mut self, result: Result<Response, Status>) -> Option<Request> {
        match (self.step, result) {
            (Step::Granting, Ok(response)) => Some(revoke(lease_of(&response))),
            (Step::Entering, _) if self.own_lease => Some(self.undo()),
            // If the caller got the lock, its key stays, so that a retry with the same lease still holds the lock.
            (Step::Entering, Ok(response)) => {
                self.enter_with(&txn_of(response));
                self.waited.then(|| self.undo())
            }
            _ => None,
        }
    }

    fn enter(&mut self) -> Ask<Won> {
        self.key = key_of(&self.prefix, self.lease);
        self.step = Step::Entering;
        Ask::Call(enter(&self.prefix, &self.key, &self.value, self.lease))
    }

    /// Records the result of the transaction that created or found its key.
    fn enter_with(&mut self, txn: &pb::TxnResponse) {
        self.created = if txn.succeeded {
            revision_of(txn.header.as_ref())
        } else {
            found_at(txn, 0).expect("the key is there, or it would have been created").create_revision
        };
        (self.entered, self.is_found) = (txn.header, !txn.succeeded);
        self.waited = found_at(txn, 1).is_some_and(|first| first.create_revision != self.created);
    }

    fn entered(&mut self, txn: &pb::TxnResponse) -> Ask<Won> {
        self.enter_with(txn);
        if self.is_found
            && let Some(found) = found_at(txn, 0)
        {
            if !self.proclaims() {
                self.value = found.value.clone();
            }
            let is_unclaimed = found.mod_revision == self.created;
            if found.value != self.value || is_unclaimed && self.waited {
                return self.claim();
            }
            if is_unclaimed {
                self.step = Step::Recalling;
                return Ask::Call(first_at(&self.prefix, self.created));
            }
        }
        if self.waited { self.look() } else { self.won(txn.header) }
    }

    fn recalled(&mut self, txn: &pb::TxnResponse) -> Ask<Won> {
        let was_first = found_at(txn, 0).is_some_and(|first| first.create_revision == self.created);
        if was_first { self.look() } else { self.claim() }
    }

    fn claim(&mut self) -> Ask<Won> {
        self.step = Step::Proclaiming;
        Ask::Call(proclaim(&self.key, self.created, &self.value, self.lease))
    }

    /// Returns whether an existing key's value must be updated. That is so in an election, but not for a lock.
    fn proclaims(&self) -> bool {
        self.key_lost == Status::NotElected
    }

    fn proclaimed(&mut self, txn: &pb::TxnResponse) -> Ask<Won> {
        match (txn.succeeded, self.waited) {
            (false, _) => self.fail_without_key(),
            (true, true) => self.look(),
            // Its key was the oldest, and create revisions only grow, so it still is.
            (true, false) => self.won(txn.header),
        }
    }

    fn look(&mut self) -> Ask<Won> {
        self.step = Step::Looking;
        Ask::Call(look(&self.prefix, &self.key, self.created))
    }

    fn looked(&mut self, txn: pb::TxnResponse) -> Ask<Won> {
        if found_at(&txn, 1).is_none_or(|own| own.create_revision != self.created) {
            return self.fail_without_key();
        }
        let Some(before) = found_at(&txn, 0) else { return self.won(txn.header) };
        self.step = Step::Waiting;
        let from = revision_of(txn.header.as_ref()) + 1;
        let deletion = |key| watch_key(key, from, Some(FilterType::Noput));
        Ask::Watch(vec![deletion(&before.key), deletion(&self.key)])
    }

    fn won(&mut self, turn: Option<pb::ResponseHeader>) -> Ask<Won> {
        self.step = Step::Won;
        let (entered, key) = (self.entered, self.key.clone());
        Ask::Done(Ok(Won { entered, turn, key, created: self.created, lease: self.lease }))
    }

    /// Fails because the key is gone. Only a lease that was granted for this call is left to clean up.
    fn fail_without_key(&mut self) -> Ask<Won> {
        if self.own_lease { self.undo_and_fail(self.key_lost) } else { self.fail(self.key_lost) }
    }

    fn undo_and_fail(&mut self, why: Status) -> Ask<Won> {
        self.step = Step::Undoing(why);
        Ask::Call(self.undo())
    }

    fn fail(&mut self, why: Status) -> Ask<Won> {
        self.step = Step::Failed;
        Ask::Done(Err(why))
    }

    fn undo(&self) -> Request {
        match (self.own_lease, self.is_found) {
            (true, _) => revoke(self.lease),
            (false, false) => withdraw_unclaimed(&self.key, self.created),
            (false, true) => withdraw_waiting(&self.prefix, &self.key, self.created),
        }
    }
}
