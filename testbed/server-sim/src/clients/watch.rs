//! Watch clients. They resume on another member when their stream breaks.

use std::rc::Rc;

use detcd_core::proto::etcdserverpb as pb;
use detcd_sim::history::{HistoryEvent, Nanos, WatcherId};
use detcd_sim::prng::{below, nth, permille};
use detcd_sim::workload::{self, PlannedOp};

use super::{Clients, Connection, messages};
use crate::world::{MS, SECOND, sleep, within};

/// A client that hears nothing for this long requests progress, and after as long again gives up the connection.
const SILENCE_MAX: Nanos = 4 * SECOND;

/// Watches until the virtual time `until`, or until the clients have finished.
pub(super) async fn run(clients: Rc<Clients>, op: PlannedOp, until: Nanos) {
    let world = clients.world();
    let mut request = workload::watch_create(op.draw, &world.plan.workload, &clients.seen[op.client as usize].borrow());
    // The library does not show whether a response is a fragment.
    request.fragment = false;
    for attempt in (0..).take_while(|_| world.now() < until && !clients.has_finished.get()) {
        let draw = nth(op.draw, 900 + attempt);
        let connection = clients.connect(clients.member(draw), draw).await;
        if let Some(mut connection) = connection.filter(|_| !clients.has_finished.get()) {
            let watcher = WatcherId(clients.new_number().into());
            clients.record(HistoryEvent::WatchOpen { watcher, client: connection.id, request: request.clone() });
            follow(&clients, &mut connection, watcher, &mut request, until, draw).await;
            clients.record(HistoryEvent::WatchEnd { watcher });
        }
        sleep(500 * MS).await;
    }
}

/// Follows one watcher until its stream ends, and moves `request` past the events that it has received.
async fn follow(
    clients: &Clients,
    connection: &mut Connection,
    watcher: WatcherId,
    request: &mut pb::WatchCreateRequest,
    until: Nanos,
    draw: u64,
) -> Option<()> {
    let (world, options) = (clients.world(), Some(messages::watch_options(request)));
    let mut stream = within(clients.timeout(), connection.client.watch(request.key.clone(), options)).await?.ok()?;
    let slow_ms = if permille(nth(draw, 10), 300) { below(nth(draw, 11), 1_000) } else { 0 };
    let read_ns = world.plan.workload.watch_read_ms.map_or(slow_ms, |span| span.pick(nth(draw, 11))) * MS;
    let mut has_asked = false;
    while world.now() < until {
        let Some(received) = within(SILENCE_MAX.min(until - world.now()), stream.message()).await else {
            if std::mem::replace(&mut has_asked, true) {
                return None;
            }
            stream.request_progress().await.ok()?;
            continue;
        };
        let Some(response) = received.ok()? else {
            clients.incomplete(format!("a watch stream of {} ended with OK", connection.machine));
            return None;
        };
        let response = messages::watched(&response);
        let (is_canceled, last) = (response.canceled, response.events.last().and_then(|event| event.kv.as_ref()));
        request.start_revision =
            last.map_or(request.start_revision, |kv| kv.mod_revision + 1).max(response.compact_revision);
        // Whether a denial is justified is checked at the core level.
        if !is_canceled || response.compact_revision > 0 {
            clients.record(HistoryEvent::WatchReceive { watcher, response });
        }
        if is_canceled {
            return None;
        }
        has_asked = false;
        sleep(read_ns).await;
    }
    Some(())
}
