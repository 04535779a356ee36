//! Accounts as the rows of a table: the production client transfers between them, and a client that behaves as TinySQL
//! reads them through the coprocessor, region by region, with a region cache that it corrects only after an error.
//!
//! The sum of all accounts never changes, and every result is what a later scan at the same timestamp implies.

use std::collections::BTreeMap;
use std::time::Duration;

use nokv_client::{Client, Error, Located, RegionDirectory as _, RpcError, ScanRange};
use nokv_coprocessor::testing::{
    Aggregate, Dag, Kind, Value, call, column, constant, row_column, row_key, row_value, rows, table_range,
};
use nokv_coprocessor::{KeyRange, TYPE_DAG};
use nokv_percolator::{Key, Timestamp};
use nokv_proto::coprocessor::{self, Request};
use nokv_proto::errors::{ErrorCode, code_of};
use nokv_proto::kvrpcpb::Context;
use nokv_raftstore::RegionExt as _;
use parking_lot::Mutex;

use super::Workloads;
use crate::random::Random;
use crate::world::{ClientLink, NodesDirectory};

const TABLE: i64 = 7;
const ACCOUNTS: u64 = 24;
const EACH: i64 = 100;
/// Column ids.
const BALANCE: i64 = 1;
const NOTE: i64 = 2;
/// The signature of `>=` on integers.
const AT_LEAST: i32 = 130;
/// Failed requests of one query before it is given up.
const TRIES: usize = 40;
/// Timeout of one request.
const TIMEOUT: Duration = Duration::from_millis(700);

const RULE: &str = "the coprocessor reads a snapshot";

/// The table's readers; there is no history, since each judges itself.
#[derive(Debug, Default)]
pub(super) struct Table {
    /// The region cache, which all readers share.
    regions: Mutex<Vec<Located>>,
    /// Timestamps of earlier queries.
    versions: Mutex<Vec<Timestamp>>,
}

#[derive(Clone, Copy, Debug)]
enum Query {
    /// `SELECT COUNT(*), SUM(balance) WHERE balance >= n`.
    Sum { at_least: i64 },
    /// `SELECT id, balance`, from the last row of each region to its first.
    Rows,
}

/// The rows of a result, each of two integers.
type Rows = Vec<[i64; 2]>;

impl Query {
    fn dag(self) -> Dag {
        let scan = Dag::table_scan(TABLE, &[(-1, Kind::Int), (BALANCE, Kind::Int)]);
        match self {
            Query::Sum { at_least } => scan
                .filter(call(AT_LEAST, vec![column(1), constant(Value::Int(at_least))]))
                .aggregate(vec![(Aggregate::Count, column(0)), (Aggregate::Sum, column(1))], Vec::new()),
            Query::Rows => scan.descending(),
        }
    }

    /// The result, from those of the regions in key order.
    fn merge(self, parts: Vec<Rows>) -> Rows {
        let all = parts.into_iter().rev().flatten();
        match self {
            Query::Sum { .. } => vec![all.fold([0, 0], |[count, sum], [more, part]| [count + more, sum + part])],
            Query::Rows => all.collect(),
        }
    }

    /// The result that these balances imply.
    fn expected(self, balances: &BTreeMap<i64, i64>) -> Rows {
        match self {
            Query::Sum { at_least } => {
                let kept = balances.values().filter(|balance| **balance >= at_least);
                vec![kept.fold([0, 0], |[count, sum], balance| [count + 1, sum + balance])]
            }
            Query::Rows => balances.iter().rev().map(|(account, balance)| [*account, *balance]).collect(),
        }
    }
}

impl Table {
    pub(super) async fn create(client: &Client) -> Result<(), Error> {
        let mut transaction = client.begin().await?;
        for account in accounts() {
            transaction.put(row_key(TABLE, account), row(EACH, 0))?;
        }
        transaction.commit().await.map(drop)
    }

    pub(super) async fn operate(&self, workloads: &Workloads, client: &Client, link: &ClientLink, random: &mut Random) {
        let outcome = match random.chance(600) {
            true => transfer(client, random).await,
            false => self.query(Reader { workloads, client, link }, random).await,
        };
        if let Err(error) = outcome {
            workloads.ended("table", &error);
        }
    }

    /// Reads every row, which resolves their locks.
    pub(super) async fn read_all(client: &Client) -> Result<(), Error> {
        balances(client, client.timestamp().await?).await.map(drop)
    }

    async fn query(&self, reader: Reader<'_>, random: &mut Random) -> Result<(), Error> {
        let earlier = random.pick(&self.versions.lock()).copied().filter(|_| random.chance(200));
        let version = match earlier {
            Some(version) => version,
            None => reader.client.timestamp().await?,
        };
        self.versions.lock().push(version);
        let query = match random.below(4) {
            0 => Query::Rows,
            1 => Query::Sum { at_least: EACH },
            _ => Query::Sum { at_least: 0 },
        };
        // So many ranges take a request to the read pool.
        let ranges = match random.chance(300) {
            true => accounts().map(|at| KeyRange { start: row_key(TABLE, at), end: row_key(TABLE, at + 1) }).collect(),
            false => vec![table_range(TABLE)],
        };
        let Some(parts) = self.ask_regions(reader, query, ranges, version).await? else { return Ok(()) };
        let (world, found) = (&reader.workloads.world, query.merge(parts));
        world.note(format_args!("{query:?} at {version}: {found:?}"));
        let sum: i64 = found.iter().map(|[_, balance]| balance).sum();
        if !matches!(query, Query::Sum { at_least: 1.. }) && sum != accounts().map(|_| EACH).sum::<i64>() {
            world.violate(RULE, format!("{query:?} at {version} finds a sum of {sum}: {found:?}"));
        }
        // Time for a transaction to commit below `version`, if the stores let it.
        tokio::time::sleep(random.millis(1, 200)).await;
        let expected = query.expected(&balances(reader.client, version).await?);
        if found != expected {
            world.violate(RULE, format!("{query:?} at {version} finds {found:?}, a scan {expected:?}"));
        }
        Ok(())
    }

    /// The results of the regions, in key order; `None` if the query was given up.
    async fn ask_regions(
        &self,
        Reader { workloads: Workloads { world, .. }, client, link }: Reader<'_>,
        query: Query,
        mut ranges: Vec<KeyRange>,
        version: Timestamp,
    ) -> Result<Option<Vec<Rows>>, Error> {
        let (mut parts, directory, mut tries) = (Vec::new(), NodesDirectory::new(world), 0);
        while let Some(first) = ranges.first() {
            let key = Key::encode(&first.start).into_encoded();
            let cached = self.regions.lock().iter().find(|it| it.region.range().contains(&key)).cloned();
            let located = match cached {
                Some(located) => Some(located),
                None => directory.region(&key).await.ok().flatten().inspect(|it| self.regions.lock().push(it.clone())),
            };
            if let Some((address, request, rest)) = located.and_then(|it| request(&it, query, &ranges, version)) {
                match tokio::time::timeout(TIMEOUT, link.coprocessor(&address, request)).await {
                    Ok(Ok(response)) if response.region_error.is_some() => {}
                    Ok(Ok(coprocessor::Response { locked: Some(lock), .. })) => {
                        client.get_at(&lock.key, version).await?;
                    }
                    Ok(Ok(response)) => {
                        match decode(&response) {
                            Ok(Some(part)) => parts.push(part),
                            Ok(None) => return Ok(None),
                            Err(reason) => world.violate("good requests are served", reason),
                        }
                        ranges = rest;
                        continue;
                    }
                    Ok(Err(RpcError::Refused(reason))) => world.violate("good requests are served", reason),
                    Ok(Err(_)) | Err(_) => {}
                }
            }
            self.regions.lock().retain(|it| !it.region.range().contains(&key));
            tries += 1;
            if tries == TRIES {
                return Ok(None);
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        Ok(Some(parts))
    }
}

/// One client's means to read.
#[derive(Clone, Copy)]
struct Reader<'a> {
    workloads: &'a Workloads,
    client: &'a Client,
    link: &'a ClientLink,
}

/// The address and request for the parts of `ranges` in one region, and the parts behind it.
fn request(
    Located { region, leader }: &Located,
    query: Query,
    ranges: &[KeyRange],
    version: Timestamp,
) -> Option<(String, Request, Vec<KeyRange>)> {
    let end = if region.end_key.is_empty() { table_range(TABLE).end } else { Key::first_from(&region.end_key) };
    let within = ranges.iter().filter(|range| range.start < end).map(|range| coprocessor::KeyRange {
        start: range.start.clone().into(),
        end: (&range.end).min(&end).clone().into(),
    });
    let behind = ranges.iter().filter(|range| range.end > end);
    let rest = behind.map(|range| KeyRange { start: (&range.start).max(&end).clone(), end: range.end.clone() });
    let peer = leader.or_else(|| region.peers.first().copied())?;
    let context =
        Context { region_id: region.id, region_epoch: region.region_epoch, peer: Some(peer), ..Default::default() };
    let request = Request {
        context: Some(context),
        tp: TYPE_DAG,
        data: query.dag().encode().into(),
        ranges: within.collect(),
        start_ts: version.0,
        ..Default::default()
    };
    Some((format!("store-{}", peer.store_id), request, rest.collect()))
}

/// The rows of a response; `None` if its timestamp cannot be read at.
fn decode(response: &coprocessor::Response) -> Result<Option<Rows>, String> {
    if !response.other_error.is_empty() {
        return match code_of(&response.other_error) {
            Some(ErrorCode::SnapshotTooOld | ErrorCode::TimestampInFuture) => Ok(None),
            _ => Err(response.other_error.clone()),
        };
    }
    let integers = |row: Vec<Value>| match row[..] {
        [Value::Int(first), Value::Int(second)] => Ok([first, second]),
        _ => Err(format!("a row is not two integers: {row:?}")),
    };
    rows(&response.data, 2)?.into_iter().map(integers).collect::<Result<_, _>>().map(Some)
}

fn accounts() -> impl Iterator<Item = i64> {
    0..ACCOUNTS.cast_signed()
}

fn row(balance: i64, note_bytes: usize) -> Vec<u8> {
    row_value(&[(BALANCE, Value::Int(balance)), (NOTE, Value::Bytes(vec![b'x'; note_bytes]))])
}

fn balance_in(row: &[u8]) -> Result<i64, Error> {
    match row_column(row, BALANCE, Kind::Int) {
        Ok(Value::Int(balance)) => Ok(balance),
        other => Err(Error::Protocol(format!("a row has no balance: {other:?}"))),
    }
}

/// Moves money. An account that is emptied has no row, and some rows are too long for their commit records.
async fn transfer(client: &Client, random: &mut Random) -> Result<(), Error> {
    let from = random.below(ACCOUNTS);
    let to = (from + random.between(1, ACCOUNTS - 1)) % ACCOUNTS;
    let [from, to] = [from, to].map(|account| row_key(TABLE, account.cast_signed()));
    let mut transaction = client.begin().await?;
    let found = transaction.batch_get([&from, &to]).await?;
    let balance = |key: &[u8]| found.get(key).map_or(Ok(0), |row| balance_in(row));
    let (source, target) = (balance(&from)?, balance(&to)?);
    let amount = source.min(random.between(1, 120).cast_signed());
    for (key, balance) in [(from, source - amount), (to, target + amount)] {
        match balance {
            0 => transaction.delete(key)?,
            _ => transaction.put(key, row(balance, if random.chance(150) { 300 } else { 0 }))?,
        }
    }
    transaction.commit().await.map(drop)
}

/// The balance of each account that has a row, by a scan.
async fn balances(client: &Client, version: Timestamp) -> Result<BTreeMap<i64, i64>, Error> {
    let KeyRange { start, end } = table_range(TABLE);
    let pairs: BTreeMap<_, _> = client.scan_at(ScanRange::new(start, end), 1_000, version).await?.into_iter().collect();
    let found = accounts().filter_map(|account| Some((account, pairs.get(&row_key(TABLE, account)[..])?)));
    found.map(|(account, row)| Ok((account, balance_in(row)?))).collect()
}
