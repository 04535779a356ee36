//! A view with pending writes, against an engine that has applied them: every lookup and every move of a cursor agree,
//! however many of the writes the view below has already.

use nokv_engine::{Cf, Cursor, KeyRange, ReadView, WriteBatch};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::*;
use crate::executor::pending_view::PendingView;
use crate::executor::pending_writes::PendingWrites;
use nokv_raftstore::Leadership;

const CFS: [Cf; 2] = [Cf::Write, Cf::Default];

fn record(random: &mut StdRng, keys: &[Key]) -> Vec<u8> {
    keys[random.random_range(0..keys.len())].append_ts(Timestamp(random.random_range(0..5))).to_vec()
}

fn batch(random: &mut StdRng, keys: &[Key]) -> WriteBatch {
    let mut batch = WriteBatch::new();
    for _ in 0..random.random_range(1..5) {
        let (cf, key) = (CFS[random.random_range(0..2)], record(random, keys));
        if random.random() { batch.put(cf, &key, &[random.random()]) } else { batch.delete(cf, &key) }
    }
    batch
}

fn make_move(cursor: &mut impl Cursor, kind: u8, key: &[u8]) {
    match (kind, cursor.key()) {
        (0..3, Some(_)) => cursor.next(),
        (3..6, Some(_)) => cursor.prev(),
        (6, _) => cursor.seek_to_first(),
        (7, _) => cursor.seek_to_last(),
        (8, _) => cursor.seek_for_prev(key),
        _ => cursor.seek(key),
    }
    .unwrap();
}

#[tokio::test]
async fn it_shows_what_the_engine_will_have() {
    let rig = Rig::start(ExecutorOptions::default()).await;
    let leadership = Leadership::of(&rig.raftstore.view(&context(1)).await.unwrap());
    let keys = ["a", "ab", "b"].map(|key| Key::encode(key.as_bytes()));
    for seed in 0..300 {
        let (mut random, table) = (StdRng::seed_from_u64(seed), Arc::new(PendingWrites::default()));
        let (behind, ahead, applied) = (MemoryEngine::new(), MemoryEngine::new(), random.random_range(4..10));
        let mut places = Vec::new();
        for number in 0..10 {
            let own = &keys[random.random_range(0..3)..];
            let batch = batch(&mut random, own);
            ahead.write(&batch, false).unwrap();
            if number < applied {
                behind.write(&batch, false).unwrap();
            }
            if number >= 4 {
                places.push(table.enter(own.iter(), &batch, leadership, &table.of(own.iter().map(Key::as_encoded))));
            }
        }
        let view = PendingView { applied: behind.view(), pending: table.of(keys.iter().map(Key::as_encoded)) };
        let (expected, cf) = (ahead.view(), CFS[random.random_range(0..2)]);
        let mut bounds = [record(&mut random, &keys), record(&mut random, &keys)];
        bounds.sort();
        let range = if random.random() { KeyRange::ALL } else { KeyRange::new(&bounds[0], &bounds[1]) };
        let (mut cursor, mut model) = (view.cursor(cf, range).unwrap(), expected.cursor(cf, range).unwrap());
        for _ in 0..40 {
            let (kind, key) = (random.random_range(0..10), record(&mut random, &keys));
            assert_eq!(view.get(cf, &key).unwrap(), expected.get(cf, &key).unwrap(), "seed {seed}");
            make_move(&mut cursor, kind, &key);
            make_move(&mut model, kind, &key);
            assert_eq!(cursor.item(), model.item(), "seed {seed}, move {kind}");
        }
        drop(places);
        assert!(table.is_empty());
    }
}
