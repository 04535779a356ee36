//! Accounts: a name, and a part of the key space in which all lies that it has. So whoever may read and write that part
//! has the account, and no other: the cluster's nodes see to it, by the user's role.
//!
//! Buckets from before accounts had a part lie elsewhere, and stay there: they are found under the same names.

use nokv_client::{Client, Error, Isolation, ScanRange, Transaction};
use nokv_spaces::{AccountId, Database, Directory, Dropped, Kind, Lifetime, Space, SpaceId};

use super::error::{KvError, Result};
use super::new_name::{Named, name_anew};
use super::range::behind;
use crate::waits::WAITS;

/// Rows of a Redis database that are read at once.
const ROWS: usize = 256;
/// Characters of a name.
const NAME_BYTES_MAX: usize = 63;

/// Waits for what has to end whether or not somebody waits for it.
pub(crate) async fn to_its_end<T: Send + 'static>(task: impl Future<Output = Result<T>> + Send + 'static) -> Result<T> {
    let gone = |error: tokio::task::JoinError| {
        KvError::from(Error::Undetermined { operation: "removal", start_ts: None, last: error.to_string() })
    };
    tokio::spawn(task).await.map_err(gone)?
}

/// Where the keys of an account are.
#[derive(Clone, Debug)]
pub(crate) struct Account {
    pub(crate) id: AccountId,
    /// Buckets from before it had a part of its own.
    pub(crate) earlier: Vec<Space>,
    pub(crate) is_new: bool,
}

/// # Errors
/// A name that is empty, too long, or has other characters than a to z, 0 to 9 and the hyphen.
pub(crate) fn check_name(name: &str) -> Result<()> {
    let is_known = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    if (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_known) {
        return Ok(());
    }
    let text = format!("invalid name {name:?}: use 1 to {NAME_BYTES_MAX} of the characters a to z, 0 to 9 and -");
    Err(KvError::Invalid(text))
}

/// Buckets of an account from before it had a part of its own.
pub(crate) fn earlier_buckets(account: &str) -> Directory<'_> {
    Directory { account, ..Directory::SPACES }
}

/// The account's part, if it has one.
pub(crate) async fn find(transaction: &Transaction, account: &str) -> Result<Option<AccountId>> {
    let part = space(transaction, Directory::ACCOUNTS, account).await?;
    Ok(part.map(|part| AccountId(part.id.0)))
}

/// The space of this name in a directory.
pub(crate) async fn space(transaction: &Transaction, directory: Directory<'_>, name: &str) -> Result<Option<Space>> {
    let key = directory.key(name);
    let Some(record) = transaction.get(&key).await? else { return Ok(None) };
    directory
        .space_with_options(&record)
        .map(|(space, _)| Some(space))
        .map_err(|damage| KvError::Damaged { key, damage })
}

/// Puts a new space into a directory, under a name that is not there.
pub(crate) async fn add(transaction: &mut Transaction, directory: Directory<'_>, name: &str) -> Result<SpaceId> {
    let id = transaction.allocate_id(directory.part, &[directory.kind]).await?;
    transaction.put(directory.key(name), Directory::record(id))?;
    Ok(id)
}

/// The account's part, which is made if there is none.
pub(crate) async fn find_or_add(transaction: &mut Transaction, account: &str) -> Result<(AccountId, bool)> {
    match find(transaction, account).await? {
        Some(id) => Ok((id, false)),
        None => {
            check_unreserved(account)?;
            Ok((AccountId(add(transaction, Directory::ACCOUNTS, account).await?.0), true))
        }
    }
}

fn check_unreserved(account: &str) -> Result<()> {
    let text = "the account name \"default\" is reserved: it means that no account is specified";
    if account == "default" { Err(KvError::Invalid(text.to_owned())) } else { Ok(()) }
}

/// Gives an account of this name a part, if it has none.
pub(crate) async fn create(client: &Client, account: &str) -> Result<Account> {
    check_name(account)?;
    check_unreserved(account)?;
    let made = name_anew(client, |transaction, names| {
        let account = account.to_owned();
        Box::pin(async move {
            if find(transaction, &account).await?.is_none()
                && let Some(wait) = names.wait_for([Directory::ACCOUNTS.key(&account)], transaction.start_ts()).await?
            {
                return Ok(wait);
            }
            let (id, is_new) = find_or_add(transaction, &account).await?;
            let directory = earlier_buckets(&account);
            let (start, end) = directory.names();
            let records = transaction.scan(ScanRange { start, end }, usize::MAX).await?;
            let space = |(key, record)| match directory.space_with_options(&record) {
                Ok((space, _)) => Ok(space),
                Err(damage) => Err(KvError::Damaged { key, damage }),
            };
            let earlier = records.into_iter().map(space).collect::<Result<_>>()?;
            Ok(Named::Done(Account { id, earlier, is_new }))
        })
    });
    made.await
}

/// Removes the account's part; false if it has none. What is interrupted is ended by whoever sweeps.
///
/// # Errors
/// [`KvError::InUse`] while it has buckets, or keys in a database.
pub(crate) async fn remove(client: &Client, account: &str) -> Result<bool> {
    check_name(account)?;
    let serializable = client.with_isolation(Isolation::Serializable);
    let removed = serializable.run(|transaction, _attempt| {
        let account = account.to_owned();
        Box::pin(async move {
            let id = find(transaction, &account).await?;
            if has_names(transaction, earlier_buckets(&account)).await? {
                return Err(in_use(&account));
            }
            let Some(id) = id else { return Ok(None) };
            if is_used(transaction, id).await? {
                return Err(in_use(&account));
            }
            let dropped = Dropped { space: id.part(), dropped_at_ms: transaction.start_ts().physical_ms() };
            transaction.delete(Directory::ACCOUNTS.key(&account))?;
            transaction.put(dropped.key(), dropped.record())?;
            // Whoever makes a bucket at this moment writes that key, too: one of the two begins anew.
            transaction.delete(Directory::last_id_key(id))?;
            Ok(Some((id, dropped)))
        })
    });
    let Some((id, dropped)) = removed.await? else { return Ok(false) };
    client.anchor_pin().await.map_err(KvError::after_deletion)?;
    tokio::time::sleep(WAITS.removed_after()).await;
    if keep_if_used(client, account, id, dropped).await? {
        return Err(in_use(account));
    }
    let (start, end) = id.part().prefix_range(&[]);
    client.delete_range(ScanRange { start, end }).await.map_err(KvError::after_deletion)?;
    Ok(true)
}

/// Takes a removal back if a connection that had not noticed it yet has written to the account.
async fn keep_if_used(client: &Client, account: &str, id: AccountId, dropped: Dropped) -> Result<bool> {
    let kept = client.run(|transaction, _attempt| {
        let account = account.to_owned();
        Box::pin(async move {
            // Only a gateway of 0.3 gives the name out again so soon.
            let keeps = is_used(transaction, id).await? && find(transaction, &account).await?.is_none();
            if keeps {
                transaction.put(Directory::ACCOUNTS.key(&account), Directory::record(SpaceId(id.0)))?;
                transaction.delete(dropped.key())?;
            }
            Ok(keeps)
        })
    });
    kept.await.map_err(|error| match error {
        KvError::Client(error) => KvError::after_deletion(error),
        other => other,
    })
}

async fn is_used(transaction: &Transaction, id: AccountId) -> Result<bool> {
    Ok(has_names(transaction, Directory::of(id, Kind::Space)).await? || has_redis_keys(transaction, id).await?)
}

fn in_use(account: &str) -> KvError {
    KvError::InUse(format!("account {account} still has buckets or keys in a Redis database: delete them first"))
}

pub(crate) async fn has_names(transaction: &Transaction, directory: Directory<'_>) -> Result<bool> {
    let (start, end) = directory.names();
    Ok(!transaction.scan(ScanRange { start, end }, 1).await?.is_empty())
}

/// Expired keys and the elements of deleted collections, which remain until the next sweep, are not counted.
async fn has_redis_keys(transaction: &Transaction, account: AccountId) -> Result<bool> {
    let directory = Directory::of(account, Kind::Database);
    let (start, end) = directory.names();
    for (key, record) in transaction.scan(ScanRange { start, end }, usize::MAX).await? {
        let space = directory.space(&record).map_err(|damage| KvError::Damaged { key, damage })?;
        let database = Database::of(account, space.id);
        let (mut start, end) = database.prefix_range(&[]);
        // The first row is usually a key, and its value may be large.
        let mut limit = 1;
        loop {
            let rows = transaction.scan(ScanRange { start, end: end.clone() }, limit).await?;
            let has_expired = |value| Lifetime::of(value, transaction.start_ts()) == Lifetime::Expired;
            if rows.iter().any(|(key, value)| database.owner_of(key).is_none() && !has_expired(value)) {
                return Ok(true);
            }
            let Some((last, _)) = rows.last().filter(|_| rows.len() == limit) else { break };
            start = database.owner_of(last).map_or_else(|| behind(last), |(name, _)| database.behind(&name));
            limit = (limit * 2).min(ROWS);
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_such_that_nothing_else_can_be_meant() {
        for name in ["shop", "shop-7", "0", &"a".repeat(63)] {
            assert!(check_name(name).is_ok(), "{name}");
        }
        for name in ["", "Shop", "a/b", "ä", "a_b", "a\0", &"a".repeat(64)] {
            assert!(check_name(name).is_err(), "{name}");
        }
    }
}
