use detcd_core::api::ReadRequest;
use detcd_core::types::ClusterId;
use detcd_core::{Instant, Outputs, Role, StoreView};
use detcd_core::{NodeStatus, Phase};

use super::*;
use crate::check::observations::{Replica, Script};
use crate::machine::M1;
use crate::observe::ExecutedRead;

/// m1 leads m2 and m3 in term 2.
fn leader() -> Script {
    let mut run = Script::new(Box::new(Responses::new(&CheckConfig::new(3))));
    run.recover(M1, &[1, 2, 3]).lead(M1, 2).notes(M1, &[]);
    run
}

fn step(run: &mut Script, notes: &[Note], effects: Vec<Effect>) -> bool {
    let (out, view, now) = (Outputs { effects, ..Outputs::default() }, StoreView::default(), Instant::default());
    let output = StepOutput { machine: M1, now, wakeup: now, out: &out, view: &view, has_watchers: false };
    run.notes(M1, notes).kernel(KernelEvent::Output(&output)).verdict().is_ok()
}

/// The request arrives at the leader, and a later step with these notes answers it.
fn passes(request: Request, notes: &[Note], result: Result<Response, Status>) -> bool {
    let (mut run, call, now, view) = (leader(), CallId(1), Instant::default(), StoreView::default());
    let input = Input::CallBy { caller: Caller::Nobody, call, deadline: now, request };
    run.kernel(KernelEvent::Input(&StepInput { machine: M1, now, input: &input, frame: None, view: &view }));
    step(&mut run, &[], Vec::new()) && step(&mut run, notes, vec![Effect::Reply { call, result }])
}

#[test]
fn a_leadership_transfer_succeeds_only_if_its_target_leads() {
    let transfer = |target_id, leader, result| {
        let notes = [Note::Role { role: Role::Follower, term: Term(3), leader: NodeId(leader) }];
        let notes = if leader == 1 { &[][..] } else { &notes };
        passes(Request::MoveLeader(pb::MoveLeaderRequest { target_id }), notes, result)
    };
    let done = || Ok(Response::MoveLeader(Default::default()));
    assert!(transfer(2, 2, done()) && !transfer(2, 3, done()) && !transfer(4, 4, done()));
    assert!(transfer(4, 1, Err(Status::BadLeaderTransferee)) && !transfer(2, 1, Err(Status::BadLeaderTransferee)));
    assert!(!transfer(2, 1, Err(Status::NotLeader)));
}

#[test]
fn a_grant_has_the_minimum_ttl_and_the_header_of_its_member() {
    let grant = |ttl, member_id, raft_term| {
        let header = Some(pb::ResponseHeader { cluster_id: 1, member_id, revision: 1, raft_term });
        let response = pb::LeaseGrantResponse { header, id: 7, ttl, error: String::new() };
        passes(Request::LeaseGrant(pb::LeaseGrantRequest { id: 7, ttl: 1 }), &[], Ok(Response::LeaseGrant(response)))
    };
    assert!(grant(2, 1, 2) && !grant(1, 1, 2) && !grant(2, 2, 2) && !grant(2, 1, 1));
}

#[test]
fn a_serving_voter_ends_no_watch_stream() {
    for status in [Status::Stopped, Status::NotForLearner, Status::Timeout, Status::NoLeader] {
        assert!(!step(&mut leader(), &[], vec![Effect::EndStream { stream: Default::default(), status }]), "{status}");
    }
}

#[test]
fn a_stale_read_is_judged_by_the_store_that_it_has_read() {
    let mut replica = Replica::new();
    (0..4).for_each(|_| replica.put("k", "v"));
    let compaction = Some(pb::CompactionRequest { revision: 3, physical: false });
    replica.apply(pb::InternalRaftRequest { compaction, ..Default::default() }).unwrap();
    let header = pb::ResponseHeader { revision: 5, ..Default::default() };
    let served = Ok(Response::Range(pb::RangeResponse { header: Some(header), ..Default::default() }));
    let results = [Err(Status::Compacted), served, Err(Status::FutureRevision)];
    for (revision, right) in [(2, 0), (3, 1), (5, 1), (6, 2)] {
        let request = ReadRequest::Range(pb::RangeRequest { revision, serializable: true, ..Default::default() });
        for (number, result) in results.iter().enumerate() {
            let read = ExecutedRead { machine: M1, request: &request, view: &replica.view(), header, result };
            assert_eq!(leader().kernel(KernelEvent::Read(&read)).verdict().is_ok(), number == right, "{revision}");
        }
    }
}

#[test]
fn the_step_in_which_a_member_halts_is_judged_too() {
    for (raft_term, is_right) in [(2, true), (3, false)] {
        let header = Some(pb::ResponseHeader { cluster_id: 1, member_id: 1, revision: 1, raft_term });
        let result = Ok(Response::Put(pb::PutResponse { header, prev_kv: None }));
        let mut run = leader();
        *run.status(M1) = NodeStatus::of_phase(Phase::Halted);
        assert_eq!(step(&mut run, &[], vec![Effect::Reply { call: CallId(1), result }, Effect::Stopped]), is_right);
    }
}

#[test]
fn a_stream_is_one_too_many_only_until_the_waiting_requests_are_released() {
    let config = NodeConfig::with_etcd_defaults(ClusterId(1), NodeId(1), Vec::new(), 0);
    let (limit, slice) = (config.calls_waiting_max, config.released_per_step);
    for (requests, steps, is_right) in
        [(limit, 0, false), (limit + 1, 0, true), (limit + slice + 1, 1, true), (limit + slice + 1, 2, false)]
    {
        let (mut run, now, view) = (leader(), Instant::default(), StoreView::default());
        let input = Input::Stream { stream: StreamId(1), op: StreamOp::Request(Default::default()) };
        run.status(M1).readiness = Readiness::CatchingUp;
        run.notes(M1, &[]);
        for _ in 0..requests {
            run.kernel(KernelEvent::Input(&StepInput { machine: M1, now, input: &input, frame: None, view: &view }));
        }
        run.status(M1).readiness = Readiness::Ready;
        assert!((0..=steps).all(|_| step(&mut run, &[], Vec::new())));
        let end = Effect::EndStream { stream: StreamId(1), status: Status::TooManyRequests };
        assert_eq!(step(&mut run, &[], vec![end]), is_right, "{requests} requests, {steps} steps");
    }
}
