use std::collections::BTreeMap;
use std::ops::Bound;

use super::SortedMap;
use crate::prng::{below, nth};

/// Makes the same random changes to both maps. They grow in every other phase, and shrink to nothing in between.
#[test]
fn the_map_answers_like_a_btree_map() {
    for (seed, keys) in [(1, 4), (2, 100), (3, 2_000)] {
        let mut map = SortedMap::new();
        let mut model = BTreeMap::new();
        for step in 0..12_000 {
            let draw = |n, bound| below(nth(nth(seed, step), n), bound);
            let key = draw(0, keys);
            let is_growing = step / 2_000 % 2 == 0;
            match draw(1, 4) {
                0 if is_growing => assert_eq!(map.insert(key, step), model.insert(key, step)),
                1 if is_growing => {
                    let key = model.last_key_value().map_or(0, |(last, _)| last + draw(2, 2));
                    let value = map.entry(key).and_modify(|value| *value += 1).or_insert(step);
                    assert_eq!(value, model.entry(key).and_modify(|value| *value += 1).or_insert(step));
                }
                0 | 1 => assert_eq!(map.pop_first(), model.pop_first()),
                2 => assert_eq!(map.remove(&key), model.remove(&key)),
                _ if draw(2, 200) == 0 => {
                    map.retain(|other, _| other.abs_diff(key) > 40);
                    model.retain(|other, _| other.abs_diff(key) > 40);
                }
                _ => {
                    let bound = |n, key| [Bound::Included(key), Bound::Excluded(key), Bound::Unbounded][n as usize];
                    let range = (bound(draw(3, 3), key), bound(draw(4, 3), key + 1 + draw(5, 100)));
                    assert!(map.range(range).eq(model.range(range)), "{range:?}");
                    assert!(map.range(range).rev().eq(model.range(range).rev()), "{range:?}");
                    let mut ours = map.range(range);
                    let mut theirs = model.range(range);
                    assert_eq!(ours.next_back(), theirs.next_back());
                    assert!(ours.eq(theirs), "{range:?}");
                }
            }
            assert_eq!(map.len(), model.len());
            assert_eq!(map.get(&key), model.get(&key));
            assert_eq!(map.first_key_value(), model.first_key_value());
            assert_eq!(map.last_key_value(), model.last_key_value());
        }
        assert!(map.into_iter().eq(model));
    }
}
