//! Tests that compression saves memory, and changes nothing else.

use bytes::Bytes;
use detcd_core::api::ReadRequest;
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::snapshot::SnapshotLoader;
use detcd_core::state_machine::{Compressed, Compressor, StateMachine};
use detcd_core::types::{ClusterId, NodeId};
use detcd_core::{NodeConfig, seed};

use super::generate::Step;
use super::model::Model;
use super::snapshots::{load, run, write};
use super::{check_events, check_past, entry, genesis, read};

fn random(seed: u64, len: usize) -> Vec<u8> {
    (0..).flat_map(|at| seed::draw(seed, &[at]).to_le_bytes()).take(len).collect()
}

/// Returns a text in which 90 % depend on the template, 9 % on the key, and 1 % on the version.
fn object(template: u64, key: u64, version: u64, len: usize) -> Vec<u8> {
    let parts = [random(template, len * 9 / 10), random(100 + key, len * 9 / 100), random(!version, len / 100)];
    parts.concat().iter().map(|byte| b'a' + byte % 16).collect()
}

fn put(key: u64, value: Vec<u8>) -> Step {
    Step::Put(pb::PutRequest { key: format!("k{key}").into(), value: value.into(), ..Default::default() })
}

fn delete(key: String, range_end: &'static str) -> Step {
    Step::Delete(pb::DeleteRangeRequest { key: key.into(), range_end: range_end.into(), prev_kv: true })
}

fn apply(machine: &mut StateMachine, steps: impl IntoIterator<Item = Step>) {
    for step in steps {
        machine.apply(machine.applied().next(), &entry(machine, &step).unwrap()).result.ok();
    }
}

fn compact(machine: &mut StateMachine) {
    apply(machine, [put(9_999, Vec::new()), Step::Compact(0)]);
    while machine.view().is_sweeping() {
        apply(machine, [Step::Empty]);
    }
}

fn compressed(steps: impl IntoIterator<Item = Step>) -> (StateMachine, Compressed) {
    let mut machine = genesis();
    apply(&mut machine, steps);
    let forms = machine.compress(&mut Compressor::new(100), u64::MAX);
    (machine, forms)
}

#[test]
fn a_compressed_store_answers_like_a_plain_one_across_compactions_and_restarts() {
    for seed in 0..20 {
        let (mut machine, mut plain, mut model) = (genesis(), genesis(), Model::new());
        let mut compressor = Compressor::new(50);
        for number in 0..150 {
            let draw = |what, below| seed::draw(seed, &[number, what]) % below;
            let key = draw(0, 12);
            let step = match draw(1, 14) {
                0 => Step::Compact(draw(2, 10) as i64),
                1 => delete(format!("k{key}"), ""),
                2 => Step::Put(pb::PutRequest { key: "k1".into(), ignore_value: true, ..Default::default() }),
                3 => put(key, object(draw(3, 2), key, number, draw(4, 2_000) as usize)),
                4 => put(key, random(key, 600 * key as usize)),
                _ => put(key, object(key % 2, key, number, 800)),
            };
            run(std::slice::from_ref(&step), &mut plain, &mut model);
            apply(&mut machine, [step]);
            machine.compress(&mut compressor, draw(5, 3) * 500);
            assert_eq!([machine.digest(), machine.recompute_digest()], [plain.digest(); 2]);
            assert_eq!(machine.view().logical_bytes(), plain.view().logical_bytes());
            if draw(6, 20) == 0 {
                let (_, loaded) = load(&write(&machine, draw(7, 3_000) as usize).concat(), 700).unwrap();
                assert_eq!(loaded.view().stored_bytes(), machine.view().stored_bytes());
                machine = loaded;
            }
        }
        check_events(&machine, &model, 0).unwrap();
        check_past(&machine, &model).unwrap();
        let hash = |machine| read(machine, ReadRequest::HashKv(Default::default()));
        assert_eq!(hash(&machine), hash(&plain));

        let config = NodeConfig::with_etcd_defaults(ClusterId(1), NodeId(1), Vec::new(), 0);
        let config = NodeConfig { background_threads: 2, ..config };
        let mut loader = SnapshotLoader::for_member(&NodeConfig { checkpoint_chunk_bytes: 700, ..config.clone() });
        write(&machine, 500).concat().chunks(333).for_each(|piece| loader.feed(piece).unwrap());
        let loaded = loader.finish().unwrap().1;
        assert_eq!((write(&loaded, 500), loaded.recompute_digest()), (write(&machine, 500), plain.digest()));
        check_past(&loaded, &model).unwrap();
        let mut loader = SnapshotLoader::for_member(&NodeConfig { compresses_values: false, ..config });
        loader.feed(&write(&machine, 500).concat()).unwrap();
        assert_eq!(write(&loader.finish().unwrap().1, 500), write(&plain, 500), "no base is retained");
    }
}

#[test]
fn similar_objects_take_a_tenth_and_deleting_them_frees_their_bases() {
    let (mut machine, forms) = compressed((0..600).map(|n| put(n % 300, object(n % 3, n % 300, n, 10_000))));
    assert!(forms.alone < 10 && forms.by_template > 280 && forms.as_delta == 300, "{forms:?}");
    assert!(machine.view().stored_bytes() < 600 * 1_000);
    compact(&mut machine);
    assert!((write(&machine, 1 << 20).concat().len() as u64) < machine.view().stored_bytes() + 500);
    apply(&mut machine, [delete("k".into(), "l")]);
    compact(&mut machine);
    assert!(machine.view().stored_bytes() < 100);
}

#[test]
fn short_and_random_values_stay_plain_unless_they_are_edited() {
    let (machine, forms) = compressed((0..50).flat_map(|n| [put(0, vec![0; 99]), put(1, random(n, 2_000))]));
    assert_eq!((forms, machine.view().unexamined_bytes()), (Compressed::default(), 0));
    let (_, forms) = compressed((0..5).map(|n| put(0, [vec![7; n], random(0, 2_000)].concat())));
    assert_eq!(forms.as_delta, 4);
}

#[test]
fn a_slice_compresses_no_more_than_its_budget_and_one_value() {
    let mut machine = genesis();
    apply(&mut machine, (0..10).map(|n| put(n, object(n, n, n, 1_000))));
    assert_eq!(machine.compress(&mut Compressor::new(100), 2_500).alone, 3);
}

#[test]
fn a_value_that_starts_like_a_zstd_dictionary_is_no_base() {
    let value = |n| [&[0x37, 0xa4, 0x30, 0xec][..], &object(0, 0, n, 1_000)].concat();
    let (machine, forms) = compressed((0..10).map(|n| put(0, value(n))));
    assert_eq!((forms.as_delta, machine.recompute_digest()), (0, machine.digest()));
    assert_eq!(machine.view().get(&Bytes::from("k0")).unwrap().value, value(9));
}

#[test]
fn damage_under_a_valid_checksum_is_refused_or_harmless() {
    let (mut machine, _) = compressed((0..10).map(|n| put(n % 5, object(0, n % 5, n, 400))));
    compact(&mut machine);
    let chunks = write(&machine, 1 << 20);
    for (number, chunk) in chunks.iter().enumerate() {
        for (at, flip) in (12..chunk.len() - 4).flat_map(|at| [(at, 1), (at, 2), (at, 4)]) {
            let mut damaged = chunks.clone();
            let (covered, crc) = damaged[number].split_at_mut(chunk.len() - 4);
            covered[at] ^= flip;
            crc.copy_from_slice(&crc32c::crc32c(covered).to_le_bytes());
            if let Ok((_, loaded)) = load(&damaged.concat(), 1 << 20) {
                assert_eq!(loaded.recompute_digest(), machine.digest());
            }
        }
    }
}
