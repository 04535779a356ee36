//! `FLUSHDB` and `FLUSHALL`. On their own they remove page by page, and reply when all that was there is gone; within
//! `EXEC` the keys go with the transaction, which is as large as any may be.
//!
//! `ASYNC` waits too: a removal that went on after the reply would delete what the client writes next.

use nokv_client::{Result, ScanRange};
use nokv_spaces::Database;

use crate::redis::connection::serve::Shared;
use crate::redis::exec::attempt::{Attempt, add};
use crate::redis::exec::call::Call;
use crate::redis::protocol::reply::Reply;

/// Rows that are read at once.
const ROWS: usize = 256;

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

impl Shared {
    /// Removes all that the databases have.
    pub(crate) async fn flush(&self, call: &Call, databases: Vec<Database>) -> Result<Reply> {
        if let Err(refused) = check_options(call) {
            return Ok(refused);
        }
        for database in databases {
            self.gateway.client().delete_range(range_of(database)).await?;
        }
        Ok(Reply::OK)
    }
}

impl Attempt<'_> {
    /// The same within a transaction.
    pub(crate) async fn flush(&mut self, call: &Call, databases: Vec<Database>) -> Result<Reply> {
        if let Err(refused) = check_options(call) {
            return Ok(refused);
        }
        let changes = self.view.forget();
        let Some(transaction) = self.begun().await? else { return Ok(Reply::error("ERR not allowed here")) };
        changes.into_iter().try_for_each(|mutation| add(transaction, mutation))?;
        for database in databases {
            loop {
                let page = transaction.scan(range_of(database), ROWS).await?;
                page.iter().try_for_each(|(key, _)| transaction.delete(key))?;
                if page.len() < ROWS {
                    break;
                }
            }
        }
        Ok(Reply::OK)
    }
}
