//! The state of a watch client: its stream, and the watchers that share the stream.

use detcd_core::api::Caller;
use detcd_core::proto::etcdserverpb::{WatchCreateRequest, WatchResponse};
use detcd_core::types::{Revision, StreamId};
use smallvec::SmallVec;

use crate::history::{MS, WatcherId};
use crate::machine::MachineId;
use crate::prng::{below, nth, permille};

/// The flow-control credit that a fast reader grants at once.
pub(in crate::world) const CREDIT_BYTES: u64 = 1 << 20;
/// A session opens at most so many watchers, one after the other.
const WATCHERS_MAX: u64 = 1 << 12;
/// The watch ID of a response that applies to the whole stream.
const NO_WATCH_ID: i64 = -1;

/// A watch client, which has one stream at a time.
#[derive(Debug)]
pub(in crate::world) struct Session {
    pub client: u32,
    /// The client of the workload that has started it, and in whose region it is.
    pub owner: u32,
    /// Whether it reads at once, and sends nothing but its create request.
    pub is_plain: bool,
    /// The index of the step that has started it. It then stays with its member until the faults end.
    pub step: Option<usize>,
    /// Whether its streams have etcd's `hasleader` metadata.
    pub requires_leader: bool,
    /// The client's credentials.
    pub caller: Caller,
    pub op: u64,
    pub draw: u64,
    /// When the session ends.
    pub until: u64,
    pub machine: MachineId,
    /// The number of its current stream. Events of older ones are ignored.
    pub generation: u64,
    /// Whether it has a stream, as far as it knows.
    pub is_open: bool,
    /// The stream's ID at its member, once it has arrived there, and the member's incarnation.
    pub stream: Option<(StreamId, u32)>,
    /// The ranges that it watches. The first is requested with the stream, and the others later on the same stream.
    pub watches: Vec<Watch>,
    /// The number of watchers that it has requested.
    watchers: u64,
    /// The IDs of the watchers that it has canceled on this stream, until the member confirms that.
    canceling: Vec<i64>,
    /// Whether the stream has broken without the client noticing yet.
    pub is_broken: bool,
    pub is_over: bool,
    /// The latest arrival in each direction, so that no message overtakes another.
    pub last_sent: u64,
    pub last_arrival: u64,
    /// What the client has read from this stream, and has not granted again yet.
    owed_credit: u64,
}

/// One key range that a client watches. It outlives the watchers that are created to resume it.
#[derive(Debug)]
pub(in crate::world) struct Watch {
    request: WatchCreateRequest,
    /// The revision from which to resume, or 0 for the current one.
    next: Revision,
    /// Its watcher, while it has one.
    pub watcher: Option<WatcherId>,
    /// When its first watcher was requested.
    pub wanted_since: Option<u64>,
    /// When the current one was requested, whether the request has reached the member, and whether it was confirmed.
    asked_at: u64,
    has_arrived: bool,
    was_created: bool,
    watch_id: i64,
    is_over: bool,
    gap: Option<Gap>,
}

/// The time between the loss of a confirmed watcher and the first event of the one that resumes it.
#[derive(Clone, Copy, Debug)]
struct Gap {
    /// The compacted revision when the client lost the watcher.
    compacted: Revision,
    /// Whether the member that created the next watcher had compacted since.
    is_across: bool,
}

impl Watch {
    /// Creates a watch that has no watcher yet.
    pub fn new(request: WatchCreateRequest) -> Watch {
        Watch {
            next: request.start_revision,
            request,
            watcher: None,
            wanted_since: None,
            asked_at: 0,
            has_arrived: false,
            was_created: false,
            watch_id: NO_WATCH_ID,
            is_over: false,
            gap: None,
        }
    }

    fn is_wanted(&self) -> bool {
        !self.is_over && self.watcher.is_none()
    }

    /// Advances the resume revision by a response. Returns whether the response has the first events after a gap in
    /// which the store was compacted.
    pub fn learn(&mut self, response: &WatchResponse) -> bool {
        let newest = response.events.iter().flat_map(|event| &event.kv).map(|kv| kv.mod_revision).max();
        let revision = response.header.as_ref().map_or(0, |header| header.revision);
        if let Some(newest) = newest {
            self.next = newest + 1;
        } else if !response.created && !response.canceled && revision > 0 {
            self.next = self.next.max(revision + 1);
        }
        if response.created {
            (self.was_created, self.watch_id) = (true, response.watch_id);
        }
        if response.canceled {
            // After a compaction, the watch resumes at the compacted revision. Any other cancellation is final.
            (self.next, self.is_over) = (response.compact_revision, response.compact_revision == 0);
            self.gap = None;
        }
        let went_on = newest.is_some() && !response.canceled;
        went_on && self.gap.take().is_some_and(|gap| gap.is_across)
    }

    /// Makes a watch without a start revision resume where it was created, as etcd's Go client does.
    pub fn fix_start(&mut self, response: &WatchResponse) {
        if self.next == 0 && response.created {
            self.next = response.header.map_or(0, |header| header.revision + 1);
        }
    }

    /// Takes its watcher, which is lost. `compacted` is the newest compacted revision of any member.
    pub fn lose(&mut self, compacted: Revision) -> Option<WatcherId> {
        if self.was_created && self.watcher.is_some() && self.next > 0 && !self.is_over {
            self.gap.get_or_insert(Gap { compacted, is_across: false });
        }
        self.watcher.take()
    }
}

impl Session {
    /// Creates a session that has no stream yet.
    pub fn new(client: u32, op: u64, draw: u64, until: u64, machine: MachineId, watches: Vec<Watch>) -> Session {
        Session {
            client,
            owner: 0,
            is_plain: false,
            step: None,
            requires_leader: false,
            caller: Caller::Nobody,
            op,
            draw,
            until,
            machine,
            generation: 0,
            is_open: false,
            stream: None,
            watches,
            watchers: 0,
            canceling: Vec::new(),
            is_broken: false,
            is_over: false,
            last_sent: 0,
            last_arrival: 0,
            owed_credit: 0,
        }
    }

    /// Returns the ID of the planned operation that started the session.
    pub fn op(&self) -> u64 {
        self.op
    }

    /// Returns whether the session may open no further stream.
    pub fn is_used_up(&self, now: u64) -> bool {
        let watchers_left = WATCHERS_MAX.saturating_sub(self.watchers);
        self.is_over || watchers_left <= self.watches.len() as u64 || now >= self.until
    }

    /// Returns whether one of its watches lacks a confirmed watcher.
    pub fn is_waiting(&self) -> bool {
        let waits = |watch: &Watch| !(watch.is_over || watch.watcher.is_some() && watch.was_created);
        !self.is_over && self.watches.iter().any(waits)
    }

    /// Returns whether the creation of a watcher has been pending for `within_ns`.
    pub fn is_unanswered(&self, now: u64, within_ns: u64) -> bool {
        let unanswered = |watch: &Watch| watch.watcher.is_some() && !watch.was_created;
        self.watches.iter().any(|watch| unanswered(watch) && watch.asked_at + within_ns <= now)
    }

    /// Returns the number of watches that need a watcher.
    pub fn wanted(&self) -> usize {
        self.watches.iter().filter(|watch| watch.is_wanted()).count()
    }

    /// Assigns a watcher to the first watch that needs one, and returns its create request.
    pub fn ask(&mut self, now: u64) -> Option<(WatcherId, WatchCreateRequest)> {
        if self.watchers + 1 >= WATCHERS_MAX {
            return None;
        }
        let watch = self.watches.iter_mut().find(|watch| watch.is_wanted())?;
        self.watchers += 1;
        let watcher = WatcherId(self.op * WATCHERS_MAX + self.watchers);
        watch.watcher = Some(watcher);
        watch.wanted_since.get_or_insert(now);
        watch.asked_at = now;
        watch.has_arrived = false;
        watch.was_created = false;
        watch.watch_id = NO_WATCH_ID;
        // The member has assigned only smaller IDs, so this one is free.
        let watch_id =
            if permille(nth(self.draw, 5_000 + self.watchers), 200) { self.watchers.cast_signed() } else { 0 };
        Some((watcher, WatchCreateRequest { start_revision: watch.next, watch_id, ..watch.request.clone() }))
    }

    /// Gives up a confirmed watcher, if there is one, to resume it later. Returns it and its ID on the stream.
    pub fn cancel(&mut self, compacted: Revision) -> Option<(WatcherId, i64)> {
        // A watcher that is being created may get the ID of one whose compaction the client has not seen yet.
        if self.watches.iter().any(|watch| watch.watcher.is_some() && !watch.was_created) {
            return None;
        }
        let watch = self.watches.iter_mut().find(|watch| watch.watcher.is_some() && watch.was_created)?;
        self.canceling.push(watch.watch_id);
        Some((watch.lose(compacted)?, watch.watch_id))
    }

    /// Returns whether a response may be about a watcher that the client has canceled, and so must be ignored.
    pub fn discards(&mut self, response: &WatchResponse) -> bool {
        let id = response.watch_id;
        if response.created || self.canceling.is_empty() || id != NO_WATCH_ID && !self.canceling.contains(&id) {
            return false;
        }
        if response.canceled && response.compact_revision == 0 && response.cancel_reason.is_empty() {
            self.canceling.retain(|other| *other != id);
        }
        true
    }

    /// Returns the indexes of the watches that a response belongs to. A `created` response belongs to the oldest
    /// unconfirmed watcher, a progress response for the stream to all confirmed ones, and any other to the watcher with
    /// its ID. A response that matches none goes to the first watcher, so that the checker sees it.
    pub fn meant(&self, response: &WatchResponse) -> SmallVec<usize, 2> {
        let open = || self.watches.iter().enumerate().filter(|(_, watch)| watch.watcher.is_some());
        let meant: SmallVec<_, 2> = if response.created {
            let waiting = open().filter(|(_, watch)| !watch.was_created);
            waiting.min_by_key(|(_, watch)| watch.watcher).map(|(place, _)| place).into_iter().collect()
        } else {
            let about_all = response.watch_id == NO_WATCH_ID && !response.canceled && response.events.is_empty();
            let is_for = |watch: &Watch| watch.was_created && (about_all || watch.watch_id == response.watch_id);
            open().filter(|(_, watch)| is_for(watch)).map(|(place, _)| place).collect()
        };
        if meant.is_empty() { open().map(|(place, _)| place).take(1).collect() } else { meant }
    }

    /// Ends the stream on the client's side, and returns its watchers. `compacted` is as in [`Watch::lose`].
    pub fn end_stream(&mut self, compacted: Revision) -> Vec<WatcherId> {
        self.is_open = false;
        self.owed_credit = 0;
        self.canceling.clear();
        self.watches.iter_mut().filter_map(|watch| watch.lose(compacted)).collect()
    }

    /// Records that the next create request has reached a member with this compacted revision.
    pub fn arrives(&mut self, compacted: Revision) {
        let on_their_way = self.watches.iter_mut().filter(|watch| watch.watcher.is_some() && !watch.has_arrived);
        let Some(watch) = on_their_way.min_by_key(|watch| watch.watcher) else { return };
        watch.has_arrived = true;
        if let Some(gap) = &mut watch.gap {
            gap.is_across = compacted > gap.compacted;
        }
    }

    /// Returns the longest time for which the reader withholds flow-control credit, or 0 if it never does.
    pub fn holds_credit_ns(&self) -> u64 {
        match below(nth(self.draw, 1), 4) {
            _ if self.is_plain => 0,
            0 => 3_000 * MS,
            1 => 100 * MS,
            _ => 0,
        }
    }

    /// Returns the credit to grant after `bytes` were read. Like the server, a stream with a whole window grants a
    /// quarter of it at a time.
    pub fn credit_after(&mut self, bytes: u64) -> Option<u64> {
        self.owed_credit += bytes;
        let is_due = self.first_credit(false) < CREDIT_BYTES || self.owed_credit >= CREDIT_BYTES / 4;
        is_due.then(|| std::mem::take(&mut self.owed_credit))
    }

    /// Returns the initial flow-control credit of a stream.
    pub fn first_credit(&self, is_healed: bool) -> u64 {
        match below(nth(self.draw, 2), 4) {
            0 if !is_healed && !self.is_plain => 1 + below(nth(self.draw, 3), 300),
            _ => CREDIT_BYTES,
        }
    }

    /// Returns whether the client sends progress requests.
    pub fn asks_progress(&self) -> bool {
        !self.is_plain && permille(nth(self.draw, 4), 300)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn session(watches: usize) -> Session {
        let watches = (0..watches).map(|_| Watch::new(WatchCreateRequest::default())).collect();
        Session::new(1, 7, 0, u64::MAX, crate::machine::M1, watches)
    }

    fn created(watch_id: i64) -> WatchResponse {
        WatchResponse { created: true, watch_id, ..WatchResponse::default() }
    }

    #[test]
    fn a_response_is_for_the_watcher_that_it_names() {
        let mut session = session(3);
        let watchers: Vec<_> = (0..3).map(|_| session.ask(5).expect("it is wanted").0).collect();
        assert!(watchers.is_sorted_by(|a, b| a < b) && session.ask(5).is_none());
        for (place, id) in [(0, 4), (1, 2)] {
            assert_eq!(*session.meant(&created(id)), [place], "in the order in which they were asked for");
            session.watches[place].learn(&created(id));
        }
        let about = |watch_id| WatchResponse { watch_id, ..WatchResponse::default() };
        assert_eq!(*session.meant(&about(2)), [1]);
        assert_eq!(*session.meant(&about(NO_WATCH_ID)), [0, 1], "nobody has confirmed the third");
        assert_eq!(*session.meant(&about(9)), [0], "nobody has that id");
        assert!(session.is_waiting() && !session.is_unanswered(9, 5) && session.is_unanswered(10, 5));
    }

    /// Returns whether the events of a resumed watcher count as crossing a compaction.
    fn resumed(was_created: bool, lost_at: Revision, arrived_at: Revision, arrived_first: Option<Revision>) -> bool {
        let mut session = session(1);
        session.ask(1).expect("it is wanted");
        session.arrives(5);
        if was_created {
            assert!(!session.watches[0].learn(&created(0)));
            assert!(!session.watches[0].learn(&event(7)), "it was never lost");
        }
        session.end_stream(lost_at);
        for compacted in arrived_first.into_iter().chain([arrived_at]) {
            session.end_stream(compacted);
            session.ask(2).expect("it is wanted");
            session.arrives(compacted);
        }
        assert!(!session.watches[0].learn(&created(0)), "to be created is not to go on");
        let went_on = session.watches[0].learn(&event(9));
        assert!(!session.watches[0].learn(&event(10)), "once is enough");
        went_on
    }

    fn event(mod_revision: Revision) -> WatchResponse {
        let kv = detcd_core::proto::mvccpb::KeyValue { mod_revision, ..Default::default() };
        let event = detcd_core::proto::mvccpb::Event { kv: Some(kv), ..Default::default() };
        WatchResponse { events: vec![event], ..WatchResponse::default() }
    }

    #[test]
    fn a_watcher_that_was_lost_before_a_compaction_and_goes_on_after_it_is_noticed() {
        assert!(resumed(true, 5, 8, None));
        assert!(resumed(true, 5, 8, Some(5)), "what was tried in between does not matter");
        assert!(!resumed(true, 5, 5, None), "nothing was compacted meanwhile");
        assert!(!resumed(true, 8, 6, None), "its new member has not compacted yet");
        assert!(!resumed(true, 5, 5, Some(8)), "its last member has not compacted yet");
        assert!(!resumed(false, 5, 8, None), "it never had a watcher");
    }

    #[test]
    fn what_is_compacted_away_is_asked_for_again_and_what_is_refused_is_not() {
        let mut session = session(2);
        let first = session.ask(1).expect("it is wanted").0;
        session.ask(1).expect("it is wanted");
        session.watches[0].learn(&created(0));
        session.watches[1].learn(&created(1));
        let canceled =
            |compact_revision| WatchResponse { canceled: true, compact_revision, ..WatchResponse::default() };
        session.watches[0].learn(&canceled(30));
        session.watches[1].learn(&canceled(0));
        assert_eq!(session.end_stream(30).len(), 2);
        let (again, request) = session.ask(2).expect("the first goes on");
        assert!(again > first && request.start_revision == 30);
        assert!(session.ask(2).is_none() && session.wanted() == 0);
    }
}
