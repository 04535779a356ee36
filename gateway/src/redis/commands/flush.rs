//! `FLUSHDB` and `FLUSHALL` delete all entries in one serializable transaction. As after `DEL`, the elements of
//! collections are invisible without their entry, and the sweep removes them.
//!
//! Outside `EXEC` and scripts, a database with more keys than a transaction can write is flushed in steps. So is one
//! with more keys than a step, if the transaction loses write conflicts until its deadline.
//! `ASYNC` waits too: a removal that went on after the reply would delete what the client writes next.

use bytes::Bytes;
use nokv_client::{Client, Error, InvalidInput, Result, ScanRange};
use nokv_percolator::failpoint;
use nokv_spaces::Database;

use super::ranges::{Range, after_row};
use crate::contention::Contention;
use crate::redis::connection::serve::Shared;
use crate::redis::exec::attempt::Attempt;
use crate::redis::exec::call::Call;
use crate::redis::exec::database::DATABASES;
use crate::redis::exec::execute::ended;
use crate::redis::exec::transact::Batch;
use crate::redis::protocol::reply::Reply;
use crate::testing::failpoints::{FLUSH_AFTER_REPLY, FLUSH_PAGE_BY_PAGE};

/// Rows that are read at once. Their keys fit one transaction, however long they are.
const ROWS: usize = 1_000;

fn check_options(call: &Call) -> Result<(), Reply> {
    match call.args.get(1..).unwrap_or_default() {
        [] => Ok(()),
        [word] if word.eq_ignore_ascii_case(b"sync") || word.eq_ignore_ascii_case(b"async") => Ok(()),
        _ => Err(Reply::error("ERR syntax error")),
    }
}

fn range_of(database: Database) -> ScanRange {
    let (start, end) = database.prefix_range(&[]);
    ScanRange { start, end }
}

/// Advances `range` past its first page, and returns the names of that page's entries.
fn names_of_page(database: Database, range: &mut ScanRange, rows: &[Bytes]) -> Vec<Bytes> {
    let last = rows.last().filter(|_| rows.len() == ROWS);
    range.start = last.map_or_else(|| range.end.clone(), |last| after_row(database, last));
    rows.iter().filter_map(|row| database.key_of(row)).collect()
}

/// The flush of the failpoints. Its pages are so small that a simulated database has several.
async fn delete_row_by_row(client: &Client, mut range: ScanRange) -> Result<Reply> {
    while let Some((row, _)) = client.scan(range.clone(), 1).await?.pop() {
        client.delete(&row).await?;
        range.start = [&row[..], &[0]].concat().into();
    }
    Ok(Reply::OK)
}

impl Shared {
    /// Runs a flush that is not part of another transaction.
    pub(crate) async fn flush(&self, what: Range, call: &Call) -> Result<Reply> {
        if failpoint::is_on(FLUSH_AFTER_REPLY) && call.args.last().is_some_and(|word| word == "ASYNC") {
            let (client, range) = (self.gateway.client().clone(), range_of(call.database));
            tokio::spawn(async move { delete_row_by_row(&client, range).await });
            return Ok(Reply::OK);
        }
        if failpoint::is_on(FLUSH_PAGE_BY_PAGE) && what == Range::FlushDb {
            return delete_row_by_row(self.gateway.client(), range_of(call.database)).await;
        }
        let conflict = match self.transact(Batch::of(std::slice::from_ref(call))).await {
            Err(Error::InvalidInput(InvalidInput::TransactionTooLarge { .. })) => None,
            Err(conflict @ (Error::Aborted { .. } | Error::Locked { .. })) => Some(conflict),
            outcome => return Ok(outcome?.pop().unwrap_or_else(ended)),
        };
        let client = self.gateway.client();
        let databases = match what {
            Range::FlushAll => self.databases.existing(client).await?.into_iter().map(|(_, found)| found).collect(),
            _ => vec![call.database],
        };
        if let Some(conflict) = conflict
            && !exceeds_one_step(client, &databases).await?
        {
            return Err(conflict);
        }
        let mut deleted = 0;
        let flushed = async {
            flush_in_steps(&client.without_standby_wait(), &databases, &mut deleted).await?;
            client.confirm(client.timestamp().await?).await
        };
        match flushed.await {
            // These would be `TRYAGAIN`, which means that nothing was written.
            Err(error @ (Error::Aborted { .. } | Error::Locked { .. } | Error::Unavailable { .. })) if deleted > 0 => {
                let cause = error.code();
                Ok(Reply::error(format!("ERR flush incomplete after {deleted} keys ({cause}); run it again")))
            }
            outcome => outcome.map(|()| Reply::OK),
        }
    }
}

/// Advances `range` past its first page as of the present, and returns the keys of that page's entries.
async fn next_entries(client: &Client, database: Database, range: &mut ScanRange) -> Result<Vec<Bytes>> {
    let rows = client.scan_keys_at(range.clone(), ROWS, client.timestamp().await?).await?;
    Ok(names_of_page(database, range, &rows).iter().map(|name| database.entry(name)).collect())
}

async fn exceeds_one_step(client: &Client, databases: &[Database]) -> Result<bool> {
    let mut keys = 0;
    for &database in databases {
        let mut range = range_of(database);
        while range.start < range.end && keys <= ROWS {
            keys += next_entries(client, database, &mut range).await?.len();
        }
    }
    Ok(keys > ROWS)
}

async fn flush_in_steps(client: &Client, databases: &[Database], deleted: &mut usize) -> Result<()> {
    for &database in databases {
        let mut range = range_of(database);
        while range.start < range.end {
            let entries = next_entries(client, database, &mut range).await?;
            Contention::new(client).delete(&entries).await?;
            *deleted += entries.len();
        }
    }
    Ok(())
}

/// The keys that a flush has listed, in all databases.
#[derive(Default)]
struct Listed {
    keys: usize,
    bytes: usize,
}

impl Attempt<'_> {
    /// Deletes all entries of the selected database, or of all databases.
    pub(crate) async fn flush(&mut self, what: Range, call: &Call) -> Result<Reply> {
        if let Err(refused) = check_options(call) {
            return Ok(refused);
        }
        let mut total = Listed::default();
        if what == Range::FlushAll {
            let records = self.read_range(self.shared.databases.records(), DATABASES).await?;
            // A script may have opened a database after the transaction began.
            let opened = (0..DATABASES).filter_map(|number| self.shared.databases.known(number));
            let listed = self.shared.databases.decode(records)?.into_iter().map(|(_, database)| database);
            for database in listed.chain(opened).collect::<std::collections::BTreeSet<_>>() {
                self.flush_database(call, database, &mut total).await?;
            }
        } else {
            self.flush_database(call, call.database, &mut total).await?;
        }
        Ok(Reply::OK)
    }

    async fn flush_database(&mut self, call: &Call, database: Database, total: &mut Listed) -> Result<()> {
        let known = self.view.keys().filter(|key| key.database == database);
        let mut names: Vec<Bytes> = known.map(|key| key.name.clone()).collect();
        let options = self.shared.gateway.client().options();
        let (keys_max, bytes_max) = (options.transaction_keys_max, options.transaction_bytes_max);
        let mut range = range_of(database);
        while range.start < range.end {
            let rows = self.read_range_keys(range.clone(), ROWS).await?;
            let page = names_of_page(database, &mut range, &rows);
            total.keys += page.len();
            total.bytes += page.iter().map(Bytes::len).sum::<usize>();
            let Listed { keys, bytes } = *total;
            if keys > keys_max || bytes > bytes_max {
                return Err(InvalidInput::TransactionTooLarge { keys, bytes, keys_max, bytes_max }.into());
            }
            // A copy, because a name keeps the whole page alive.
            names.extend(page.iter().map(|name| Bytes::copy_from_slice(name)));
        }
        let mut scope = self.scope(call);
        names.iter().for_each(|name| scope.on(database).change(name, None));
        Ok(())
    }
}
