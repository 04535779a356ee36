//! A two-way space: a writer at each site reads and writes the same few keys, while one or two replicators are killed
//! and restarted. Afterwards both sites must hold the same entries and no tombstones, and stop changing.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{join, select_all};
use nokv_client::{Client, Error, ScanRange, Sharding, Space, Versioned};
use nokv_percolator::Timestamp;
use nokv_replication::two_way::{Conflict, Entry, TwoWay};
use nokv_spaces::Value;
use nokv_spaces::two_way::Records;
use tokio::time::{sleep, timeout};

use super::{Side, Sites};
use crate::checkers::two_way::{self, Write};
use crate::random::Random;

const NAME: &str = "both";
/// Each write has a bit of its own, and each site half of the bits.
const WRITES_MAX: u64 = 32;
/// Time for which the sites must not change: an echo would show within it.
const STILL_FOR: Duration = Duration::from_millis(700);

/// How conflicts are settled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Policy {
    LastWriteWins,
    /// Writes add their bits to a set, and none may be lost.
    Union,
    /// Neither commutative nor idempotent, and with deletions: it only has to converge.
    WeightedSum,
}

/// The writes of one site, by key.
type History = BTreeMap<u64, Vec<Write>>;

fn number(value: &Bytes) -> u64 {
    value.first_chunk().copied().map_or(0, u64::from_be_bytes)
}

fn replicator(policy: Policy, [east, west]: [Client; 2]) -> TwoWay {
    let space = TwoWay::new(NAME, east, west).with_sweep_interval(Duration::from_secs(2));
    let merge = move |conflict: &Conflict| {
        let [first, second] =
            [&conflict.first, &conflict.second].map(|it| it.entry.as_ref().map(|it| number(&it.value)));
        let merged = match policy {
            Policy::WeightedSum => first?.wrapping_mul(3).wrapping_add(second.unwrap_or(1)),
            _ => first.unwrap_or(0) | second.unwrap_or(0),
        };
        Some(Entry::new(merged.to_be_bytes().to_vec()))
    };
    if policy == Policy::LastWriteWins { space } else { space.with_merge(format!("{policy:?}"), merge) }
}

pub(super) async fn story(sites: &Arc<Sites>, random: &mut Random) -> Result<(), String> {
    let policies = [Policy::LastWriteWins, Policy::LastWriteWins, Policy::Union, Policy::WeightedSum];
    let policy = random.pick(&policies).copied().unwrap_or(Policy::LastWriteWins);
    let sharding = random.chance(300).then(|| Sharding::hash().with_shards(2));
    let clients = Side::BOTH.map(|side| sites.connect(side, side, random).0);
    let created = timeout(Duration::from_secs(60), create(policy, &clients, sharding)).await;
    let spaces = created.map_err(|_| "the space is not created")??;
    sites.begin_faults(random);
    let mut collectors = Vec::new();
    if random.chance(400) {
        collectors.extend(Side::BOTH.map(|side| tokio::spawn(sites.clone().collect_garbage(side, random.fork()))));
    }
    let replicators = (0..random.between(1, 2)).map(|_| {
        Box::pin(sites.outlive("a replicator", random.fork(), move |at, clients| async move {
            let Err(error) =
                replicator(policy, clients).run(|event| sites.world(at).note(format_args!("{event}"))).await;
            error
        }))
    });
    let replicators = select_all(replicators.collect::<Vec<_>>());
    let keys = random.between(2, 12);
    let [east, west] = Side::BOTH.map(|side| {
        let (client, space) = (side.of(&clients), side.of(&spaces));
        write(Writer { sites, side, client, space, policy, keys }, random.fork())
    });
    let work = async {
        let status = sites.watch_status();
        let histories = join(east, west).await;
        sites.calm().await;
        collectors.iter().for_each(tokio::task::JoinHandle::abort);
        let mut last = String::new();
        let entries = sites.eventually("the sites converge", converged(&clients, &spaces, &mut last)).await;
        let entries = entries.map_err(|rule| format!("{rule}: {last}"))?;
        // A write with an unknown outcome may still arrive.
        let writes = |key: u64| [&histories.0, &histories.1].into_iter().filter_map(move |it| it.get(&key)).flatten();
        if let Some(key) = entries.keys().copied().find(|key| writes(*key).all(|write| write.commit_ts.is_some())) {
            sites.eventually("a deletion reaches both sites", delete_settled(&clients, &spaces, key)).await??;
        }
        for (_, status) in status {
            status.expect_clear().await?;
        }
        Ok::<_, String>((histories, entries))
    };
    let ((east, west), entries) = tokio::select! {
        biased;
        (error, ..) = replicators => return Err(format!("a replicator gives up: {error}")),
        done = work => done?,
    };
    for key in 0..keys {
        let writes = [&east, &west].map(|history| history.get(&key).map_or(&[][..], Vec::as_slice));
        let found = entries.get(&key).copied();
        judge(policy, writes, found).map_err(|wrong| format!("two-way key {key}: {wrong}"))?;
    }
    sites.heal(&Side::BOTH, random).await
}

/// Deletes a key that both sites have. Few of the writers' deletions are the last write of such a key.
async fn delete_settled(clients: &[Client; 2], spaces: &[Space; 2], key: u64) -> Result<(), String> {
    let [east, west] = Side::BOTH;
    let side = if key.is_multiple_of(2) { east } else { west };
    let delete = || async {
        let mut transaction = side.of(clients).begin().await?;
        transaction.space(side.of(spaces)).delete(key.to_be_bytes())?;
        transaction.commit().await
    };
    while delete().await.is_err() {
        sleep(STILL_FOR).await;
    }
    match converged(clients, spaces, &mut String::new()).await.get(&key) {
        Some(value) => Err(format!("two-way key {key}: it is back as {value} after its deletion")),
        None => Ok(()),
    }
}

async fn create(policy: Policy, clients: &[Client; 2], sharding: Option<Sharding>) -> Result<[Space; 2], String> {
    while let Err(error) = replicator(policy, clients.clone()).create(sharding.clone()).await {
        if !error.is_retryable() {
            return Err(format!("creating the space: {error}"));
        }
        sleep(STILL_FOR).await;
    }
    let [east, west] = clients.each_ref().map(async |client| client.space(NAME).await.map_err(|it| it.to_string()));
    Ok([east.await?, west.await?])
}

#[derive(Clone, Copy)]
struct Writer<'a> {
    sites: &'a Sites,
    side: Side,
    client: &'a Client,
    space: &'a Space,
    policy: Policy,
    keys: u64,
}

/// Writes while the faults last.
async fn write(writer: Writer<'_>, mut random: Random) -> History {
    let Writer { sites, side, client, space, policy, keys } = writer;
    let (mut history, pause_ms) = (History::new(), random.between(20, 400));
    for bit in (0..WRITES_MAX).map(|count| 1 << (count + side.of(&[0, WRITES_MAX]))) {
        sleep(random.millis(0, pause_ms)).await;
        if sites.is_calm() {
            break;
        }
        let (key, kind) = (random.below(keys), if policy == Policy::Union { 9 } else { random.below(10) });
        let ttl = random.millis(1, 1_000);
        let attempt = async {
            let mut transaction = client.begin().await?;
            let (mut entries, key) = (transaction.space(space), key.to_be_bytes());
            let saw = entries.get(key).await?.as_ref().map(number);
            let value: u64 = if policy == Policy::Union { saw.unwrap_or(0) | bit } else { bit };
            match kind {
                ..3 => entries.delete(key)?,
                3 => entries.put_with_ttl(key, value.to_be_bytes().to_vec(), ttl)?,
                _ => entries.put(key, value.to_be_bytes().to_vec())?,
            }
            let commit_ts = match transaction.commit().await {
                Err(Error::Undetermined { .. }) => None,
                outcome => Some(outcome?.0),
            };
            Ok::<_, Error>(Write { saw, value: (kind >= 3).then_some(bit), expires: kind == 3, commit_ts })
        };
        if let Ok(write) = attempt.await {
            sites.world(side).note(format_args!("two-way key {key}: {write:?}"));
            sites.world(side).counts.operations.fetch_add(1, Ordering::Relaxed);
            history.entry(key).or_default().push(write);
        }
    }
    history
}

/// What a site stores: the entries with their versions, and the number of stamps.
async fn stored(client: &Client, space: &Space) -> Result<(BTreeMap<Bytes, Versioned>, usize, Timestamp), Error> {
    let (layout, at) = (space.layout(), client.timestamp().await?);
    let keys = |(start, end)| client.scan_keys_at(ScanRange { start, end }, usize::MAX, at);
    let entries = client.batch_get_with_versions_at(keys(layout.space.prefix_range(&[])).await?, at).await?;
    let entries = entries.into_iter().map(|(key, found)| (layout.strip(&key).unwrap_or_default(), found)).collect();
    Ok((entries, keys(Records::of(layout.space).stamps()).await?.len(), at))
}

/// Waits until both sites store the same, nothing dead, and do not change. `last` says what was wrong last.
async fn converged(clients: &[Client; 2], spaces: &[Space; 2], last: &mut String) -> BTreeMap<u64, u64> {
    let mut before = None;
    loop {
        let [east, west] = Side::BOTH.map(|side| stored(side.of(clients), side.of(spaces)));
        let now = join(east, west).await;
        *last = format!("{now:?}");
        if let (Ok((east, east_stamps, east_ts)), Ok((west, west_stamps, west_ts))) = now {
            let values = |entries: &BTreeMap<Bytes, Versioned>| {
                let value = |found: &Versioned| Value::decode_entry(&found.value).ok();
                let live = |value: &Value| !value.has_expired(east_ts.min(west_ts));
                let entry = |(key, found)| Some((number(key), number(&value(found).filter(live)?.payload)));
                entries.iter().map(entry).collect::<Option<BTreeMap<u64, u64>>>()
            };
            let agreed = values(&east).filter(|it| Some(it) == values(&west).as_ref());
            let agreed = agreed.filter(|it| east_stamps.max(west_stamps) <= it.len());
            let state = Some((east, west));
            if let Some(agreed) = agreed.filter(|_| before == state) {
                return agreed;
            }
            before = state;
        }
        sleep(STILL_FOR).await;
    }
}

fn judge(policy: Policy, writes: [&[Write]; 2], found: Option<u64>) -> Result<(), String> {
    let bits = |is_counted: fn(&&Write) -> bool| -> u64 {
        writes.into_iter().flatten().filter(is_counted).filter_map(|write| write.value).sum()
    };
    let (committed, possible, found_bits) = (bits(|it| it.commit_ts.is_some()), bits(|_| true), found.unwrap_or(0));
    match policy {
        Policy::LastWriteWins => two_way::check(writes, found),
        Policy::Union if committed & !found_bits != 0 || found_bits & !possible != 0 => {
            Err(format!("the union of the committed writes {committed:#x} is {found_bits:#x}"))
        }
        Policy::Union | Policy::WeightedSum => Ok(()),
    }
}
