//! A transaction that reads a tenant's keys, stays open across other steps, and then writes all of them.
//! It may commit only if they are still as it has read them: a restore or a loss leaves no version to conflict with.

use nokv_client::Transaction;

use super::audit::{is_open, signature};
use super::model::{Pairs, Tenant};
use super::tally::Ending;
use super::tenants::{KEYS, text};
use super::{Fallible, Story, UPDATE};

/// An open transaction, and what it has read.
pub(super) struct Update {
    transaction: Transaction,
    prefix: &'static str,
    read: Pairs,
}

impl Story {
    /// Begins one at `--addr`. An earlier one is sometimes kept instead.
    pub(super) async fn begin_update(&mut self) -> Fallible {
        let prefixes = Vec::from_iter(self.tenants.iter().filter(|it| matches!(it, Tenant::Prefix(_))));
        let Some(&&Tenant::Prefix(prefix)) = self.random.pick(&prefixes) else { return Ok(()) };
        if !is_open(&self.addr().replication().await?) || (self.addr().update.is_some() && self.random.chance(300)) {
            return Ok(());
        }
        let (Ok(transaction), mut read) = (self.addr().client.begin().await, Pairs::new()) else { return Ok(()) };
        for key in KEYS {
            let Ok(value) = transaction.get(format!("{prefix}{key}")).await else { return Ok(()) };
            read.extend(value.map(|value| (key.to_owned(), text(&value))));
        }
        self.note(format_args!("transaction {} reads {prefix}: {read:?}", transaction.start_ts()));
        self.cluster_mut(self.at.0).update = Some(Update { transaction, prefix, read });
        Ok(())
    }

    /// Commits the one at `--addr`, if that cluster accepts writes.
    pub(super) async fn commit_update(&mut self) -> Fallible {
        let (index, is_open) = (self.at.0, is_open(&self.addr().replication().await?));
        let update = self.cluster_mut(index).update.take_if(|_| is_open);
        let Some(Update { mut transaction, prefix, read }) = update else { return Ok(()) };
        let (tenant, start_ts, mut written) = (Tenant::Prefix(prefix), transaction.start_ts(), read.clone());
        let key = self.random.pick(&KEYS).copied().unwrap_or_default();
        written.insert(key.to_owned(), format!("{}-{}", signature(tenant), self.random.below(1 << 30)));
        for key in KEYS {
            match written.get(key) {
                Some(value) => transaction.put(format!("{prefix}{key}"), value.clone())?,
                None => transaction.delete(format!("{prefix}{key}"))?,
            }
        }
        let (old, before) = (self.latest(self.addr(), tenant), self.addr().now().await?);
        let outcome = transaction.commit().await;
        self.note(format_args!("transaction {start_ts} writes {written:?}: {outcome:?}"));
        if outcome.is_err() && self.addr().must_read(tenant).await? != written {
            self.tally.count(UPDATE.name, Ending::Refused);
            return Ok(());
        }
        if old != read {
            return Err(format!("no update is lost: {start_ts} has read {read:?}, and replaced {old:?}").into());
        }
        self.tally.count(UPDATE.name, Ending::Done);
        self.record(index, tenant, before, written).await
    }
}
