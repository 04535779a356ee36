//! The content of a chain against a model, with puts, deletions and range deletions between its backups.
//! Each backup has bounds of its own.

use std::collections::BTreeMap;

use nokv_backup::{Error, Manifest, Part, Record};

use crate::{content, in_memory, write};

#[tokio::test]
async fn every_chain_equals_the_model() {
    for seed in 0..200 {
        let (mut random, (_, storage)) = (fastrand::Rng::with_seed(seed), in_memory(None));
        let mut model = BTreeMap::<u8, Record>::new();
        let raw: Vec<_> = (0..5).map(|n| Record::raw(vec![n * 4 + 1], "raw")).collect();
        for id in [100, 200, 300, 400] {
            let mut changes = BTreeMap::new();
            for ts in id - 50..id - 40 {
                let key = random.u8(1..20);
                let is_put = random.u8(..3) > 0;
                let record = Record::put(vec![key], ts.to_string(), ts - 1, ts);
                changes.insert(key, if is_put { record.clone() } else { Record::delete(vec![key], ts - 1, ts) });
                let _ = if is_put { model.insert(key, record) } else { model.remove(&key) };
            }
            let mut starts: Vec<u8> = (0..20).filter(|&at| at == 0 || random.u8(..4) == 0).collect();
            starts.push(20);
            let (mut bounds, mut records) = (Vec::new(), if id == 100 { raw.clone() } else { Vec::new() });
            for pair in starts.windows(2) {
                let (range, replaces) = (pair[0]..pair[1], id == 100 || random.u8(..4) == 0);
                if replaces {
                    model.retain(|key, _| !range.contains(key) || random.bool());
                }
                records.extend(if replaces { &model } else { &changes }.range(range).map(|(_, it)| it.clone()));
                bounds.push((if pair[0] == 0 { vec![] } else { vec![pair[0]] }, replaces));
            }
            write(&storage, (id, id - 100), &bounds, &records).await;
            let found: Vec<_> = content(&storage, id).await.unwrap().into_values().collect();
            assert_eq!(found, raw.iter().chain(model.values()).cloned().collect::<Vec<_>>(), "seed {seed}, {id}");
        }
    }
}

#[tokio::test]
async fn a_manifest_with_a_gap_or_an_overlap_is_not_written() {
    let (target, storage) = in_memory(None);
    let cases: [&[(&str, &str)]; 6] =
        [&[], &[("", "a")], &[("a", "")], &[("", "a"), ("b", "")], &[("", "b"), ("a", "")], &[("", ""), ("", "")]];
    for ranges in cases {
        let part = |&(start, end): &(&str, &str)| Part {
            start: start.into(),
            end: end.into(),
            replaces: true,
            ..Part::default()
        };
        let manifest = Manifest { timestamp: 1, parts: ranges.iter().map(part).collect(), ..Manifest::default() };
        assert!(matches!(storage.write_manifest(&manifest).await, Err(Error::Damaged { .. })), "{ranges:?}");
    }
    assert!(target.names().is_empty());
}
