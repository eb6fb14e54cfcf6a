//! Watchers and their streams (contract, section 1.2).

use detcd_core::StreamOp;
use detcd_core::proto::etcdserverpb::watch_create_request::FilterType;
use detcd_core::proto::etcdserverpb::watch_request::RequestUnion;
use detcd_core::proto::etcdserverpb::{WatchCreateRequest, WatchResponse};
use detcd_core::proto::mvccpb::Event;
use detcd_core::watch::WatchMessage;
use detcd_sim::history::HistoryEvent;
use detcd_sim::observe::{IoEvent, Observation};

use super::claim::{Applied, Claim, Part, Table, edited, only, set};
use super::facts::Facts;

pub const PARTS: &[Part] = &[start_revisions, events, streams];

const WATCHES: &str = "
nodes = 1
phases = { faults_ms = 4000 }
knobs = { watch_progress_interval_ms = 100, watch_fragment_bytes = 600 }
[workload]
ops_per_second = 80
mix = { put = 10, delete = 6, multi_txn = 6, compact = 1, watch = 8, others = 0 }
";

impl Claim<'_> {
    /// Falsifies the request for a watcher of all events. Its responses stay those to the true request.
    fn watcher(self, edit: fn(&Facts, &mut WatchCreateRequest) -> Applied) {
        self.history(move |facts, event| {
            let HistoryEvent::WatchOpen { request, .. } = event else { return None };
            only(request.key == "\0" && request.filters.is_empty())?;
            edit(facts, request)
        });
    }

    /// Falsifies a response that a watcher receives.
    pub fn watched(self, edit: fn(&Facts, &WatchCreateRequest, &mut WatchResponse) -> Applied) {
        self.history(move |facts, event| {
            let HistoryEvent::WatchReceive { watcher, response } = event else { return None };
            edit(facts, facts.watchers.get(watcher)?, response)
        });
    }

    /// Falsifies a request that arrives on a member's stream.
    fn stream_request(self, edit: fn(&mut RequestUnion) -> Applied) {
        self.observation(move |_, what, show| {
            let Observation::Io { machine, event: IoEvent::StreamInput { stream, op } } = *what else { return None };
            let (StreamOp::Request(request) | StreamOp::RequestBy(_, request)) = op else { return None };
            let op = &StreamOp::Request(edited(request, |request| edit(request.request_union.as_mut()?))?);
            show(Observation::Io { machine, event: IoEvent::StreamInput { stream, op } })
        });
    }
}

/// Changes the first response without events to which `edit` applies.
pub fn edit_control(batch: &mut [WatchMessage], edit: fn(&mut WatchResponse) -> Applied) -> Applied {
    let mut controls = batch.iter_mut().filter(|message| message.events().is_empty());
    controls.find_map(|message| set(message, WatchMessage::new(edited(message.head(), edit)?, Vec::new())))
}

fn omit(batch: &mut Vec<WatchMessage>, applies: fn(&WatchResponse) -> bool) -> Applied {
    batch.remove(batch.iter().position(|message| applies(message.head()))?);
    Some(())
}

fn revision_of(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}

fn start_revisions(table: &mut Table) {
    table.select("watches", WATCHES);
    table.requires("1.2 start_revision", "A replay omits the start revision itself.").watched(
        |_, request, response| {
            response.events.retain(|event| revision_of(event) != request.start_revision);
            only(!response.events.is_empty())
        },
    );
    table.forbids("1.2 start_revision", "A replay begins one revision early.").watcher(|facts, request| {
        only((facts.view.compacted().max(2)..facts.view.revision()).contains(&request.start_revision))?;
        request.start_revision += 1;
        Some(())
    });
    let rule = "1.2 Compacted start revision";
    table.requires(rule, "A watcher that starts at the compacted revision is cancelled.").watcher(|facts, request| {
        only((1..facts.view.compacted()).contains(&request.start_revision))?;
        set(&mut request.start_revision, facts.view.compacted())
    });
    table.forbids(rule, "A watcher skips the compacted revisions, and is not cancelled.").watcher(|facts, request| {
        let compacted = facts.view.compacted();
        only(compacted > 2 && (compacted..facts.view.revision()).contains(&request.start_revision))?;
        set(&mut request.start_revision, compacted - 1)
    });
}

fn events(table: &mut Table) {
    table.select("watches", WATCHES);
    table.requires("1.2 Events; 6 Watches", "Two events of one revision are swapped.").watched(|_, _, response| {
        let [first, second, ..] = &mut response.events[..] else { return None };
        std::mem::swap(first, second);
        only(revision_of(first) == revision_of(second))
    });
    table.forbids("1.2 Events", "An event is delivered twice.").watched(|_, _, response| {
        response.events.push(response.events.last()?.clone());
        Some(())
    });
    table.requires("1.2 Delete events", "A delete event has the key's create revision.").watched(|_, _, response| {
        let event = response.events.first_mut()?;
        let kv = event.kv.as_mut().filter(|kv| kv.version == 0)?;
        set(&mut kv.create_revision, event.prev_kv.as_ref()?.create_revision)
    });
    table.requires("1.2 prev_kv", "An event lacks a previous value that exists.").watched(|facts, _, response| {
        let event = response.events.last_mut()?;
        event.prev_kv = None;
        only(revision_of(event) > facts.view.compacted())
    });
    table.forbids("1.2 prev_kv", "A new key has its value from before a deletion.").watched(
        |facts, request, response| {
            let event = response.events.last_mut().filter(|_| request.prev_kv)?;
            let kv = event.kv.as_ref().filter(|kv| kv.version == 1 && kv.mod_revision > facts.view.compacted())?;
            let deleted = facts.views.range(..kv.mod_revision).rev().find_map(|(_, view)| view.get(&kv.key));
            set(&mut event.prev_kv, deleted)
        },
    );
    table.requires("1.2 Filters", "A filter also removes an event of the other type.").watched(
        |_, request, response| {
            only(!request.filters.is_empty() && response.events.len() > 1)?;
            response.events.remove(0);
            Some(())
        },
    );
    table.forbids("1.2 Filters", "A watcher with NODELETE gets a deletion.").watcher(|_, request| {
        request.filters.push(FilterType::Nodelete.into());
        only(request.start_revision == 0)
    });
    table.forbids("1.2 fragment", "A watcher gets a fragment without asking.").watched(|_, request, response| {
        response.fragment = true;
        only(!request.fragment && response.events.len() > 1)
    });
    let rules = "1.2 Progress request; 6 Watches";
    table.forbids(rules, "Progress is reported for a revision before its event.").watched(|_, _, response| {
        response.watch_id = -1;
        only(std::mem::take(&mut response.events).len() == 1 && !response.fragment)
    });
}

fn streams(table: &mut Table) {
    table.select("watches", WATCHES);
    table.requires("1.2 Create", "The assigned watch IDs begin at 1.").batch(|batch| {
        edit_control(batch, |head| {
            head.watch_id += 1;
            only(head.created && head.watch_id == 1)
        })
    });
    table.requires("1.2 Create", "The created response of a replay has its start revision.").observation(
        |facts, what, show| {
            let Observation::Io { machine, event: IoEvent::Pushed { stream, batch, now } } = *what else { return None };
            let mut batch = batch.to_vec();
            let start = batch.get(1)?.events().first()?.revision();
            let mut head = batch[0].head().clone();
            only(head.created && head.watch_id == batch[1].head().watch_id && start < facts.view.revision() - 1)?;
            head.header.as_mut()?.revision = start;
            batch[0] = WatchMessage::new(head, Vec::new());
            show(Observation::Io { machine, event: IoEvent::Pushed { stream, batch: &batch, now } })
        },
    );
    table.requires("1.2 Compacted start revision", "The cancellation has a reason.").watched(|_, _, response| {
        response.cancel_reason = "etcdserver: mvcc: required revision has been compacted".into();
        only(response.compact_revision > 0)
    });
    table.forbids("1.2 Events", "An up-to-date watcher gets a response that covers two revisions.").observation(
        |facts, what, show| {
            let Observation::Io { machine, event: IoEvent::Pushed { stream, batch, now } } = *what else { return None };
            let [message] = batch else { return None };
            only(message.events().first()?.revision() >= facts.view.revision())?;
            let mut head = message.head().clone();
            head.header.as_mut()?.revision += 1;
            let batch = &[WatchMessage::new(head, message.events().to_vec())];
            show(Observation::Io { machine, event: IoEvent::Pushed { stream, batch, now } })
        },
    );
    table.requires("1.2 fragment", "Two fragments are sent as one.").batch(|batch| {
        let place = batch.iter().position(|message| message.head().fragment)?;
        let first = batch.remove(place);
        let second = batch.get_mut(place)?;
        set(second, WatchMessage::new(second.head().clone(), [first.events(), second.events()].concat()))
    });
    table.requires("1.2 progress_notify", "A notification is one revision behind its member.").batch(|batch| {
        edit_control(batch, |head| {
            head.header.as_mut()?.revision -= 1;
            only(!head.created && !head.canceled && head.watch_id >= 0)
        })
    });
    table.forbids("1.2 progress_notify", "A watcher gets notifications without asking.").stream_request(|request| {
        let create = variant!(RequestUnion::CreateRequest, request);
        create.progress_notify = false;
        only(create.start_revision == 0 && create.range_end.is_empty())
    });
    table
        .requires("1.2 Progress request", "A progress request gets no response.")
        .batch(|batch| omit(batch, |head| head.watch_id == -1 && !head.created));
    table
        .requires("1.2 Cancel", "A cancel request gets no response.")
        .batch(|batch| omit(batch, |head| head.canceled && !head.created && head.compact_revision == 0));
    table
        .forbids("1.2 Cancel", "A cancel request for an unknown ID gets a response.")
        .stream_request(|request| set(&mut variant!(RequestUnion::CancelRequest, request).watch_id, 404));
}
