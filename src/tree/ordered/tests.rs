//! Tests of the B+ tree against the standard library's.

use super::*;
use proptest::prelude::*;
use std::collections::BTreeMap;

pub(super) fn key(pick: u32) -> Vec<u8> {
    match pick % 10 {
        0..3 => vec![b'k'; pick as usize % 700],
        3..6 => format!("n-{pick:010}").into_bytes(),
        _ => pick.to_be_bytes()[pick as usize % 4..].to_vec(),
    }
}

fn agree(map: HeapBTree<true>, heap: &Heap, model: &BTreeMap<Vec<u8>, u64>) {
    assert!(
        map.iter(heap.mem())
            .eq(model.iter().map(|(key, value)| (&key[..], *value)))
    );
}

proptest! {
    #[test]
    fn it_is_a_map_and_old_versions_of_it_stay(steps in prop::collection::vec((any::<bool>(), 0..400u32), 1..1500)) {
        let mut heap = Heap::new();
        let mut map = HeapBTree::<true>::default();
        let mut model = BTreeMap::<Vec<u8>, u64>::new();
        let mut old = Vec::new();
        for (nth, (adds, pick)) in steps.into_iter().enumerate() {
            let key = key(pick);
            let value = nth as u64;
            prop_assert_eq!(map.get(heap.mem(), &key), model.get(&key).copied());
            match model.contains_key(&key) {
                true if adds => map.set(&mut heap, &key, value),
                true => {
                    let behind: Vec<_> = model
                        .range(key.clone()..)
                        .map(|(key, _)| key.clone())
                        .step_by(1 + nth % 2)
                        .take(1 + nth % 5)
                        .collect();
                    map.remove(&mut heap, &behind);
                    for key in &behind[1..] {
                        model.remove(key);
                    }
                }
                false => map.insert(&mut heap, &key, value),
            }
            if model.remove(&key).is_none() || adds {
                model.insert(key.clone(), value);
            }
            let after = map.iter_after(heap.mem(), &key).next();
            let wanted = model
                .range::<[u8], _>((
                    std::ops::Bound::Excluded(&key[..]),
                    std::ops::Bound::Unbounded,
                ))
                .next();
            prop_assert_eq!(after, wanted.map(|(key, value)| (&key[..], *value)));
            if nth % 100 == 0 {
                old.push((heap.publish(), map, model.clone()));
            }
            if old.len() > 3 {
                let (reader, map, model) = old.remove(nth % 3);
                prop_assert!(
                    map.iter(reader.mem())
                        .eq(model.iter().map(|(key, value)| (&key[..], *value)))
                );
            }
        }
        agree(map, &heap, &model);
        map.clear(&mut heap);
        drop(old);
        for _ in 0..3 {
            heap.publish();
        }
        prop_assert_eq!(heap.used_bytes(), 0);
    }
}

#[test]
fn a_set_built_from_sorted_keys_can_be_searched_and_changed() {
    for count in [0, 1, 9, 100, 5000] {
        let keys: std::collections::BTreeSet<Vec<u8>> = (1..=count).map(key).collect();
        let mut heap = Heap::new();
        let mut set = HeapBTree::of_sorted(&mut heap, keys.iter().step_by(2).map(Vec::as_slice));
        assert!(
            keys.iter()
                .enumerate()
                .all(|(at, key)| set.get(heap.mem(), key).is_some() == (at % 2 == 0))
        );
        for key in keys.iter().skip(1).step_by(2) {
            set.insert(&mut heap, key, 0);
        }
        assert!(set.iter(heap.mem()).map(|(key, _)| key).eq(&keys));
        set.remove(&mut heap, &keys);
        assert_eq!(heap.used_bytes(), 0);
    }
}

#[test]
fn height_and_memory_are_in_proportion_for_keys_of_any_length() {
    const KEYS: usize = 2000;
    for (bytes, stride) in [60, 120, 254, 255, 5000]
        .into_iter()
        .flat_map(|bytes| [1, KEYS - 1, 777].map(|stride| (bytes, stride)))
    {
        let mut heap = Heap::new();
        let mut names = HeapBTree::<false>::default();
        let keys = (0..KEYS).map(|i| format!("{:0bytes$}", i * stride % KEYS));
        for key in keys.clone() {
            names.insert(&mut heap, key.as_bytes(), 0);
            assert!(
                BTreeBlock::read::<false>(heap.mem(), names.top).level <= 5,
                "keys of {bytes} bytes"
            );
        }
        assert!(
            heap.used_bytes() < 3 * KEYS * bytes,
            "{} bytes for keys of {bytes}",
            heap.used_bytes()
        );
        names.remove(&mut heap, keys);
        assert_eq!(heap.used_bytes(), 0);
    }
}

#[test]
fn ascending_keys_fill_their_blocks() {
    let mut heap = Heap::new();
    let mut names = HeapBTree::<false>::default();
    for i in 0..100_000 {
        names.insert(&mut heap, format!("n-{i:010}").as_bytes(), 0);
    }
    assert!(
        heap.used_bytes() < 100_000 * 17,
        "{} bytes",
        heap.used_bytes()
    );
    assert_eq!(names.iter(heap.mem()).count(), 100_000);
}
