//! Operations of TiKV's clients alone: readers push transactions in progress past their snapshot and read on, and a
//! request of a transaction that was rolled back long ago comes again. Two keys of different regions always hold the
//! same number; each operation checks itself.

use std::time::Duration;

use futures_util::future::{OptionFuture, join};
use nokv_client::Client;
use nokv_percolator::Timestamp;

use super::tikv_client::TikvClient;
use super::{Workloads, letter, number_in};
use crate::random::Random;

const PAIRS: u64 = 3;

/// The two keys of a pair.
fn keys(pair: u64) -> [String; 2] {
    [format!("{}t{pair}", letter(pair)), format!("{}t{pair}", letter(pair + 1))]
}

/// One operation.
pub(super) async fn operate(workloads: &Workloads, client: &TikvClient, random: &mut Random) {
    let pair = random.below(PAIRS);
    match random.below(10) {
        0..4 => drop(write(workloads, client, pair, random).await),
        4..8 => drop(read(workloads, client, pair, random).await),
        _ => drop(come_again(workloads, client, random).await),
    }
}

/// Writes both keys in two phases, drawing the commit timestamp anew for as long as readers push it.
async fn write(workloads: &Workloads, client: &TikvClient, pair: u64, random: &mut Random) -> Option<()> {
    let [primary, other] = keys(pair);
    let (start_ts, number) = (client.draw().await?, workloads.unique().to_string());
    for key in [&primary, &other] {
        let errors = client.prewrite(start_ts, &primary, key, &number).await?;
        if !errors.is_empty() {
            client.clear(errors).await;
            client.roll_back(start_ts, &primary).await;
            client.roll_back(start_ts, &other).await;
            return None;
        }
    }
    loop {
        let commit_ts = client.draw().await?;
        let pause = random.millis(0, 20);
        let commit = async {
            tokio::time::sleep(pause).await;
            client.commit(start_ts, commit_ts, &primary).await
        };
        // Another client would seldom read this pair between the allocation of the timestamp and the commit.
        let reader = OptionFuture::from(random.chance(300).then(|| read(workloads, client, pair, random)));
        match join(commit, reader).await.0? {
            None => {
                workloads.world.note(format_args!("pair {pair}: {number} at {commit_ts}"));
                client.commit(start_ts, commit_ts, &other).await?;
                return Some(());
            }
            Some(error) if error.commit_ts_expired.is_some() => {}
            Some(_) => return None,
        }
    }
}

/// Reads both keys of one snapshot twice.
async fn read(workloads: &Workloads, client: &TikvClient, pair: u64, random: &mut Random) -> Option<()> {
    let version = client.draw().await?;
    let first = read_at(client, pair, version).await?;
    tokio::time::sleep(random.millis(1, 60)).await;
    let again = read_at(client, pair, version).await?;
    workloads.world.note(format_args!("pair {pair} at {version}: {first:?}"));
    let [one, two] = first;
    let held = if one != two {
        Err(format!("pair {pair} at {version}: {one:?} and {two:?}"))
    } else if first != again {
        Err(format!("pair {pair} at {version}: {first:?}, later {again:?}"))
    } else {
        Ok(())
    };
    workloads.world.expect("who was pushed past a reader commits later", held);
    Some(())
}

async fn read_at(client: &TikvClient, pair: u64, version: Timestamp) -> Option<[Option<u64>; 2]> {
    let [one, two] = keys(pair);
    let number = |value: Option<bytes::Bytes>| value.and_then(|value| number_in(&value));
    Some([number(client.get(&one, version).await?), number(client.get(&two, version).await?)])
}

/// A transaction is rolled back on a key, and another commits there at the very timestamp at which it began. Its status
/// stays the same, and a copy of its prewrite that arrives now is refused.
async fn come_again(workloads: &Workloads, client: &TikvClient, random: &mut Random) -> Option<()> {
    let key = format!("{}u{}", letter(random.below(4)), workloads.unique());
    let earlier = client.draw().await?;
    let locked = client.prewrite(earlier, &key, &key, "1").await?;
    let later = client.draw().await?;
    let is_rolled_back = client.roll_back(later, &key).await;
    let committed = client.commit(earlier, later, &key).await?;
    if !locked.is_empty() || !is_rolled_back || committed.is_some() {
        return None;
    }
    let is_known = client.is_rolled_back(later, &key).await?;
    let errors = client.prewrite(later, &key, &key, "2").await?;
    let held = if !is_known {
        Err(format!("nothing is known of transaction {later} on {key}, where it was rolled back"))
    } else if errors.is_empty() {
        Err(format!("transaction {later} locks {key}, where it was rolled back"))
    } else {
        Ok(())
    };
    workloads.world.expect("who was rolled back stays so", held);
    Some(())
}

/// A client whose clock is fast reads as of its own present.
pub(super) async fn read_ahead(workloads: &Workloads, client: &Client, random: &mut Random) {
    let ahead_ms = match random.below(3) {
        0 => random.between(1, 20),
        1 => random.between(20, 5_000),
        _ => random.between(5_000, 3_600_000),
    };
    let key = format!("{}nothing", letter(random.below(4)));
    let read = async { client.get_at(key, client.timestamp().await?.later(ahead_ms)).await };
    if let Err(error) = tokio::time::timeout(Duration::from_secs(20), read).await.unwrap_or(Ok(None)) {
        workloads.ended("read ahead of the clock", &error);
    }
}
