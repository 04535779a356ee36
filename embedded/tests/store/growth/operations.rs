//! A row for each public method: a typical call, which returns the number of elements that it has read or written.
//! Ranges are read a little from both ends.

use nokv_embedded::{Error, Result, Sharding, SpaceTransaction, Transaction};

use super::fixture::{Fixture, HOUR, KEY, LIVE};

pub type Operation = (&'static str, fn(&mut Fixture) -> Result<usize>);

/// Not [`KEY`], whose history a write would cover.
const WRITTEN: &str = LIVE[2];

/// Commits of the prepared transaction come last, because they change the store.
pub const OPERATIONS: &[Operation] = &[
    ("Db::get", |it| found(it.db.get(KEY))),
    ("Db::put", |it| one(it.db.put(WRITTEN, "value"))),
    ("Db::set", |it| one(it.db.set(WRITTEN, "value"))),
    ("Db::delete", |it| one(it.db.delete("absent"))),
    ("Db::begin", |it| one(Ok(it.db.begin()))),
    ("Db::snapshot", |it| one(Ok(it.db.snapshot()))),
    ("Db::snapshot_at", |it| found(it.db.snapshot_at(it.db.timestamp())?.get(KEY))),
    ("Db::update", |it| one(it.db.update(rewrite))),
    ("Db::run", |it| one(it.db.run::<_, Error>(|txn, _| rewrite(txn)))),
    ("Db::space", |it| one(it.db.space("space"))),
    ("Db::sharded_space", |it| one(it.db.sharded_space("sharded", Sharding::hash()))),
    ("Db::spaces", |it| Ok(it.db.spaces()?.len())),
    ("Db::drop_space", |it| one(it.db.space("other").and_then(|_| it.db.drop_space("other")))),
    ("Snapshot::get", |it| found(it.snapshot().get(KEY))),
    ("Snapshot::batch_get", |it| Ok(it.snapshot().batch_get(LIVE)?.len())),
    ("Snapshot::range", |it| ends(it.snapshot().range("k/".."k0"))),
    ("Snapshot::prefix", |it| ends(it.snapshot().prefix("k/"))),
    ("Snapshot::iter", |it| ends(it.snapshot().iter())),
    ("Range::keys", |it| ends(it.snapshot().prefix("k/").keys())),
    ("Range::export", |it| Ok(it.snapshot().prefix("k/").export(std::io::sink())? as usize)),
    ("Space::get", |it| found(it.space.get(KEY))),
    ("Space::get_with_ttl", |it| found(it.space.get_with_ttl(KEY))),
    ("Space::put", |it| one(it.space.put(WRITTEN, "value"))),
    ("Space::set", |it| one(it.space.set(WRITTEN, "value"))),
    ("Space::put_with_ttl", |it| one(it.space.put_with_ttl(WRITTEN, "value", HOUR))),
    ("Space::set_with_ttl", |it| one(it.space.set_with_ttl(WRITTEN, "value", HOUR))),
    ("Space::delete", |it| one(it.space.delete("absent"))),
    ("Space::range", |it| ends(it.space.range("k/".."k0"))),
    ("Space::prefix", |it| ends(it.space.prefix("k/"))),
    ("Space::iter", |it| ends(it.space.iter())),
    ("Space::snapshot", |it| one(Ok(it.space.snapshot()))),
    ("SpaceRange::keys", |it| ends(it.space.iter().keys())),
    ("SpaceSnapshot::get", |it| found(it.snapshot().space(&it.space).get(KEY))),
    ("SpaceSnapshot::get_with_ttl", |it| found(it.snapshot().space(&it.space).get_with_ttl(KEY))),
    ("SpaceSnapshot::range", |it| ends(it.snapshot().space(&it.space).range("k/".."k0"))),
    ("SpaceSnapshot::prefix", |it| ends(it.snapshot().space(&it.space).prefix("k/"))),
    ("SpaceSnapshot::iter", |it| ends(it.snapshot().space(&it.space).iter())),
    ("SpaceTransaction::get", |it| found(space(it).get(KEY))),
    ("SpaceTransaction::get_with_ttl", |it| found(space(it).get_with_ttl(KEY))),
    ("SpaceTransaction::get_for_update", |it| found(space(it).get_for_update(KEY))),
    ("SpaceTransaction::range", |it| ends(space(it).range("k/".."k0"))),
    ("SpaceTransaction::prefix", |it| ends(space(it).prefix("k/"))),
    ("SpaceTransaction::iter", |it| ends(space(it).iter())),
    ("SpaceTransaction::put", |it| fresh(it, |it, key| space(it).put(key, "value"))),
    ("SpaceTransaction::set", |it| fresh(it, |it, key| space(it).set(key, "value"))),
    ("SpaceTransaction::put_with_ttl", |it| fresh(it, |it, key| space(it).put_with_ttl(key, "value", HOUR))),
    ("SpaceTransaction::set_with_ttl", |it| fresh(it, |it, key| space(it).set_with_ttl(key, "value", HOUR))),
    ("SpaceTransaction::insert", |it| fresh(it, |it, key| space(it).insert(key, "value"))),
    ("SpaceTransaction::insert_with_ttl", |it| fresh(it, |it, key| space(it).insert_with_ttl(key, "value", HOUR))),
    ("SpaceTransaction::delete", |it| fresh(it, |it, key| space(it).delete(key))),
    ("SpaceTransaction::lock_key", |it| fresh(it, |it, key| space(it).lock_key(key))),
    ("Transaction::get", |it| found(txn(it).get(KEY))),
    ("Transaction::batch_get", |it| Ok(txn(it).batch_get(LIVE)?.len())),
    ("Transaction::get_for_update", |it| found(txn(it).get_for_update(KEY))),
    ("Transaction::range", |it| ends(txn(it).range("k/".."k0"))),
    ("Transaction::prefix", |it| ends(txn(it).prefix("k/"))),
    ("Transaction::iter", |it| ends(txn(it).iter())),
    ("Transaction::put", |it| fresh(it, |it, key| while_reading(txn(it), |txn| txn.put(key, "value")))),
    ("Transaction::set", |it| fresh(it, |it, key| while_reading(txn(it), |txn| txn.set(key, "value")))),
    ("Transaction::insert", |it| fresh(it, |it, key| txn(it).insert(key, "value"))),
    ("Transaction::delete", |it| fresh(it, |it, key| while_reading(txn(it), |txn| txn.delete(key)))),
    ("Transaction::lock_key", |it| fresh(it, |it, key| txn(it).lock_key(key))),
    ("Transaction::savepoint", |it| one(Ok(txn(it).savepoint()))),
    ("Transaction::roll_back_to", |it| put_a_job_back(txn(it))),
    ("Transaction::rollback", |it| one(Ok(it.txn.take().map(Transaction::rollback)))),
    ("Transaction::commit", |it| commit(it, |txn| txn.commit().map(drop))),
    ("Transaction::commit_with", |it| commit(it, |txn| txn.commit_with(nokv_embedded::Durability::Buffered).map(drop))),
];

/// Accessors, and the administration of a whole store.
pub const UNMEASURED: &[&str] = &[
    "Db::builder",
    "Db::checkpoint",
    "Db::close",
    "Db::collect_garbage",
    "Db::compact",
    "Db::import",
    "Db::in_memory",
    "Db::open",
    "Db::open_read_only",
    "Db::over",
    "Db::persist",
    "Db::stats",
    "Db::stop_background_work",
    "Db::sweep_spaces",
    "Db::timestamp",
    "Db::verify",
    "Snapshot::space",
    "Snapshot::timestamp",
    "Space::name",
    "Space::sharding",
    "Transaction::is_read_only",
    "Transaction::space",
    "Transaction::start_ts",
];

fn txn(fixture: &mut Fixture) -> &mut Transaction {
    fixture.txn.as_mut().unwrap()
}

fn space(fixture: &mut Fixture) -> SpaceTransaction<'_> {
    fixture.txn.as_mut().unwrap().space(&fixture.space)
}

fn one<T>(outcome: Result<T>) -> Result<usize> {
    outcome.map(|_| 1)
}

fn found<T>(value: Result<Option<T>>) -> Result<usize> {
    assert!(value?.is_some());
    Ok(1)
}

fn fresh(fixture: &mut Fixture, write: fn(&mut Fixture, String) -> Result<()>) -> Result<usize> {
    let key = fixture.fresh_key();
    one(write(fixture, key))
}

fn ends<T>(mut range: impl DoubleEndedIterator<Item = Result<T>>) -> Result<usize> {
    for item in [range.next(), range.next(), range.next_back(), range.next_back()] {
        item.unwrap()?;
    }
    Ok(4)
}

fn rewrite(txn: &mut Transaction) -> Result<()> {
    let value = txn.get(KEY)?.unwrap();
    txn.put(WRITTEN, value)
}

/// A range that is still open must not make a write copy the others.
fn while_reading(txn: &mut Transaction, write: impl FnOnce(&mut Transaction) -> Result<()>) -> Result<()> {
    let _range = txn.iter();
    write(txn)
}

fn put_a_job_back(txn: &mut Transaction) -> Result<usize> {
    let savepoint = txn.savepoint();
    for job in [txn.prefix("k/").next(), txn.prefix("k/").next_back()] {
        txn.delete(job.unwrap()?.0)?;
    }
    ends(txn.prefix("k/"))?;
    one(txn.roll_back_to(savepoint))
}

fn commit(fixture: &mut Fixture, commit: fn(Transaction) -> Result<()>) -> Result<usize> {
    let mut txn = fixture.txn.take().unwrap();
    txn.put(KEY, "value")?;
    commit(txn).map(|()| fixture.txn_size + 1)
}
