//! Databases: each number that `SELECT` knows stands for a space of the cluster.
//! It is made when it is first written to, by whichever gateway comes first.

use nokv_client::{Client, Error, Pair, Result, ScanRange};
use nokv_spaces::{AccountId, Damage, Database, Directory, Kind, SpaceId};
use parking_lot::Mutex;

use super::view::{Outcome, Stop};
use crate::redis::protocol::number::{integer, within};

/// Databases of a connection.
pub(crate) const DATABASES: usize = 16;

/// The databases of an account, or those that belong to none. They are never dropped, so what was found stays for
/// as long as the history of the cluster lasts.
#[derive(Debug, Default)]
pub(crate) struct Databases([Mutex<Option<Database>>; DATABASES], AccountId);

/// The number that a command names a database by.
pub(crate) fn number_of_database(text: &[u8]) -> Outcome<usize> {
    let number = integer(text).ok_or(Stop::NOT_AN_INTEGER)?;
    within(number, i32::MIN.into()..=i32::MAX.into())?;
    let number = usize::try_from(number).ok().filter(|number| *number < DATABASES);
    number.ok_or(Stop::error("ERR DB index is out of range"))
}

impl Databases {
    pub(crate) fn of_account(account: AccountId) -> Self {
        Self(Default::default(), account)
    }

    pub(crate) fn account(&self) -> AccountId {
        self.1
    }

    fn directory(&self) -> Directory<'static> {
        Directory::of(self.1, Kind::Database)
    }

    #[cfg(test)]
    pub(crate) fn of(databases: impl IntoIterator<Item = Database>) -> Self {
        let all = Self::default();
        all.0.iter().zip(databases).for_each(|(known, database)| *known.lock() = Some(database));
        all
    }

    /// Stands for a database that does not exist. No space has its id, so it reads as empty. It is never written to.
    pub(crate) fn absent(&self) -> Database {
        Database::of(self.1, SpaceId(0))
    }

    /// The result of the last lookup, which may be [`Self::absent`].
    pub(crate) fn last_seen(&self, number: usize) -> Option<Database> {
        self.0.get(number).and_then(|known| *known.lock())
    }

    /// The database with this number, if it is known to exist.
    pub(crate) fn known(&self, number: usize) -> Option<Database> {
        self.last_seen(number).filter(|database| *database != self.absent())
    }

    /// The database with this number, or [`Self::absent`]. Writes nothing.
    ///
    /// # Errors
    /// As [`Client::get`].
    pub(crate) async fn find(&self, client: &Client, number: usize) -> Result<Database> {
        if let Some(database) = self.known(number) {
            return Ok(database);
        }
        let Some(record) = client.get(self.directory().key(&number.to_string())).await? else {
            return Ok(self.0.get(number).map_or(self.absent(), |known| *known.lock().get_or_insert(self.absent())));
        };
        self.keep(client, number, Database::of(self.1, understood(self.directory().space(&record))?.id)).await
    }

    async fn keep(&self, client: &Client, number: usize, database: Database) -> Result<Database> {
        // It is never looked up again, so the pin must end if its record is lost.
        client.anchor_pin().await?;
        self.0.get(number).into_iter().for_each(|known| *known.lock() = Some(database));
        Ok(database)
    }

    /// All databases that were ever used, with their numbers.
    ///
    /// # Errors
    /// As [`Client::scan`].
    pub(crate) async fn existing(&self, client: &Client) -> Result<Vec<(usize, Database)>> {
        self.decode(client.scan(self.records(), DATABASES).await?)
    }

    /// The range of the records that name them.
    pub(crate) fn records(&self) -> ScanRange {
        let (start, end) = self.directory().names();
        ScanRange { start, end }
    }

    /// The databases that `records` name, with their numbers.
    pub(crate) fn decode(&self, records: Vec<Pair>) -> Result<Vec<(usize, Database)>> {
        let database = |(key, record)| {
            let named = understood(self.directory().named(&key, &record))?;
            // Only numbers are given as names.
            Ok((named.name.parse().unwrap_or(DATABASES), Database::of(self.1, named.space.id)))
        };
        records.into_iter().map(database).collect()
    }

    /// Those of all accounts as well: for whoever sweeps.
    ///
    /// # Errors
    /// As [`Client::scan`].
    pub(crate) async fn of_all(client: &Client) -> Result<Vec<Database>> {
        let (start, end) = Directory::ACCOUNTS.names();
        let accounts = client.scan(ScanRange { start, end }, usize::MAX).await?;
        let accounts = accounts.iter().filter_map(|(_, record)| Directory::ACCOUNTS.space(record).ok());
        let mut all = Vec::new();
        for account in accounts.map(|part| AccountId(part.id.0)).chain([AccountId::NONE]) {
            all.extend(Self::of_account(account).existing(client).await?.into_iter().map(|(_, database)| database));
        }
        Ok(all)
    }

    /// The database with this number, which is below [`DATABASES`]. Creates it if it does not exist.
    ///
    /// # Errors
    /// As [`Client::run`].
    pub(crate) async fn open(&self, client: &Client, number: usize) -> Result<Database> {
        if let Some(database) = self.known(number) {
            return Ok(database);
        }
        let database = Box::pin(find_or_make(client, self.directory(), number)).await?;
        Box::pin(self.keep(client, number, database)).await
    }
}

async fn find_or_make(client: &Client, directory: Directory<'static>, number: usize) -> Result<Database> {
    let key = directory.key(&number.to_string());
    // The command that needs the database has not run yet.
    let client = client.without_standby_wait();
    let made = client.run(move |transaction, _attempt| {
        let key = key.clone();
        Box::pin(async move {
            if let Some(record) = transaction.get(&key).await? {
                return Ok(Database::of(directory.part, understood(directory.space(&record))?.id));
            }
            let id = transaction.allocate_id(directory.part, &[Kind::Database]).await?;
            transaction.put(&key, Directory::record(id))?;
            Ok::<_, Error>(Database::of(directory.part, id))
        })
    });
    made.await
}

fn understood<T>(decoded: Result<T, Damage>) -> Result<T> {
    decoded.map_err(|damage| Error::Refused { address: "this gateway".to_owned(), reason: damage.to_string() })
}
