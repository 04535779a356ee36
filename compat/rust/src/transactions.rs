//! Transactions: snapshots, conflicts of optimistic writers, pessimistic ones that wait for each other, scans both
//! ways and the deletion of a range.

use std::time::{Duration, Instant};

use tikv_client::{CheckLevel, Error, KvPair, Transaction, TransactionClient, TransactionOptions};

use crate::{Outcome, expect, names, reversed, step, text, value};

/// How long the first writer keeps its lock.
const LOCK_KEPT: Duration = Duration::from_millis(300);
const WRITERS: usize = 3;
const ROUNDS: usize = 5;

pub async fn steps(client: &TransactionClient, prefix: &str) -> u32 {
    let keys = Keys { client, prefix };
    step("optimistic: what is committed is seen by those who begin later", keys.isolation()).await
        + step("optimistic: of two writers the second learns of the conflict", keys.conflict()).await
        + step("transactions: scans both ways", keys.scans()).await
        + step("pessimistic: the second of two writers waits for the first", keys.waiting()).await
        + step("pessimistic: three writers of one counter lose nothing", keys.counter()).await
        + step("transactions: deletion of a range", keys.delete_range()).await
}

struct Keys<'a> {
    client: &'a TransactionClient,
    prefix: &'a str,
}

impl Keys<'_> {
    fn key(&self, name: &str) -> Vec<u8> {
        format!("{}{name}", self.prefix).into_bytes()
    }

    async fn begin(&self, options: TransactionOptions) -> Result<Transaction, String> {
        // One that a failed step leaves behind is rolled back by whoever meets its locks.
        self.client.begin_with_options(options.drop_check(CheckLevel::None)).await.map_err(text)
    }

    async fn begin_optimistic(&self) -> Result<Transaction, String> {
        self.begin(TransactionOptions::new_optimistic()).await
    }

    /// Commits some keys, each with its own name as its value.
    async fn write(&self, names: &[String]) -> Outcome {
        let mut transaction = self.begin_optimistic().await?;
        for name in names {
            transaction.put(self.key(name), name.clone()).await.map_err(text)?;
        }
        transaction.commit().await.map_err(text).map(|_| ())
    }

    async fn get(&self, transaction: &mut Transaction, name: &str) -> Result<Option<String>, String> {
        Ok(transaction.get(self.key(name)).await.map_err(text)?.map(value))
    }

    async fn isolation(&self) -> Outcome {
        let mut before = self.begin_optimistic().await?;
        self.write(&["apple".into(), "pear".into()]).await?;
        let mut after = self.begin_optimistic().await?;
        expect("what an earlier reader sees", self.get(&mut before, "apple").await?, None)?;
        expect("what a later reader sees", self.get(&mut after, "apple").await?, Some("apple".into()))?;
        expect("the other key", self.get(&mut after, "pear").await?, Some("pear".into()))
    }

    async fn conflict(&self) -> Outcome {
        let mut slow = self.begin_optimistic().await?;
        slow.put(self.key("conflict"), "slow").await.map_err(text)?;
        self.write(&["conflict".into()]).await?;
        match slow.commit().await {
            Err(error) if is_write_conflict(&error) => {}
            other => return Err(format!("the second writer got {other:?} instead of a write conflict")),
        }
        let mut reader = self.begin_optimistic().await?;
        expect("the value", self.get(&mut reader, "conflict").await?, Some("conflict".into()))
    }

    async fn scans(&self) -> Outcome {
        let all = names("scan", 50);
        self.write(&all).await?;
        let range = || self.key("scan")..self.key("scao");
        let mut reader = self.begin_optimistic().await?;
        let found = reader.scan(range(), 100).await.map_err(text)?;
        expect("a scan", values(found), all.clone())?;
        let found = reader.scan_reverse(range(), 100).await.map_err(text)?;
        expect("a scan backwards", values(found), reversed(&all))
    }

    async fn waiting(&self) -> Outcome {
        let mut holder = self.begin(TransactionOptions::new_pessimistic()).await?;
        holder.put(self.key("waiting"), "first").await.map_err(text)?;
        let began = Instant::now();
        let first = async {
            tokio::time::sleep(LOCK_KEPT).await;
            holder.commit().await.map_err(text)
        };
        let second = self.update("waiting", |_| "second".into());
        let (first, second) = tokio::join!(first, second);
        first?;
        expect("what the second writer found", second?, Some("first".into()))?;
        expect("whether it waited", began.elapsed() >= LOCK_KEPT, true)
    }

    /// Locks a key, writes what `change` makes of its newest value, and returns what that was. Whoever waited for the
    /// lock may learn that the key has changed meanwhile, and begins again: the client leaves that to its user.
    async fn update(&self, name: &str, change: impl Fn(Option<&str>) -> String) -> Result<Option<String>, String> {
        loop {
            let mut transaction = self.begin(TransactionOptions::new_pessimistic()).await?;
            let found = match transaction.get_for_update(self.key(name)).await {
                Ok(found) => found.map(value),
                Err(error) if is_write_conflict(&error) => {
                    transaction.rollback().await.map_err(text)?;
                    continue;
                }
                Err(error) => return Err(text(error)),
            };
            transaction.put(self.key(name), change(found.as_deref())).await.map_err(text)?;
            transaction.commit().await.map_err(text)?;
            return Ok(found);
        }
    }

    async fn count(&self) -> Outcome {
        for _ in 0..ROUNDS {
            let add = |value: Option<&str>| (value.map_or(0, |text| text.parse().unwrap_or(0)) + 1).to_string();
            self.update("counter", add).await?;
        }
        Ok(())
    }

    async fn counter(&self) -> Outcome {
        let (a, b, c) = tokio::join!(self.count(), self.count(), self.count());
        a.and(b).and(c)?;
        let mut reader = self.begin_optimistic().await?;
        let right = (WRITERS * ROUNDS).to_string();
        expect("the counter", self.get(&mut reader, "counter").await?, Some(right))
    }

    async fn delete_range(&self) -> Outcome {
        let mut all = names("range", 30);
        self.write(&all).await?;
        self.client.unsafe_destroy_range(self.key("range10")..self.key("range20")).await.map_err(text)?;
        let mut reader = self.begin_optimistic().await?;
        let found = reader.scan(self.key("range")..self.key("rangf"), 100).await.map_err(text)?;
        all.drain(10..20);
        expect("what is left", values(found), all)?;
        let everything = || self.key("")..self.key("~");
        self.client.unsafe_destroy_range(everything()).await.map_err(text)?;
        let mut reader = self.begin_optimistic().await?;
        let found = reader.scan(everything(), 100).await.map_err(text)?;
        expect("keys after all are deleted", found.count(), 0)
    }
}

/// The client wraps errors of keys in errors of requests, and those in errors of transactions.
fn is_write_conflict(error: &Error) -> bool {
    match error {
        Error::KeyError(error) => error.conflict.is_some(),
        Error::MultipleKeyErrors(errors) | Error::ExtractedErrors(errors) => errors.iter().any(is_write_conflict),
        Error::PessimisticLockError { inner, .. } | Error::UndeterminedError(inner) => is_write_conflict(inner),
        _ => false,
    }
}

fn values(pairs: impl Iterator<Item = KvPair>) -> Vec<String> {
    pairs.map(|pair| value(pair.into_value())).collect()
}
