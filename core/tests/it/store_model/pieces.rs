//! Compares the piecewise encoding of responses, byte for byte, with prost's encoding of whole responses.

use detcd_core::api::planner::{Effort, Planner, Progress};

use super::*;

const HEADER: pb::ResponseHeader = pb::ResponseHeader { cluster_id: 1, member_id: u64::MAX, revision: 0, raft_term: 3 };

fn read_of(step: &Step) -> Option<ReadRequest> {
    match step.clone() {
        Step::Read(range) => Some(ReadRequest::Range(range)),
        Step::Delete(delete) if delete.prev_kv => Some(ReadRequest::DeleteRange(delete)),
        Step::Txn(txn) | Step::ReadTxn(txn) => {
            validate::validate(&Request::Txn(txn.clone()), &LIMITS).is_ok().then_some(ReadRequest::Txn(txn))
        }
        _ => None,
    }
}

fn in_pieces(planner: Planner, keys: usize, bytes_max: usize) -> Result<Vec<u8>, Status> {
    let mut progress = planner.advance(Effort::Latest(keys))?;
    let mut encoder = loop {
        progress = match progress {
            Progress::Done(encoder, _) => break encoder,
            Progress::Paused(planner) => planner.advance(Effort::Keys(keys))?,
            Progress::Blocked(planner) => planner.advance(Effort::Step)?,
        };
    };
    let (len, mut whole, mut pieces) = (encoder.remaining_bytes(), Vec::new(), Vec::new());
    encoder.write(&mut whole);
    while encoder.remaining_bytes() > 0 {
        let piece = encoder.next_piece(bytes_max);
        assert!((1..=bytes_max.max(encoder.indivisible_bytes())).contains(&piece.len()));
        pieces.extend(piece);
    }
    assert_eq!((pieces.len(), &pieces), (len, &whole));
    Ok(pieces)
}

proptest! {
    #![proptest_config(cases(500))]

    #[test]
    fn pieces_are_the_encoded_response(steps in steps(), keys in 0usize..40, bytes in 0usize..90, long in 1usize..99) {
        let mut machine = genesis();
        for mut step in steps {
            if let Step::Put(put) = &mut step {
                // Lengths of more than one byte.
                put.value = put.value.repeat(long).into();
            }
            if let Some(request) = read_of(&step) {
                let expected = read::execute(&machine.view(), &request, HEADER).map(|response| {
                    let mut encoded = Vec::new();
                    response.encode(&mut encoded);
                    encoded
                });
                let found = in_pieces(Planner::new(machine.view(), request, HEADER), keys, bytes);
                prop_assert_eq!(found, expected, "{:?}", step);
            }
            if let Some(command) = entry(&machine, &step) {
                machine.apply(machine.applied().next(), &command);
            }
        }
    }
}

#[test]
fn a_page_needs_the_effort_of_its_keys_and_a_scan_that_of_its_range() {
    let mut machine = genesis();
    for key in 0..100 {
        let put = Step::Put(pb::PutRequest { key: format!("k{key}").into(), ..Default::default() });
        machine.apply(machine.applied().next(), &entry(&machine, &put).expect("valid"));
    }
    let page = || pb::RangeRequest { key: "k".into(), range_end: "l".into(), limit: 5, ..Default::default() };
    for (request, effort, is_enough) in [
        (page(), Effort::Latest(10), true),
        (pb::RangeRequest { sort_order: 2, ..page() }, Effort::Latest(10), true),
        (pb::RangeRequest { revision: 100, ..page() }, Effort::Latest(30), false),
        (pb::RangeRequest { revision: 100, ..page() }, Effort::Keys(30), true),
        (pb::RangeRequest { limit: 0, ..page() }, Effort::Keys(99), false),
        (pb::RangeRequest { min_mod_revision: 99, ..page() }, Effort::Keys(99), false),
        (pb::RangeRequest { sort_order: 1, sort_target: 3, ..page() }, Effort::Keys(99), false),
    ] {
        let progress = Planner::new(machine.view(), ReadRequest::Range(request.clone()), HEADER).advance(effort);
        assert_eq!(matches!(progress, Ok(Progress::Done(..))), is_enough, "{request:?} {effort:?}");
    }
}

fn apply(machine: &mut StateMachine, step: Step) {
    machine.apply(machine.applied().next(), &entry(machine, &step).expect("valid")).result.expect("applied");
}

/// Contract, section 1, "Large reads": a step that visits many keys is a scan.
#[test]
fn the_first_count_at_an_older_revision_needs_the_effort_of_the_keys_that_were_created_since() {
    for count_only in [true, false] {
        let mut machine = genesis();
        for key in 0..3_000 {
            apply(&mut machine, Step::Put(pb::PutRequest { key: format!("k{key}").into(), ..Default::default() }));
        }
        let page = pb::RangeRequest { key: "k".into(), range_end: "l".into(), limit: 5, ..Default::default() };
        let is_enough = |revision, effort| {
            let request = ReadRequest::Range(pb::RangeRequest { revision, count_only, ..page.clone() });
            matches!(Planner::new(machine.view(), request, HEADER).advance(effort), Ok(Progress::Done(..)))
        };
        assert!(is_enough(2_999, Effort::Keys(100)), "few keys were created since");
        assert!(!is_enough(10, Effort::Keys(1_000)), "count_only: {count_only}");
        assert!(is_enough(10, Effort::Step));
        assert!(is_enough(10, Effort::Keys(1_000)), "the counts of the subtrees are cached");
    }
}

/// Contract, section 1, "Large reads": the memory of a waiting read is reserved.
#[test]
fn a_paused_transaction_holds_the_records_that_it_wrote_to_its_private_copy() {
    const VALUE_BYTES: usize = 100_000;
    let (mut machine, put) = (genesis(), pb::PutRequest { key: "k".into(), ..Default::default() });
    apply(&mut machine, Step::Put(pb::PutRequest { value: vec![b'v'; VALUE_BYTES].into(), ..put.clone() }));
    let operations = [
        pb::request_op::Request::RequestPut(pb::PutRequest { ignore_value: true, ..put }),
        pb::request_op::Request::RequestRange(pb::RangeRequest { key: "k".into(), ..Default::default() }),
    ];
    let success = operations.map(|op| pb::RequestOp { request: Some(op) }).into();
    let request = ReadRequest::Txn(pb::TxnRequest { success, ..Default::default() });
    let mut planner = Planner::new(machine.view(), request, HEADER);
    for has_written in [false, true] {
        let Ok(Progress::Paused(paused)) = planner.advance(Effort::Step) else { panic!("the range is left") };
        assert_eq!(paused.held_bytes() >= VALUE_BYTES, has_written, "it holds {} bytes", paused.held_bytes());
        planner = paused;
    }
}
