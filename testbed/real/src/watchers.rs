//! The watchers that last to the end of a run. They are still open when the cluster has converged, and must then catch
//! up, so that a stalled stream does not pass.

use detcd_sim::check::watches::Watches;
use detcd_sim::check::{CheckConfig, Checker as _, RevisionSource, Violation};
use detcd_sim::history::{HistoryEvent, Nanos};
use detcd_sim::observe::{Observation, Observed};

/// Follows what the open watchers are owed. Their responses are judged later, from the history.
pub struct Debts(Option<Watches>);

impl Debts {
    pub(crate) fn new(has_users: bool) -> Debts {
        let mut config = CheckConfig::new(0);
        config.witness = RevisionSource::Recorded;
        config.token_ttl = has_users.then_some(0);
        config.settle = 0;
        let mut checker = Watches::new(&config);
        checker.observe(&Observed { at: 0, what: Observation::Healed }).expect("nothing has happened");
        Debts(Some(checker))
    }

    pub(crate) fn take(&mut self, at: Nanos, event: &HistoryEvent) {
        let Some(checker) = &mut self.0 else { return };
        let Err(violation) = checker.observe(&Observed { at, what: Observation::History(event) }) else { return };
        // The checker drops a watcher that has failed. After a wrong revision, it knows nothing.
        if !violation.detail.starts_with("watcher ") {
            self.0 = None;
        }
    }

    /// Returns the first response that a watcher still lacks.
    pub(crate) fn first(&mut self, now: Nanos) -> Option<Violation> {
        self.0.as_mut()?.finish(now).err()
    }
}

#[cfg(test)]
mod tests {
    use detcd_core::proto::etcdserverpb::{ResponseHeader, WatchCreateRequest, WatchResponse};
    use detcd_core::proto::mvccpb::{Event, KeyValue};
    use detcd_sim::history::{ClientId, WatcherId};

    use super::*;

    #[test]
    fn an_open_watcher_is_owed_each_event_until_it_has_received_it() {
        let watcher = WatcherId(1);
        let kv = KeyValue { key: "a".into(), create_revision: 2, mod_revision: 2, version: 1, ..Default::default() };
        let events = vec![Event { kv: Some(kv), ..Default::default() }];
        let receive = |revision, response| {
            let header = Some(ResponseHeader { revision, ..Default::default() });
            HistoryEvent::WatchReceive { watcher, response: WatchResponse { header, ..response } }
        };
        let request = WatchCreateRequest { key: "a".into(), ..Default::default() };
        let history = [
            HistoryEvent::WatchOpen { watcher, client: ClientId(1), request },
            receive(1, WatchResponse { created: true, ..Default::default() }),
            HistoryEvent::Revision { revision: 2, events: events.clone().into() },
            receive(2, WatchResponse { events, ..Default::default() }),
        ];
        let mut debts = Debts::new(false);
        let owed = history.map(|event| {
            debts.take(1, &event);
            debts.first(2).map(|violation| violation.detail)
        });
        let lacks = |what| Some(format!("watcher 1 did not get {what}"));
        assert_eq!(owed, [lacks("its created response"), None, lacks("revision 2"), None]);
    }
}
