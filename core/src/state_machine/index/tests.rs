//! Compares the index with `BTreeMap`s, and counts the records that a paged list examines.

use std::cell::Cell;
use std::collections::BTreeMap;

use bytes::Bytes;

use super::{Scan, Width};
use crate::key_range::KeyRange;
use crate::seed;
use crate::state_machine::mvcc::{Mvcc, ReadAt};
use crate::state_machine::record::Record;

fn key(number: u64) -> Bytes {
    format!("{}{number:06}", "long/".repeat(if number < 1_000 { 0 } else { 6 })).into()
}

fn assert_range(mvcc: &Mvcc, range: &KeyRange, at: ReadAt, model: &BTreeMap<Bytes, i64>) {
    let expected: Vec<_> = model.iter().filter(|(key, _)| range.contains(key)).map(|(k, at)| (&k[..], *at)).collect();
    assert_eq!(mvcc.count(range, at), expected.len());
    let mut found = Vec::new();
    mvcc.visit(range, at, |record| {
        found.push((record.key(), record.revision()));
        true
    });
    assert_eq!(found, expected);
    mvcc.visit_reverse(range, at, |record| found.pop() == Some((record.key(), record.revision())));
    assert_eq!(found, []);
}

#[test]
fn ranges_match_the_model_at_all_revisions_while_the_tree_grows_and_shrinks() {
    for (seed, width) in [(0, 16), (1, 16), (2, 4), (3, 7)] {
        let (mut mvcc, mut model) = (Mvcc::default(), BTreeMap::new());
        mvcc.index_width = Width::new(width);
        let mut past = vec![(mvcc.clone(), model.clone())];
        for step in 0..crate::testing::sized(100, 300) {
            let draw = |what, below| seed::draw(seed, &[step, what]) % below;
            let range = |what| KeyRange::Span(key(draw(what, 4_000)), key(draw(what + 1, 4_000)));
            if draw(0, 12) == 0 {
                let range = if draw(1, 6) == 0 { KeyRange::From(key(0)) } else { range(2) };
                for (key, _) in model.extract_if(.., |key: &Bytes, _| range.contains(key)) {
                    assert!(mvcc.delete_key(&key).is_some());
                }
            } else {
                for key in (0..draw(4, 200)).map(|n| key((draw(5, 4_000) + n * 7) % 4_000)) {
                    mvcc.put(&key, Some(b""), Some(0));
                    model.insert(key, mvcc.newest_revision());
                }
            }
            mvcc.commit();
            past.push((mvcc.clone(), model.clone()));
            if draw(6, 10) == 0 {
                past.drain(..draw(7, past.len() as u64) as usize);
                mvcc.compact(past[0].0.revision()).ok();
                assert_eq!(mvcc.digest(), mvcc.recompute_digest());
            }
            mvcc.sweep(500);
            let (old, old_model) = &past[draw(8, past.len() as u64) as usize];
            for range in [range(9), KeyRange::From(key(draw(11, 1_000)))] {
                assert_range(&mvcc, &range, ReadAt::Latest, &model);
                assert_range(&mvcc, &range, ReadAt::Revision(old.revision()), old_model);
                assert_range(old, &range, ReadAt::Latest, old_model);
            }
        }
    }
}

/// Returns the number of keys whose history a page of ten keys from `start` and its count look up.
fn lookups_of_page<'a>(mvcc: &'a Mvcc, start: u64, revision: i64) -> usize {
    let (lookups, start, mut left) = (Cell::new(0), key(start), 10);
    let as_of = |newest: &'a Record| {
        lookups.set(lookups.get() + 1);
        mvcc.get(newest.key(), ReadAt::Revision(revision))
    };
    let scan = Scan { revision, as_of };
    scan.count(&mvcc.index, (Some(&start), None));
    scan.visit(&mvcc.index, (Some(&start), None), false, &mut |_| {
        left -= 1;
        left > 0
    });
    lookups.get()
}

#[test]
fn a_list_pays_once_for_later_changes_and_never_for_earlier_deletions() {
    let mut mvcc = Mvcc::default();
    (0..20_000).for_each(|number| drop(mvcc.put(&key(number), Some(b""), Some(0))));
    mvcc.commit();
    (0..19_000).for_each(|number| drop(mvcc.delete_key(&key(number))));
    mvcc.commit();
    assert!(lookups_of_page(&mvcc, 0, 3) < 40);
    assert!(lookups_of_page(&mvcc, 0, 2) >= 19_000);
    for start in (10..20_000).step_by(990) {
        let _view = mvcc.clone();
        mvcc.put(&key(start + 500), Some(b""), Some(0));
        mvcc.commit();
        assert!(lookups_of_page(&mvcc, start, 2) < 300, "the page at {start}");
    }
}

#[test]
fn thirty_lists_at_different_revisions_each_pay_once() {
    let mut mvcc = Mvcc::default();
    (0..2_000).for_each(|number| drop(mvcc.put(&key(number), Some(b""), Some(0))));
    for _ in 0..30 {
        mvcc.put(&key(0), Some(b""), Some(0));
        mvcc.commit();
    }
    (0..2_000).for_each(|number| drop(mvcc.delete_key(&key(number))));
    mvcc.commit();
    assert!((2..32).all(|revision| lookups_of_page(&mvcc, 0, revision) >= 2_000));
    assert!((2..32).all(|revision| lookups_of_page(&mvcc, 10, revision) < 300));
}
