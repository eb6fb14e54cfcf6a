//! Follows the operations of whole runs.

use detcd_core::api::Response;
use detcd_core::proto::etcdserverpb::DeleteRangeRequest;
use detcd_core::proto::mvccpb::KeyValue;
use detcd_sim::history::Outcome;

use super::*;

/// The disks stall before each power loss, so that there are unsynced entries to lose.
const SCENARIO: &str = "name = 'losses'\nwhy = ''\nnodes = 3\nphases.faults_ms = 12000\n\
    disk.crash_keeps_permille = 0\n\
    workload = { ops_per_second = 20, mix = { put = 3, get = 1, others = 0 } }\n\
    faults = [{ kind = 'sync-stall', place = 'leader', at_ms = [2000, 6000, 10000], duration_ms = 700 },\n\
    { kind = 'power-loss', at_ms = [2600, 6600, 10600], duration_ms = 200 }]";

#[test]
fn each_put_is_linked_to_the_revision_in_its_response_and_to_what_crashes_lose() {
    let (scenario, mut lines) = (detcd_sim::Scenario::parse("", SCENARIO).expect("valid"), Vec::new());
    detcd_sim::run_traced(&scenario, 1, &Default::default(), &mut |line| lines.push(line.clone()));
    let returns = lines.iter().flat_map(|line| &line.facts.history).filter_map(|event| match event {
        HistoryEvent::Return { op, outcome } => Some((op.0, outcome)),
        _ => None,
    });
    let mut flow =
        Flow::new(Wanted { ops: returns.clone().map(|(op, _)| op).collect(), ..Wanted::default() }, Zero::default());
    let steps: Vec<_> = lines.iter().flat_map(|line| flow.take(line)).collect();
    for (op, outcome) in returns {
        if let Outcome::Ok(Response::Put(put)) = outcome {
            assert_eq!(flow.revisions.get(&put.header.expect("it has one").revision), Some(&op));
        }
    }
    let has = |part: &str| steps.iter().any(|step| step.text.contains(part));
    for part in ["forwards op", "receives ReadIndex", ".wal at", "as revision", "which has entry"] {
        assert!(has(part), "{part}");
    }
    assert!(!has("before its fsync"));
}

#[test]
fn a_request_has_its_lost_messages_and_retries() {
    let text = "name = 'lossy'\nnodes = 3\nsteps = ['loss 30% for 8s', 'sleep 4s', 'crash leader for 4s', \
        'sleep 6s', 'crash follower for 2s']\n\
        workload = { ops_per_second = 60, clients = 20, mix = { put = 1, get = 3, others = 0 } }";
    let scenario = detcd_sim::Scenario::parse("", text).expect("valid");
    let mut lines = Vec::new();
    detcd_sim::run_traced(&scenario, 1, &Default::default(), &mut |line| lines.push(line.clone()));
    let events = lines.iter().flat_map(|line| &line.facts.history);
    let ops = events.filter_map(|it| if let HistoryEvent::Invoke { op, .. } = it { Some(op.0) } else { None });
    let mut flow = Flow::new(Wanted { ops: ops.collect(), ..Wanted::default() }, Zero::default()).with_losses(&lines);
    let steps = Vec::from_iter(lines.iter().flat_map(|line| flow.take(line)).filter(|step| !step.is_routine));
    for (start, part) in [
        ("asks ", "which is lost"),
        ("asks ", " again"),
        ("sends entry", "which is lost"),
        ("sends entry", "which does not arrive"),
        ("receives op", "after no response from m"),
    ] {
        assert!(steps.iter().any(|step| step.text.starts_with(start) && step.text.contains(part)), "{start} {part}");
    }
}

#[test]
fn a_revision_is_linked_only_if_one_entry_can_have_made_it() {
    let delete = Request::DeleteRange(DeleteRangeRequest { key: "k".into(), ..Default::default() });
    let kv = Some(KeyValue { key: "k".into(), ..Default::default() });
    let events = &[Event { r#type: EventType::Delete.into(), kv, ..Default::default() }][..];
    let [one, other] = [1, 2].map(|op| Some((op, &delete)));
    assert_eq!(makers(&[one, other], &[events, events]), [(0, 0), (1, 1)].into());
    assert!(makers(&[one, other], &[events]).is_empty());
    assert!(makers(&[one, None], &[events]).is_empty());
}
