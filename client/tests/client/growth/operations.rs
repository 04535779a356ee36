//! A row for each public method: a typical call, which returns the number of elements that it has read or written.
//! In a row, `it` is the fixture, `key` a key that has not been used, and `at` a current timestamp.

use std::time::{Duration, UNIX_EPOCH};

use futures_util::future::{BoxFuture, LocalBoxFuture};
use futures_util::{Stream, StreamExt as _, TryStreamExt as _};
use nokv_client::{Mutation, Pair, Result, ScanRange, Sharding, Transaction};
use nokv_spaces::{AccountId, Kind};

use super::fixture::{Fixture, HOUR, KEY, LIVE};

pub type Operation = (&'static str, for<'f> fn(&'f mut Fixture) -> LocalBoxFuture<'f, Result<usize>>);

const LIMIT: usize = 2;

macro_rules! operations {
    (|$it:ident, $key:ident, $at:ident| $($name:literal => $call:expr,)*) => {
        /// The ends of the prepared transaction come last, because they change the store.
        #[allow(unused_variables, reason = "each row uses some")]
        pub const OPERATIONS: &[Operation] = &[$(($name, |$it| {
            Box::pin(async move {
                let ($key, $at) = ($it.fresh_key(), $it.snapshot.version());
                $call
            })
        })),*];
    };
}

operations! { |it, key, at|
    "Client::get" => found(it.client.get(KEY).await),
    "Client::get_at" => found(it.client.get_at(KEY, at).await),
    "Client::get_with_version" => found(it.client.get_with_version(KEY).await),
    "Client::get_with_version_at" => found(it.client.get_with_version_at(KEY, at).await),
    "Client::written_between" => one(it.client.written_between(KEY.as_ref(), at, it.client.timestamp().await?).await),
    "Client::batch_get" => count(it.client.batch_get(LIVE).await),
    "Client::batch_get_at" => count(it.client.batch_get_at(LIVE, at).await),
    "Client::batch_get_with_versions_at" => count(it.client.batch_get_with_versions_at(LIVE, at).await),
    "Client::batch_get_unlocked_at" => Ok(it.client.batch_get_unlocked_at(vec![KEY.into()], at).await?.0.len()),
    "Client::newest_of" => Ok(it.client.newest_of(LIVE).await?.0.len()),
    "Client::scan" => count(it.client.scan(range(), LIMIT).await),
    "Client::scan_at" => count(it.client.scan_at(range(), LIMIT, at).await),
    "Client::scan_reverse" => count(it.client.scan_reverse(range(), LIMIT).await),
    "Client::scan_reverse_at" => count(it.client.scan_reverse_at(range(), LIMIT, at).await),
    "Client::scan_keys_at" => count(it.client.scan_keys_at(range(), LIMIT, at).await),
    "Client::scan_keys_reverse_at" => count(it.client.scan_keys_reverse_at(range(), LIMIT, at).await),
    "Client::scan_stream" => first(it.client.scan_stream(range())).await,
    "Client::snapshot" => one(it.client.snapshot().await),
    "Client::snapshot_at" => one(it.client.snapshot_at(UNIX_EPOCH + Duration::from_millis(at.physical_ms())).await),
    "Client::raw_get" => found(it.client.raw_get(KEY).await),
    "Client::raw_scan" => count(it.client.raw_scan(range(), LIMIT).await),
    "Client::raw_put" => one(it.client.raw_put(KEY, "value").await),
    "Client::raw_delete" => one(it.client.raw_delete(key).await),
    "Client::raw_batch_get" => count(it.client.raw_batch_get([KEY, &key]).await),
    "Client::raw_batch_put" => one(it.client.raw_batch_put([(KEY, "value")]).await),
    "Client::raw_batch_delete" => one(it.client.raw_batch_delete([key]).await),
    "Client::raw_compare_and_swap" => one(it.client.raw_compare_and_swap(KEY, Some(b"value"), "value").await),
    "Snapshot::get" => found(it.snapshot.get(KEY).await),
    "Snapshot::batch_get" => count(it.snapshot.batch_get(LIVE).await),
    "Snapshot::scan" => count(it.snapshot.scan(range(), LIMIT).await),
    "Snapshot::scan_reverse" => count(it.snapshot.scan_reverse(range(), LIMIT).await),
    "Snapshot::scan_stream" => first(it.snapshot.scan_stream(range())).await,
    "Client::space" => one(it.client.space("space").await),
    "Client::sharded_space" => one(it.client.sharded_space("sharded", Sharding::hash()).await),
    "Client::existing_space" => found(it.client.existing_space("space").await),
    "Client::spaces" => count(it.client.spaces().await),
    "Space::get" => found(it.space.get(KEY).await),
    "Space::get_with_ttl" => found(it.space.get_with_ttl(KEY).await),
    "Space::range" => first(it.space.range("k/".."k0")).await,
    "Space::prefix" => first(it.space.prefix("k/")).await,
    "Space::iter" => first(it.space.iter()).await,
    "Client::scan_layout_at" => {
        count(it.client.scan_layout_at(it.space.layout(), range(), LIMIT, false, false, at).await)
    },
    "Space::snapshot" => one(it.space.snapshot().await),
    "SpaceSnapshot::get" => found(it.snapshot.space(&it.space).get(KEY).await),
    "SpaceSnapshot::get_with_ttl" => found(it.snapshot.space(&it.space).get_with_ttl(KEY).await),
    "SpaceSnapshot::range" => first(it.snapshot.space(&it.space).range("k/".."k0")).await,
    "SpaceSnapshot::prefix" => first(it.snapshot.space(&it.space).prefix("k/")).await,
    "SpaceSnapshot::iter" => first(it.snapshot.space(&it.space).iter()).await,
    "SpaceSnapshot::scan_reverse" => count(it.snapshot.space(&it.space).scan_reverse("k/".."k0", LIMIT).await),
    "SpaceTransaction::get" => found(it.in_space().get(KEY).await),
    "SpaceTransaction::get_with_ttl" => found(it.in_space().get_with_ttl(KEY).await),
    "SpaceTransaction::get_for_update" => one(it.in_space().get_for_update(key).await),
    "SpaceTransaction::scan" => count(it.in_space().scan("k/".."k0", LIMIT).await),
    "SpaceTransaction::scan_reverse" => count(it.in_space().scan_reverse("k/".."k0", LIMIT).await),
    "SpaceTransaction::put" => one(it.in_space().put(key, "value")),
    "SpaceTransaction::put_with_ttl" => one(it.in_space().put_with_ttl(key, "value", HOUR)),
    "SpaceTransaction::insert" => one(it.in_space().insert(key, "value").await),
    "SpaceTransaction::insert_with_ttl" => one(it.in_space().insert_with_ttl(key, "value", HOUR).await),
    "SpaceTransaction::delete" => one(it.in_space().delete(key)),
    "SpaceTransaction::lock_key" => one(it.in_space().lock_key(key)),
    "Transaction::allocate_id" => one(it.client.begin().await?.allocate_id(AccountId(0), &[Kind::Space]).await),
    "Transaction::get" => found(it.txn().get(KEY).await),
    "Transaction::get_committed" => found(it.txn().get_committed(KEY).await),
    "Transaction::batch_get" => count(it.txn().batch_get(LIVE).await),
    "Transaction::batch_get_committed" => count(it.txn().batch_get_committed(vec![KEY.into()], at).await),
    "Transaction::scan" => count(it.txn().scan(range(), LIMIT).await),
    "Transaction::scan_reverse" => count(it.txn().scan_reverse(range(), LIMIT).await),
    "Transaction::scan_committed" => count(it.txn().scan_committed(range(), LIMIT, at).await),
    "Transaction::scan_committed_keys" => count(it.txn().scan_committed_keys(range(), LIMIT, at).await),
    "Transaction::get_for_update" => one(it.txn().get_for_update(key).await),
    "Transaction::batch_get_for_update" => count(it.txn().batch_get_for_update([KEY, &key]).await),
    "Transaction::lock_keys" => one(it.txn().lock_keys([key]).await),
    "Transaction::lock_key" => one(it.txn().lock_key(key)),
    "Transaction::put" => one(it.txn().put(key, "value")),
    "Transaction::insert" => one(it.txn().insert(key, "value").await),
    "Transaction::delete" => one(it.txn().delete(key)),
    "Transaction::lock_writes" => it.txn().lock_writes().await.map(|()| it.txn_size),
    "Client::begin" => one(it.client.begin().await),
    "Client::begin_within_request" => one(it.client.begin_within_request().await),
    "Client::begin_pessimistic" => found(it.client.begin_pessimistic().await?.get_for_update(KEY).await),
    "Client::run" => one(it.client.run(rewrite).await),
    "Client::run_with_version" => one(it.client.run_with_version(rewrite).await),
    "Client::run_pessimistic" => one(it.client.run_pessimistic(rewrite).await),
    "Client::update" => one(it.client.update(async |txn| rewrite(txn, 1).await).await),
    "Client::transact" => one(it.client.transact(async |txn| rewrite(txn, 1).await).await),
    "Client::transact_pessimistic" => one(it.client.transact_pessimistic(async |txn| rewrite(txn, 1).await).await),
    "Client::mutate_with" => one(it.client.mutate_with(async |_| Ok(put(LIVE[0]))).await),
    "Client::put" => one(it.client.put(LIVE[0], "value").await),
    "Client::delete" => one(it.client.delete(key).await),
    "Client::write_together" => one(it.client.write_together(put(LIVE[2])).await),
    "Client::two_phase_commit" => one(it.client.two_phase_commit(LIVE[3], put(LIVE[3]), at).await),
    "Client::mutate" => one(it.client.mutate(LIVE[4], put(LIVE[4]), at, it.client.timestamp().await?, 1_000).await),
    "Client::mutate_with_version" => {
        let start_ts = it.client.timestamp().await?;
        one(it.client.mutate_with_version(LIVE[4], put(LIVE[4]), start_ts, start_ts.next(), 1_000).await)
    },
    "Client::delete_range" => it.client.delete_range("k/m".."k/n").await.map(|deleted| deleted as usize),
    "Space::put" => one(it.space.put(KEY, "value").await),
    "Space::put_with_ttl" => one(it.space.put_with_ttl(KEY, "value", HOUR).await),
    "Space::delete" => one(it.space.delete(key).await),
    "Client::drop_space" => one(it.client.drop_space(it.client.space("other").await?.name()).await),
    "Transaction::rollback" => Ok(it.txn.take().map(Transaction::rollback).map_or(0, |()| it.txn_size)),
    "Transaction::commit" => commit(it.txn.take().unwrap()).await.map(|()| it.txn_size),
}

/// Accessors, calls to placement alone, and the administration of a whole cluster.
pub const UNMEASURED: &[&str] = &[
    "Client::collect_garbage",
    "Client::confirm",
    "Client::confirm_read",
    "Client::confirm_unchanged",
    "Client::create_snapshot",
    "Client::drop_snapshot",
    "Client::finish_decided_locks",
    "Client::finish_locks",
    "Client::force_outcome",
    "Client::hold_versions",
    "Client::list_snapshots",
    "Client::locate",
    "Client::named_snapshot",
    "Client::primary_status",
    "Client::push_or_finish_locks",
    "Client::push_primary",
    "Client::require_sharding",
    "Client::two_way_space",
    "Client::resolve_locks_of_primaries",
    "Client::snapshot_of",
    "Client::spread_space",
    "Client::sweep_spaces",
    "Client::with_read_limit",
    "Client::without_standby_wait",
    "Snapshot::space",
    "Snapshot::timestamp",
    "Snapshot::version",
    "Space::layout",
    "Space::locate",
    "Space::name",
    "Space::sharding",
    "Space::is_two_way",
    "Transaction::commit_before_expiry",
    "Transaction::commit_before_write",
    "Transaction::is_read_only",
    "Transaction::isolation",
    "Transaction::space",
    "Transaction::start_ts",
];

fn range() -> ScanRange {
    ScanRange::prefix("k/")
}

fn put(key: &str) -> Vec<Mutation> {
    vec![Mutation::put(key, "value")]
}

fn one<T>(outcome: Result<T>) -> Result<usize> {
    outcome.map(|_| 1)
}

fn found<T>(value: Result<Option<T>>) -> Result<usize> {
    assert!(value?.is_some());
    Ok(1)
}

fn count(result: Result<impl IntoIterator>) -> Result<usize> {
    let count = result?.into_iter().count();
    assert!(count > 0);
    Ok(count)
}

async fn first(stream: impl Stream<Item = Result<Pair>>) -> Result<usize> {
    count(stream.take(LIMIT).try_collect::<Vec<_>>().await)
}

fn rewrite(txn: &mut Transaction, _attempt: u32) -> BoxFuture<'_, Result<()>> {
    Box::pin(async move {
        let value = txn.get_for_update(KEY).await?.unwrap();
        txn.put(KEY, value)
    })
}

async fn commit(mut txn: Transaction) -> Result<()> {
    txn.put(LIVE[5], "value")?;
    txn.commit().await.map(drop)
}
