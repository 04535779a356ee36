//! `nokv replication verify --repair`, after a key has changed on the disks of a standby.
//! The comparison must find it, and after the repair the standby has the model's data.

use std::cell::RefCell;

use nokv_engine::{Cf, Engine as _, KeyRange, MemoryEngine, WriteBatch};
use nokv_percolator::Key;
use nokv_proto::nokvpb::replication_record::{Phase, Role};
use nokv_replication::Difference;

use super::audit::is_open;
use super::replication::Order;
use super::salvage::stored;
use super::{Fallible, Story, histories};

impl Story {
    pub(super) async fn repair(&mut self) -> Fallible {
        self.replicate();
        self.await_standbys().await?;
        let report = RefCell::default();
        let compare = async |story: &Story| histories::replication(story.call(false), Order::Verify, &report).await;
        let has_diverged =
            self.replicators.contains_key(&self.pair()) && compare(self).await == Ok(1) && self.diverge().await?;
        if has_diverged && compare(self).await == Ok(1) {
            return Err(format!("a difference is found: {}", report.take()).into());
        }
        self.is_recovering = has_diverged;
        let mut failures = Vec::new();
        while let Err(failure) =
            self.attempt(true, &|call| Box::pin(histories::replication(call, Order::Repair, &report))).await?
            && has_diverged
        {
            failures.push(failure);
            if failures.len() > 5 {
                return Err(format!("a repair ends: {failures:?}").into());
            }
        }
        self.is_recovering = false;
        if has_diverged && compare(self).await == Ok(0) {
            return Err(format!("a repair leaves no difference: {}", report.take()).into());
        }
        Ok(())
    }

    /// True if `--peer` is a standby, and now differs from its primary in a key.
    async fn diverge(&mut self) -> Fallible<bool> {
        let (primary, standby) = (self.addr().replication().await?, self.peer().state().await?);
        let is_following =
            (standby.replication().role(), standby.replication().phase()) == (Role::Standby, Phase::Streaming);
        // A backup would copy the wrong key.
        if !is_open(&primary) || !is_following || standby.backup_schedule().is_some() || standby.log_backup().is_some()
        {
            return Ok(false);
        }
        let tenants = self.tenants.iter().filter(|it| it.is_transactional());
        let values = Vec::from_iter(tenants.flat_map(|it| self.latest(self.addr(), *it).into_values()));
        let kind = self.random.pick(&[Difference::Missing, Difference::Extra, Difference::Changed]);
        let Some((value, &kind)) = self.random.pick(&values).zip(kind) else { return Ok(false) };
        self.note(format_args!("{value} becomes {kind:?}"));
        self.peer().world.abandon_history();
        let mut is_altered = false;
        for slot in self.peer().world.slots() {
            is_altered |= alter(&slot.engine(), value.as_bytes(), kind)?;
        }
        Ok(is_altered)
    }
}

/// Alters each key that has `value` in a commit record. True if there is one.
fn alter(engine: &MemoryEngine, value: &[u8], kind: Difference) -> Fallible<bool> {
    let mut batch = WriteBatch::new();
    for (versioned, mut record) in stored(engine, Cf::Write, KeyRange::ALL)? {
        let Some(at) = record.windows(value.len()).position(|it| it == value) else { continue };
        let (key, commit_ts) = Key::split_ts(&versioned)?;
        let key = Key::from_encoded(key.to_vec());
        match kind {
            Difference::Missing => stored(engine, Cf::Write, KeyRange::new(key.as_encoded(), &key.behind_versions()))?
                .iter()
                .for_each(|(version, _)| batch.delete(Cf::Write, version)),
            Difference::Extra => {
                batch.put(Cf::Write, &Key::encode(&[key.decode()?, vec![b'x']].concat()).append_ts(commit_ts), &record);
            }
            _ => {
                *record.get_mut(at + value.len() - 1).ok_or("the record has the value")? = b'x';
                batch.put(Cf::Write, &versioned, &record);
            }
        }
    }
    engine.write(&batch, true)?;
    Ok(!batch.is_empty())
}
