//! A sweep that reads by its summaries finds what a full scan finds: with splits, restarts, garbage collection, lost
//! summaries, a second writer and a second sweep. The writers store plain rows, as every release does.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use nokv_client::expiry::failpoints::{IGNORE_CHANGES, TRUST_COLLECTED_CHANGES};
use nokv_client::expiry::{EntriesOnly, Remover, sweep};
use nokv_client::{Client, Error, Mutation, Options, ScanRange, Transaction};
use nokv_engine::failpoint;
use nokv_proto::kvrpcpb;
use nokv_proto::tikvpb::tikv_client::TikvClient;
use nokv_spaces::{AccountId, Collection, Database, Section, Space, SpaceId, Type, Value};
use parking_lot::Mutex;
use tempfile::TempDir;

use crate::harness::{Node, PATIENCE, until_async};

pub const SPACE: Space = Space::new(SpaceId(1));
pub const DATABASE: Database = Database::new(SpaceId(2));
pub const FLAGS: &[&str] = &["--expiry-interval", "3600", "--gc-life", "0"];
const NAMES: u64 = 60;

/// Lists the orphans, and leaves them.
#[derive(Default)]
struct Orphans(Mutex<BTreeSet<Bytes>>);

impl Remover for Orphans {
    type Error = Error;

    async fn remove(&self, space: Space, transaction: Transaction, keys: &[Bytes]) -> Result<bool, Error> {
        EntriesOnly.remove(space, transaction, keys).await
    }

    async fn orphaned(&self, keys: Vec<Bytes>) -> Result<(), Error> {
        self.0.lock().extend(keys);
        Ok(())
    }
}

/// A client with slices of six rows.
fn connect(node: &Node) -> Client {
    let options = Options { deadline: PATIENCE, scan_page_rows: 6, ..Options::default() };
    Client::connect_to_cluster([node.address.clone()], options)
}

pub async fn split(node: &Node, key: &[u8]) {
    let hex: String = key.iter().map(|byte| format!("{byte:02x}")).collect();
    // Placement may not know the previous split yet.
    let attempt = async || {
        let region = context(node, key).await.region_id.to_string();
        node.run(&["region", "split", &region, &format!("hex:{hex}"), "--timeout", "60"]).0 == 0
    };
    until_async("the region is split", attempt).await;
}

async fn rows(client: &Client, (start, end): (Bytes, Bytes)) -> BTreeMap<Bytes, Bytes> {
    client.scan(ScanRange { start, end }, usize::MAX).await.unwrap().into_iter().collect()
}

fn below(state: &mut u64, bound: u64) -> u64 {
    *state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
    (*state >> 33) % bound
}

/// Replaces or deletes one name in the space and in the database.
async fn write(client: &Client, name: u64, random: &mut u64) {
    let (now, name) = (client.timestamp().await.unwrap(), name.to_be_bytes());
    let ends_at_ms = (below(random, 4) == 0).then(|| now.physical_ms() + below(random, 600));
    let text = Value::bytes(vec![7; below(random, 400) as usize].into(), ends_at_ms).encode();
    let keys = [SPACE.key(&name), DATABASE.entry(&name)];
    let mut writes: Vec<_> = keys.iter().map(|key| Mutation::put(key, text.clone())).collect();
    match below(random, 4) {
        0 => writes = keys.iter().map(Mutation::delete).collect(),
        1 => {
            let head = Collection { generation: now.0, count: 1 + below(random, 9), first: 0 };
            let value = Value { type_: Type::Hash, ..Value::bytes(head.encode(), ends_at_ms) };
            writes[1] = Mutation::put(&keys[1], value.encode());
            let element = |field| [&DATABASE.elements(&name, now.0)[..], &[field as u8]].concat();
            // Their values look like entries.
            writes.extend((0..head.count).map(|field| Mutation::put(element(field), text.clone())));
        }
        _ => {}
    }
    let outcome = client.write_together(writes).await;
    assert!(matches!(outcome, Ok(_) | Err(Error::Aborted { .. })), "{outcome:?}");
}

fn is_orphan(key: &Bytes, rows: &BTreeMap<Bytes, Bytes>) -> bool {
    let Some((name, generation)) = DATABASE.owner_of(key) else { return false };
    let head = rows.get(&DATABASE.entry(&name)).map(|bytes| Value::decode(bytes).unwrap());
    head.is_none_or(|it| it.type_ == Type::Bytes || Collection::decode(&it.payload).unwrap().generation != generation)
}

/// Compares one sweep with full scans before and after it, and returns the orphans.
async fn check(client: &Client, sweeper: &Client) -> Result<BTreeSet<Bytes>, String> {
    let all = (SPACE.key(&[]), DATABASE.prefix_range(&[]).1);
    let (before, began) = (rows(client, all.clone()).await, client.timestamp().await.unwrap());
    let orphans = Orphans::default();
    let swept = sweep(sweeper, &[SPACE, DATABASE.space()], &orphans).await.unwrap();
    let counts: Vec<_> = swept.into_values().map(|swept| swept.unwrap().counts).collect();
    let (after, ended, orphans) = (rows(client, all).await, client.timestamp().await.unwrap(), orphans.0.into_inner());
    for (key, bytes) in &before {
        let has_expired = |at| DATABASE.owner_of(key).is_none() && Value::decode(bytes).unwrap().has_expired(at);
        assert!(after.contains_key(key) || has_expired(ended), "{key:?} was deleted");
        assert!(!orphans.contains(key) || is_orphan(key, &after), "{key:?} is no orphan");
        if (has_expired(began) && after.contains_key(key)) || (is_orphan(key, &before) && !orphans.contains(key)) {
            return Err(format!("{key:?} was missed"));
        }
    }
    let entries = || after.iter().filter(|(key, _)| DATABASE.key_of(key).is_some());
    let ending = entries().filter(|(_, bytes)| Value::decode(bytes).unwrap().ends_at_ms.is_some());
    let expected = nokv_spaces::Counts { entries: entries().count() as u64, ending: ending.count() as u64 };
    if counts[1] == expected { Ok(orphans) } else { Err(format!("{:?} instead of {expected:?}", counts[1])) }
}

async fn run(mut random: u64, rounds: u64) -> Result<(), String> {
    let (dir, random, spaces) = (TempDir::new().unwrap(), &mut random, [SPACE, DATABASE.space()]);
    let mut node = Node::start(dir.path(), FLAGS);
    for round in 0..rounds {
        let (client, sweeper) = (node.client().with_reserved_keys(), connect(&node));
        let writer = async {
            for _ in 0..if round == 0 { NAMES } else { 6 } {
                write(&client, below(random, NAMES), random).await;
            }
        };
        if round % 3 == 1 {
            let other = async || sweep(&sweeper, &spaces, &EntriesOnly).await.unwrap();
            let ((), one, two) = tokio::join!(writer, other(), other());
            assert!(one.values().chain(two.values()).all(Result::is_ok), "{one:?} {two:?}");
        } else {
            writer.await;
        }
        let orphans = check(&client, &sweeper).await?;
        if round % 2 == 0 && !orphans.is_empty() {
            client.write_together(orphans.iter().map(Mutation::delete).collect()).await.unwrap();
        }
        let summaries: Vec<_> = rows(&client, Section::all(AccountId::NONE)).await.into_keys().collect();
        let name = below(random, NAMES).to_be_bytes();
        match round % 8 {
            1 => split(&node, &DATABASE.elements(&name, round)).await,
            2 | 6 => drop(client.delete(&summaries[below(random, summaries.len() as u64) as usize]).await.unwrap()),
            3 => split(&node, &SPACE.key(&[name, round.to_be_bytes()].concat())).await,
            4 => delete_without_trace(&node, &client, (0..12).map(|_| below(random, NAMES)).collect()).await,
            7 => {
                tokio::join!(client.drain(), sweeper.drain());
                drop(node);
                node = Node::start(dir.path(), FLAGS);
            }
            _ => {}
        }
    }
    Ok(())
}

/// Deletes entries of the database, and waits until garbage collection has removed the deletions.
async fn delete_without_trace(node: &Node, client: &Client, names: Vec<u64>) {
    let keys: Vec<_> = names.iter().map(|name| DATABASE.entry(&name.to_be_bytes())).collect();
    client.write_together(keys.iter().map(Mutation::delete).collect()).await.unwrap();
    // The commit may be one above the last timestamp.
    client.timestamp().await.unwrap();
    client.collect_garbage(client.timestamp().await.unwrap()).await.unwrap();
    for key in keys {
        until_async("the deletion is collected", async || !has_changed(node, client, &key, 1).await).await;
    }
}

async fn context(node: &Node, key: &[u8]) -> kvrpcpb::Context {
    let region_key = nokv_percolator::Key::encode(key).into_encoded();
    let request = nokv_proto::pdpb::GetRegionRequest { region_key, ..Default::default() };
    let ask = async || node.pd().await.get_region(request.clone()).await;
    let region = until_async("placement answers", ask).await.into_inner().region.unwrap_or_default();
    kvrpcpb::Context { region_id: region.id, region_epoch: region.region_epoch, ..Default::default() }
}

/// Whether the store lists `key` as changed after `since`.
async fn has_changed(node: &Node, client: &Client, key: &Bytes, since: u64) -> bool {
    let mut store = TikvClient::connect(format!("http://{}", node.address)).await.unwrap();
    let ask = async || {
        let request = kvrpcpb::ScanRequest {
            context: Some(context(node, key).await),
            start_key: key.clone(),
            limit: 1,
            version: client.timestamp().await.unwrap().0,
            nokv_changed_since: since,
            ..Default::default()
        };
        let answer = store.kv_scan(request).await.unwrap().into_inner();
        assert_eq!(answer.error, None);
        answer.region_error.map_or(Ok(answer.pairs), |error| Err(error.message))
    };
    until_async("the region answers", ask).await.iter().any(|pair| pair.key == key)
}

#[tokio::test]
async fn a_sweep_finds_what_a_full_scan_finds() {
    assert_eq!(run(1, 12).await, Ok(()));
}

#[tokio::test]
#[ignore = "takes minutes"]
async fn a_sweep_finds_what_a_full_scan_finds_with_more_seeds() {
    for seed in 2..8 {
        assert_eq!(run(seed, 60).await, Ok(()), "seed {seed}");
    }
}

#[tokio::test]
async fn planted_bugs_are_found() {
    for bug in [IGNORE_CHANGES, TRUST_COLLECTED_CHANGES] {
        failpoint::set(Some(bug));
        assert!(run(1, 60).await.is_err(), "{bug}");
    }
    failpoint::set(None);
}

/// Its commit record may appear later, below the timestamp of this scan.
#[tokio::test]
async fn a_locked_key_counts_as_changed() {
    let dir = TempDir::new().unwrap();
    let node = Node::start(dir.path(), FLAGS);
    let (client, key) = (node.client(), SPACE.key(b"key"));
    let since = client.put(&key, "old").await.unwrap().0;
    assert!(has_changed(&node, &client, &key, since - 1).await && !has_changed(&node, &client, &key, since).await);
    let request = kvrpcpb::PrewriteRequest {
        context: Some(context(&node, &key).await),
        mutations: vec![kvrpcpb::Mutation { key: key.clone(), value: "new".into(), ..Default::default() }],
        primary_lock: key.clone(),
        start_version: client.timestamp().await.unwrap().0,
        lock_ttl: 600_000,
        ..Default::default()
    };
    TikvClient::connect(format!("http://{}", node.address)).await.unwrap().kv_prewrite(request).await.unwrap();
    assert!(has_changed(&node, &client, &key, since).await);
}

#[tokio::test]
async fn summaries_end_with_their_generation_and_with_their_space() {
    let dir = TempDir::new().unwrap();
    let node = Node::start(dir.path(), FLAGS);
    let client = connect(&node);
    let sessions = client.space("sessions").await.unwrap();
    for name in 0..5u8 {
        sessions.put([name], "stays").await.unwrap();
    }
    assert_eq!(client.sweep_spaces().await, Ok(0));
    let (key, record) = rows(&client, Section::all(AccountId::NONE)).await.pop_first().unwrap();
    let space = Section::space_of(&key).unwrap();
    // An entry that is older than the summary and unknown to it, as a recovery can bring back.
    let since = client.put(space.key(b"old"), Value::bytes("1".into(), Some(1)).encode()).await.unwrap();
    let section = Section { since, ..Section::decode(space, &record).unwrap() };
    for (generation, removed) in [(section.generation, 0), (section.generation ^ 1, 1)] {
        client.put(&key, Section { generation, ..section.clone() }.record(space)).await.unwrap();
        assert_eq!(client.sweep_spaces().await, Ok(removed));
    }
    client.drop_space("sessions").await.unwrap();
    client.sweep_spaces().await.unwrap();
    assert_eq!(rows(&client, Section::all(AccountId::NONE)).await, BTreeMap::new());
}
