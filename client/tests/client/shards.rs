//! Sharded spaces: random operations of two clients against a sorted map, what a scan reads and what it depends on,
//! and who may open a space.

use std::collections::BTreeMap;
use std::ops::{Bound, RangeBounds as _};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt as _, TryStreamExt as _};
use nokv_client::{Client, ErrorCode, Isolation, Options, Pair, ReadLimit, Result, ScanRange, Sharding, Space};
use nokv_percolator::{Key, failpoint};
use nokv_spaces::{Directory, Index, IndexState, SpaceOptions};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use crate::cluster::{Cluster, address};

/// The model's unit of time. Entries expire halfway between two of them.
const HOUR: Duration = Duration::from_secs(3_600);

type Bounds = (Bound<Bytes>, Bound<Bytes>);
/// Each value, and the hour from which on it has expired.
type Model = BTreeMap<Bytes, (Bytes, u32)>;

fn last_byte(key: &[u8]) -> u64 {
    key.last().copied().unwrap_or_default().into()
}

/// Splits the region that holds a stored key, unless it begins there.
fn split(cluster: &Cluster, key: &[u8]) {
    let (mut state, at) = (cluster.state.lock(), Key::encode(key).into_encoded());
    if state.regions.values().all(|known| known.region.start_key != at) {
        let id = state.regions.keys().max().unwrap() + 1;
        state.split_at_bytes(at, id);
    }
}

struct Run {
    random: StdRng,
    cluster: Cluster,
    handles: Vec<(Client, Space)>,
    model: Model,
    hour: u32,
    /// Every answer that differs from the model's.
    wrong: Vec<String>,
}

impl Run {
    async fn new(seed: u64) -> Self {
        let (mut random, cluster) = (StdRng::seed_from_u64(seed), Cluster::new());
        let function = Sharding::function("last byte", last_byte);
        let shardings = [Sharding::hash(), Sharding::prefix(2), Sharding::delimiter(b'/'), Sharding::tag(), function];
        let sharding = shardings[usize::try_from(seed % 5).unwrap()].clone().with_shards(random.random_range(1..8));
        let mut handles = Vec::new();
        for scan_page_rows in [2, 256] {
            let client = cluster.asking_client_with(Options { scan_page_rows, ..Options::default() });
            client.space("before").await.unwrap().put("a", "another space").await.unwrap();
            handles.push((client.clone(), client.sharded_space("space", sharding.clone()).await.unwrap()));
            client.space("behind").await.unwrap().put("a", "another space").await.unwrap();
        }
        Self { random, cluster, handles, model: Model::new(), hour: 0, wrong: Vec::new() }
    }

    fn key(&mut self) -> Bytes {
        (0..self.random.random_range(1..5)).map(|_| b"\0a/{}\xff"[self.random.random_range(..6_usize)]).collect()
    }

    /// Often a key that exists.
    fn used_key(&mut self) -> Bytes {
        let key = self.key();
        self.model.range(key.clone()..).next().map_or(key, |(key, _)| key.clone())
    }

    fn bounds(&mut self) -> Bounds {
        let (a, b) = (self.used_key(), self.key());
        let (start, end) = (a.clone().min(b.clone()), a.max(b));
        match self.random.random_range(0..5) {
            0 => (Bound::Unbounded, Bound::Unbounded),
            1 => (Bound::Excluded(start), Bound::Unbounded),
            2 => (Bound::Unbounded, Bound::Included(end)),
            3 => (Bound::Included(start.clone()), Bound::Included([&start[..], b"\xff"].concat().into())),
            _ => (Bound::Included(start), Bound::Excluded(end)),
        }
    }

    /// A new value, its time to live, and the same for the model.
    fn value(&mut self) -> (Bytes, Duration, (Bytes, u32)) {
        // Two large ones do not fit the buffer of the client with short pages.
        let length = if self.random.random_ratio(1, 8) { 140_000 } else { 3 };
        let value = Bytes::from(vec![self.random.random::<u8>(); length]);
        let hours = [1, 2, 1_000][self.random.random_range(..3_usize)];
        (value.clone(), HOUR * hours - HOUR / 2, (value, self.hour + hours))
    }

    fn compare(&mut self, model: &Model, found: &[Pair], bounds: &Bounds, limit: usize, reverse: bool) {
        let live = model.iter().filter(|(key, (_, ends))| bounds.contains(*key) && *ends > self.hour);
        let mut expected: Vec<Pair> = live.map(|(key, (value, _))| (key.clone(), value.clone())).collect();
        if reverse {
            expected.reverse();
        }
        expected.truncate(limit);
        if found != expected {
            let [found, expected] = [found, &expected].map(|it| it.iter().map(|(key, _)| key).collect::<Vec<_>>());
            self.wrong.push(format!("{bounds:?}, limit {limit}, reverse {reverse}: {found:?}, not {expected:?}"));
        }
    }

    async fn put(&mut self, space: &Space) -> Result<()> {
        let (key, (value, ttl, entry)) = (self.key(), self.value());
        self.model.insert(key.clone(), entry);
        space.put_with_ttl(key, value, ttl).await.map(drop)
    }

    async fn transaction(&mut self, client: &Client, space: &Space) -> Result<()> {
        let isolations = [Isolation::Snapshot, Isolation::Serializable, Isolation::ReadCommitted];
        let client = client.with_isolation(isolations[self.random.random_range(..3_usize)]);
        let mut txn = if self.random.random() { client.begin().await? } else { client.begin_pessimistic().await? };
        let mut own = self.model.clone();
        for _ in 0..12 {
            let (key, bounds, limit) = (self.used_key(), self.bounds(), self.random.random_range(..9_usize));
            let (mut within, only_key) =
                (txn.space(space), (Bound::Included(key.clone()), Bound::Included(key.clone())));
            match self.random.random_range(0..7) {
                0 => self.compare(&own, &within.scan(bounds.clone(), limit).await?, &bounds, limit, false),
                1 => self.compare(&own, &within.scan_reverse(bounds.clone(), limit).await?, &bounds, limit, true),
                2 => {
                    let found = within.get_for_update(&key).await?.map(|value| (key, value));
                    self.compare(&own, found.as_slice(), &only_key, 1, false);
                }
                3 | 4 => within.delete(&key).map(|()| drop(own.remove(&key)))?,
                _ => {
                    let (key, (value, ttl, entry)) = (self.key(), self.value());
                    within.put_with_ttl(&key, value, ttl).map(|()| drop(own.insert(key, entry)))?;
                }
            }
        }
        txn.commit().await?;
        self.model = own;
        Ok(())
    }

    /// Scans a snapshot while the other client writes and regions split.
    async fn snapshot(&mut self, space: &Space, other: &Space) -> Result<()> {
        let (snapshot, then, bounds) = (space.snapshot().await?, self.model.clone(), self.bounds());
        let (mut range, mut found) = (snapshot.range(bounds.clone()), Vec::new());
        found.extend(range.next().await.transpose()?);
        self.put(other).await?;
        let bound = space.layout().key(&self.key()).unwrap();
        split(&self.cluster, &bound);
        found.extend(range.try_collect::<Vec<_>>().await?);
        self.compare(&then, &found, &bounds, usize::MAX, false);
        let limit = [1, 7, usize::MAX][self.random.random_range(..3_usize)];
        self.compare(&then, &snapshot.scan_reverse(bounds.clone(), limit).await?, &bounds, limit, true);
        Ok(())
    }

    async fn step(&mut self) -> Result<()> {
        self.handles.rotate_left(self.random.random_range(..2_usize));
        let ((client, space), (_, other)) = (self.handles[0].clone(), self.handles[1].clone());
        match self.random.random_range(0..20) {
            0..4 => self.transaction(&client, &space).await?,
            4 | 5 => self.snapshot(&space, &other).await?,
            6 => {
                let ScanRange { start, end } = ScanRange::prefix(self.used_key());
                let found: Vec<_> = space.prefix(&start).try_collect().await?;
                let end = if end.is_empty() { Bound::Unbounded } else { Bound::Excluded(end) };
                self.compare(&self.model.clone(), &found, &(Bound::Included(start), end), usize::MAX, false);
            }
            7 => {
                let key = self.used_key();
                space.delete(&key).await.map(|_| drop(self.model.remove(&key)))?;
            }
            8 => {
                tokio::time::sleep(HOUR).await;
                self.hour += 1;
                if self.random.random_ratio(1, 3) {
                    client.sweep_spaces().await?;
                }
            }
            _ => self.put(&space).await?,
        }
        client.drain().await;
        Ok(())
    }
}

async fn wrong_answers(seed: u64) -> Vec<String> {
    let mut run = Run::new(seed).await;
    for step in 0..120 {
        run.step().await.unwrap_or_else(|error| panic!("seed {seed}, step {step}: {error}"));
    }
    run.wrong
}

#[tokio::test(start_paused = true)]
async fn scans_equal_those_of_a_sorted_map() {
    for seed in 0..20 {
        assert_eq!(wrong_answers(seed).await.first(), None, "seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_model_finds_a_scan_that_omits_shards() {
    failpoint::set(Some(nokv_spaces::ONE_SHARD_FOR_ANY_RANGE));
    let wrong = [wrong_answers(1).await, wrong_answers(2).await].concat();
    failpoint::set(None);
    assert!(!wrong.is_empty());
}

/// Counts the rows that reach the client, and the bytes of them that are in memory now and at most.
#[derive(Default)]
struct Rows {
    count: AtomicUsize,
    bytes: Arc<AtomicUsize>,
    bytes_peak: AtomicUsize,
}

struct Held(Bytes, Arc<AtomicUsize>);

impl AsRef<[u8]> for Held {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.1.fetch_sub(self.0.len(), Ordering::Relaxed);
    }
}

impl ReadLimit for Rows {
    fn hold(&self, bytes: usize, parts: &mut dyn Iterator<Item = &mut Bytes>) -> Result<bool> {
        self.bytes_peak.fetch_max(self.bytes.fetch_add(bytes, Ordering::Relaxed) + bytes, Ordering::Relaxed);
        for (index, part) in parts.enumerate() {
            *part = Bytes::from_owner(Held(part.clone(), self.bytes.clone()));
            self.count.fetch_add(index % 2, Ordering::Relaxed);
        }
        Ok(true)
    }

    fn reserve(&self, _bytes: usize) -> BoxFuture<'static, Result<()>> {
        unreachable!("every response is held")
    }
}

/// A space with a region for each shard, and the keys `00/000` to `19/099`.
async fn filled(cluster: &Cluster, client: &Client, sharding: Sharding) -> Space {
    let space = client.sharded_space(sharding.to_string(), sharding).await.unwrap();
    space.layout().split_keys().iter().for_each(|key| split(cluster, key));
    let mut txn = client.begin().await.unwrap();
    (0..2_000).for_each(|it| txn.space(&space).put(format!("{:02}/{:03}", it / 100, it % 100), "").unwrap());
    txn.commit().await.unwrap();
    client.drain().await;
    space
}

#[tokio::test(start_paused = true)]
async fn a_scan_reads_little_more_than_it_returns_and_one_shard_for_one_prefix() {
    let (cluster, rows) = (Cluster::new(), &*Box::leak(Box::<Rows>::default()));
    let client = cluster.asking_client().with_read_limit(rows);
    for sharding in [Sharding::hash(), Sharding::delimiter(b'/')] {
        let space = filled(&cluster, &client, sharding.clone()).await;
        let (snapshot, mut txn) = (space.snapshot().await.unwrap(), client.begin().await.unwrap());
        let taken = || rows.count.swap(0, Ordering::Relaxed);
        for limit in [1, 10, 200] {
            taken();
            assert_eq!(snapshot.scan_reverse::<&str>(.., limit).await.unwrap().len(), limit);
            let backwards = taken();
            assert_eq!(txn.space(&space).scan::<&str>(.., limit).await.unwrap().len(), limit);
            let forwards = taken();
            assert_eq!(snapshot.iter().take(limit).count().await, limit);
            for read in [backwards, forwards, taken()] {
                assert!((limit..=3 * limit + 4 * 32).contains(&read), "{sharding}: {read} rows for {limit}");
            }
        }
        cluster.take_trace();
        assert_eq!(snapshot.prefix("07/").count().await, 100);
        let requests = cluster.take_trace().len();
        assert!(if sharding == Sharding::hash() { requests >= 32 } else { requests == 1 }, "{requests}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_scan_does_not_hold_a_large_value_of_every_shard_and_still_notices_phantoms() {
    const VALUE_BYTES: usize = 100_000;
    let (cluster, rows) = (Cluster::new(), &*Box::leak(Box::<Rows>::default()));
    let writer = cluster.asking_client_with(Options { scan_page_rows: 2, ..Options::default() });
    let client = writer.with_isolation(Isolation::Serializable).with_read_limit(rows);
    let space = client.sharded_space("space", Sharding::function("last byte", last_byte)).await.unwrap();
    for shard in 0..32 {
        space.put([5, shard], vec![shard; VALUE_BYTES]).await.unwrap();
    }
    let last_bytes = space.iter().map_ok(|(_, value)| value[0]).try_collect::<Vec<_>>().await.unwrap();
    assert!(last_bytes.into_iter().eq(0..32));
    for (reverse, shard) in [(false, 9), (false, 30), (true, 1), (true, 20)] {
        let mut txn = client.begin().await.unwrap();
        let within = txn.space(&space);
        let found = if reverse { within.scan_reverse::<&str>(.., 1).await } else { within.scan::<&str>(.., 1).await };
        assert_eq!(found.unwrap()[0].0, [5, if reverse { 31 } else { 0 }][..]);
        txn.put("plain", "").unwrap();
        let phantom = [if reverse { 6 } else { 4 }, shard];
        space.put(phantom, "").await.unwrap();
        assert_eq!(txn.commit().await.unwrap_err().code(), ErrorCode::Aborted);
        space.delete(phantom).await.unwrap();
        client.drain().await;
    }
    let peak = rows.bytes_peak.load(Ordering::Relaxed);
    assert!((VALUE_BYTES..8 * VALUE_BYTES).contains(&peak), "{peak}");
}

#[tokio::test(start_paused = true)]
async fn a_serializable_scan_conflicts_with_writes_up_to_its_last_key_in_any_shard_and_no_others() {
    let cluster = Cluster::new();
    let client = cluster.asking_client().with_isolation(Isolation::Serializable);
    let space = client.sharded_space("space", Sharding::hash().with_shards(4)).await.unwrap();
    for key in ["10", "12", "14", "16", "18", "20", "22", "24"] {
        space.put(key, "").await.unwrap();
    }
    for (reverse, number) in [false, true].into_iter().flat_map(|it| (1..35).step_by(2).map(move |key| (it, key))) {
        let mut txn = client.begin().await.unwrap();
        let within = txn.space(&space);
        let found = if reverse { within.scan_reverse("0".., 3).await } else { within.scan("0".., 3).await };
        assert_eq!(found.unwrap()[2].0, if reverse { "20" } else { "14" });
        txn.put("plain", "").unwrap();
        space.put(format!("{number:02}"), "phantom").await.unwrap();
        let aborted = txn.commit().await.err().map(|error| error.code());
        let is_passed = if reverse { number > 20 } else { number < 14 };
        assert_eq!(aborted, is_passed.then_some(ErrorCode::Aborted), "{number}, reverse {reverse}");
        space.delete(format!("{number:02}")).await.unwrap();
        client.drain().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_space_is_used_with_its_own_sharding_or_not_at_all() {
    let cluster = Cluster::new();
    let (client, own) = (cluster.client(), Sharding::function("last byte", last_byte));
    let space = client.sharded_space("own", own.clone()).await.unwrap();
    for key in ["b1", "a2"] {
        space.put(key, "value").await.unwrap();
    }
    client.space("plain").await.unwrap();
    for (name, sharding, message) in [
        ("own", Sharding::function("last byte", |key| key.len() as u64), "gives other results"),
        ("own", own.clone().with_shards(8), "exists with sharding function:last byte and 32 shards"),
        ("plain", Sharding::hash(), "exists with no sharding"),
        ("new", Sharding::hash().with_shards(0), "must be 1 to 1024"),
    ] {
        let error = client.sharded_space(name, sharding).await.unwrap_err();
        assert!(error.code() == ErrorCode::InvalidInput && error.to_string().contains(message), "{error}");
    }
    assert!(client.existing_space("new").await.unwrap().is_none());

    let without = client.space("own").await.unwrap();
    assert_eq!(without.sharding(), Some(&own));
    let in_transaction = client.begin().await.unwrap().space(&without).delete("a2");
    for error in
        [without.get("a2").await.unwrap_err(), without.put("a", "").await.unwrap_err(), in_transaction.unwrap_err()]
    {
        assert!(error.to_string().contains("the function \"last byte\", which this program lacks"), "{error}");
    }
    assert_eq!(without.iter().map_ok(|(key, _)| key).try_collect::<Vec<_>>().await.unwrap(), ["a2", "b1"]);

    // A handle from before the space was created anew does not use its own sharding on the new one.
    assert_eq!(client.drop_space("own").await, Ok(true));
    let (start, end) = space.layout().space.prefix_range(&[]);
    assert_eq!(client.scan(ScanRange { start, end }, 9).await.unwrap(), []);
    client.sharded_space("own", Sharding::tag()).await.unwrap();
    assert_eq!(space.put("a2", "").await.unwrap_err().code(), ErrorCode::SpaceDropped);
}

#[tokio::test(start_paused = true)]
async fn a_key_is_located_in_the_region_that_serves_it() {
    let cluster = Cluster::new();
    let sharding = Sharding::function("last byte", last_byte).with_shards(2);
    let space = cluster.client().sharded_space("space", sharding.clone()).await.unwrap();
    space.layout().split_keys().iter().for_each(|key| split(&cluster, key));
    let space = cluster.client().sharded_space("space", sharding).await.unwrap();
    for (key, shard) in [("a0", 0), ("a1", 1)] {
        let location = space.locate(key).await.unwrap();
        let leader = location.leader.unwrap();
        assert_eq!((location.shard, location.replicas.len()), (Some(shard), 3));
        assert_eq!((location.region_id, &leader.address), (4 + u64::from(shard), &address(leader.store_id)));
        space.get(key).await.unwrap();
        let served = format!("region {} store {} ", location.region_id, leader.store_id);
        assert!(cluster.take_trace().last().unwrap().contains(&served), "{served}");
    }
    let plain = cluster.client().locate("kiwi").await.unwrap();
    assert_eq!((plain.shard, plain.region_id), (None, 2));
}

/// Only a gateway can remove an entry together with those of its indexes.
#[tokio::test(start_paused = true)]
async fn a_sharded_space_with_indexes_is_neither_opened_nor_swept() {
    let cluster = Cluster::new();
    let client = cluster.client();
    let space = client.sharded_space("users", Sharding::hash()).await.unwrap();
    space.put_with_ttl("alice", "{}", HOUR).await.unwrap();
    tokio::time::sleep(HOUR * 2).await;
    let record = |indexes| {
        let mut options = SpaceOptions { indexes, ..SpaceOptions::default() };
        options.sharding = Some(Sharding::hash());
        Directory::record_of(space.layout().space.id, &options)
    };
    let (name, path) = ("mail".to_owned(), "/mail".to_owned());
    let index = Index { id: 1, name, path, is_unique: false, state: IndexState::Ready, since_ms: 0 };
    client.put(Directory::SPACES.key("users"), record(vec![index])).await.unwrap();
    assert!(client.space("users").await.is_err());
    assert_eq!(client.sweep_spaces().await, Ok(0));
    client.put(Directory::SPACES.key("users"), record(vec![])).await.unwrap();
    assert_eq!(client.sweep_spaces().await, Ok(1));
}
