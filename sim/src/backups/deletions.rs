//! What an incremental backup can miss: keys under `d/` are put and deleted all the time, and each round fills a range
//! under `r/` that may be deleted as a whole.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use nokv_client::Client;
use nokv_percolator::Key;
use nokv_server::executor::{DoomedRange, RangeKind};
use tokio::time::{sleep, timeout};

use crate::faults::collections::{context_of, holder, on};
use crate::random::Random;
use crate::workloads::{Workloads, value_of};
use crate::world::World;

pub(super) async fn churn(workloads: Arc<Workloads>, client: Client, mut random: Random) {
    while !workloads.stopping.load(Ordering::Relaxed) {
        let key = format!("d/{}", random.below(20));
        // Whatever the outcome is, the judge reads it.
        let _ = match random.chance(500) {
            true => client.put(key, value_of(workloads.unique(), &mut random)).await,
            false => client.delete(key).await,
        };
        sleep(random.millis(10, 150)).await;
    }
}

pub(super) fn prefix(round: u64) -> String {
    format!("r/{round}/")
}

pub(super) async fn fill(client: &Client, round: u64) {
    let _ = client.put(format!("{}key", prefix(round)), "value").await;
}

/// Deletes the range of `round`, and returns when every region has.
pub(super) async fn delete_range(world: &Arc<World>, round: Option<u64>) {
    let Some(prefix) = round.map(prefix) else { return };
    let [mut lower, end] = [prefix.clone(), format!("{prefix}~")].map(|key| Key::encode(key.as_bytes()).into_encoded());
    while lower < end {
        sleep(Duration::from_millis(10)).await;
        let Some((node, region)) = holder(world, &lower) else { continue };
        let upper = if region.end_key.is_empty() { end.clone() } else { end.clone().min(region.end_key.clone()) };
        let range = DoomedRange { kind: RangeKind::Transactional, lower: lower.clone(), upper: upper.clone() };
        let deleted = on(world, &node, move |it| async move { it.delete_range(&context_of(&region), &range).await });
        if let Ok(Some(Ok(_))) = timeout(Duration::from_secs(3), deleted).await {
            lower = upper;
        }
    }
}
