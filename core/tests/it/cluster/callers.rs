//! Tests that a write's log entry carries the caller's identity, whichever member receives the request.

use detcd_core::api::Caller;
use detcd_core::types::CallId;
use detcd_core::{Input, Instant};
use prost::Message;

use super::{Cluster, pb, put};

/// Whether a member's log has an entry of that user.
fn has_entry_of(cluster: &Cluster, at: usize, username: &str, auth_revision: u64) -> bool {
    let caller = pb::RequestHeader { id: 0, username: username.into(), auth_revision }.encode_to_vec();
    let mut logs = cluster.disks[at].iter().filter(|(name, _)| name.ends_with(".wal"));
    logs.any(|(_, bytes)| bytes.windows(caller.len()).any(|window| window == caller))
}

#[test]
fn an_entry_says_who_asked_for_it_on_every_member() {
    let mut cluster = Cluster::new(3, |_| {});
    let leader = cluster.leader();
    for (place, name) in [(leader, "alice"), ((leader + 1) % 3, "bob")] {
        let caller = Caller::User { name: name.into(), auth_revision: 7 };
        let (call, deadline) = (CallId(1_000 + place as u64), Instant::from_millis(60_000));
        cluster.input(place, Input::CallBy { caller, call, deadline, request: put("key", name) });
        cluster.run_ms(500);
        assert!(matches!(cluster.answers.get(&call), Some(Ok(_))), "{name}");
        for at in 0..3 {
            assert!(has_entry_of(&cluster, at, name, 7), "{name}'s write on member {at}");
            assert!(!has_entry_of(&cluster, at, name, 8));
        }
    }
}
