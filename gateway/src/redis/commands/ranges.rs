//! Commands on a whole database. They read it page by page as of one moment; within `EXEC`, with what the commands
//! before them have changed.

use std::collections::BTreeMap;

use bytes::Bytes;
use nokv_client::{Pair, Result, ScanRange, Write};
use nokv_spaces::{Database, Value};

use super::entries::type_name;
use super::scripts::Memory;
use crate::limits::budget::{Budget, is_over_budget};
use crate::redis::connection::serve::Shared;
use crate::redis::exec::attempt::Attempt;
use crate::redis::exec::call::Call;
use crate::redis::protocol::glob::{literal_beginning, matches};
use crate::redis::protocol::number::integer;
use crate::redis::protocol::reply::Reply;

/// What is done with a database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Range {
    DbSize,
    FlushDb,
    FlushAll,
    Keys,
    Scan,
    RandomKey,
    /// The scripts that are remembered, of all databases.
    Scripts(Memory),
}

/// Rows that are read at once: first few, since values may be large, then more, up to so many bytes.
const ROWS_FIRST: usize = 32;
const ROWS_MAX: usize = 512;
const PAGE_BYTES: usize = 2 << 20;
/// Keys that one reply of `KEYS` has.
const KEYS_MAX: usize = 1_000_000;
/// Keys among which `RANDOMKEY` chooses.
const CHOICE_MAX: usize = 1_000;
/// Rows that a page of `SCAN` looks at, for each key that was asked for, and in all.
const ROWS_PER_KEY: usize = 10;
const SCAN_ROWS_MAX: usize = 10_000;

/// The rest of a range, and how much of it is read at once.
struct Pages {
    range: ScanRange,
    rows: usize,
}

/// An entry that is there.
struct Row {
    name: Bytes,
    type_name: &'static str,
}

impl Pages {
    fn new((start, end): (Bytes, Bytes)) -> Self {
        Self { range: ScanRange { start, end }, rows: ROWS_FIRST }
    }

    fn is_over(&self) -> bool {
        self.range.start >= self.range.end
    }
}

impl Shared {
    /// Runs a command by itself.
    pub(crate) async fn run_range(&self, range: Range, call: &Call) -> Result<Reply> {
        match range {
            Range::FlushDb | Range::FlushAll => self.flush(range, call).await,
            Range::Scripts(what) => self.remember(what, call).await,
            _ => Attempt::of_snapshot(self).await?.run_range(range, call).await,
        }
    }
}

impl Attempt<'_> {
    pub(crate) async fn run_range(&mut self, range: Range, call: &Call) -> Result<Reply> {
        match range {
            Range::Keys => self.keys(call).await,
            Range::DbSize => self.dbsize(call).await,
            Range::RandomKey => self.randomkey(call).await,
            Range::Scan => self.scan(call).await,
            Range::Scripts(what) => self.shared.remember(what, call).await,
            Range::FlushDb | Range::FlushAll => self.flush(range, call).await,
        }
    }

    /// The next rows of `pages`: at most `rows_max` committed ones, with the changes of this transaction.
    async fn page(&mut self, call: &Call, pages: &mut Pages, rows_max: usize) -> Result<Vec<Row>> {
        let rows = pages.rows.min(rows_max).max(1);
        let pairs = match self.read_range(pages.range.clone(), rows).await {
            Err(error) if rows > 1 && is_over_budget(&error) => {
                pages.rows = rows.div_ceil(8);
                return Ok(Vec::new());
            }
            pairs => pairs?,
        };
        let bytes: usize = pairs.iter().map(|(key, value)| key.len() + value.len()).sum();
        pages.rows = if bytes < PAGE_BYTES { (pages.rows * 2).min(ROWS_MAX) } else { (pages.rows / 2).max(1) };
        let last = pairs.last().filter(|_| pairs.len() == rows);
        let end = last.map_or_else(|| pages.range.end.clone(), |(last, _)| after_row(call.database, last));
        let page = ScanRange { start: std::mem::replace(&mut pages.range.start, end.clone()), end };
        let mut pairs: BTreeMap<Bytes, Bytes> = pairs.into_iter().collect();
        for change in self.view.changes_in(call.database, &page) {
            match change.write {
                Write::Put(value) => pairs.insert(change.key, value),
                Write::Delete | Write::Lock => pairs.remove(&change.key),
            };
        }
        Ok(pairs.into_iter().filter_map(|pair| self.row(call, pair)).collect())
    }

    fn row(&self, call: &Call, (key, bytes): Pair) -> Option<Row> {
        // A copy, because `key` keeps the whole response alive, with its values.
        let name = Bytes::copy_from_slice(&call.database.key_of(&key)?);
        let Ok(value) = Value::decode(&bytes) else {
            // Somebody has put it there; whoever reads it gets an error.
            return Some(Row { name, type_name: "unknown" });
        };
        (!value.has_expired(self.now())).then(|| Row { name, type_name: type_name(Some(&value)) })
    }

    async fn keys(&mut self, call: &Call) -> Result<Reply> {
        let Some(pattern) = call.args.get(1) else { return Ok(Reply::error("ERR syntax error")) };
        let mut pages = Pages::new(call.database.prefix_range(&literal_beginning(pattern)));
        let (mut keys, mut held) = (Vec::new(), Budget::held());
        while !pages.is_over() {
            let mut page = self.page(call, &mut pages, ROWS_MAX).await?;
            page.retain(|row| matches(pattern, &row.name));
            Budget::grow(&mut held, page.iter().map(|row| row.name.len()).sum()).await?;
            keys.extend(page.into_iter().map(|row| Reply::Bulk(row.name)));
            if keys.len() > KEYS_MAX {
                return Ok(Reply::error(format!("ERR more than {KEYS_MAX} keys match; use SCAN")));
            }
        }
        Ok(Reply::Array(keys))
    }

    async fn dbsize(&mut self, call: &Call) -> Result<Reply> {
        let mut pages = Pages::new(call.database.prefix_range(&[]));
        let mut count = 0;
        while !pages.is_over() {
            count += self.page(call, &mut pages, ROWS_MAX).await?.len();
        }
        Ok(Reply::length(count))
    }

    /// Chooses among the first keys, or if there are many, among those behind a random place.
    async fn randomkey(&mut self, call: &Call) -> Result<Reply> {
        let (start, end) = call.database.prefix_range(&[]);
        let mut chosen = self.some_rows(call, (start.clone(), end.clone())).await?;
        if chosen.len() >= CHOICE_MAX
            && let (Some(first), Some(last)) = (chosen.first(), self.last_name(call).await?)
        {
            let place = call.database.entry(&between(&first.name, &last));
            let behind = self.some_rows(call, (place, end)).await?;
            chosen = if behind.is_empty() { chosen } else { behind };
        }
        let place = fastrand::usize(..chosen.len().max(1));
        Ok(chosen.into_iter().nth(place).map_or(Reply::Nil, |row| Reply::Bulk(row.name)))
    }

    async fn some_rows(&mut self, call: &Call, range: (Bytes, Bytes)) -> Result<Vec<Row>> {
        let (mut pages, mut rows) = (Pages::new(range), Vec::new());
        while !pages.is_over() && rows.len() < CHOICE_MAX {
            rows.extend(self.page(call, &mut pages, ROWS_MAX).await?);
        }
        Ok(rows)
    }

    async fn last_name(&mut self, call: &Call) -> Result<Option<Bytes>> {
        let (start, end) = call.database.prefix_range(&[]);
        let last = self.shared.gateway.client().scan_reverse_at(start..end, 1, self.now()).await?;
        Ok(last.first().and_then(|(key, _)| name_of(call.database, key)))
    }

    async fn scan(&mut self, call: &Call) -> Result<Reply> {
        let options = match ScanOptions::parse(&call.args) {
            Ok(options) => options,
            Err(text) => return Ok(Reply::error(text)),
        };
        let (start, end) = call.database.prefix_range(&literal_beginning(options.pattern.unwrap_or_default()));
        let start = match options.cursor {
            0 => start,
            cursor => match self.shared.cursors.get(call.database, cursor) {
                Some(place) => place.max(start),
                None => return Ok(Reply::error("ERR invalid cursor")),
            },
        };
        let mut pages = Pages::new((start, end));
        let (mut looked_at, mut seen, mut found) = (0, 0, Vec::new());
        while !pages.is_over()
            && seen < options.count
            && looked_at < SCAN_ROWS_MAX.min(options.count.saturating_mul(ROWS_PER_KEY))
        {
            let asked = options.count - seen;
            looked_at += asked.min(pages.rows);
            let page = self.page(call, &mut pages, asked).await?;
            seen += page.len();
            let wanted = |row: &Row| {
                options.pattern.is_none_or(|pattern| matches(pattern, &row.name))
                    && options.type_name.is_none_or(|name| name.eq_ignore_ascii_case(row.type_name.as_bytes()))
            };
            found.extend(page.into_iter().filter(wanted).map(|row| Reply::Bulk(row.name)));
        }
        let cursor = if pages.is_over() { 0 } else { self.shared.cursors.put(call.database, pages.range.start) };
        Ok(Reply::Array(vec![Reply::text(cursor.to_string()), Reply::Array(found)]))
    }
}

/// Where a scan for entries continues after `row`. It skips the remaining elements of a collection.
pub(super) fn after_row(database: Database, row: &Bytes) -> Bytes {
    name_of(database, row).map_or_else(|| [row, &[0][..]].concat().into(), |name| database.behind(&name))
}

/// The key to which an entry or an element belongs.
fn name_of(database: Database, row: &Bytes) -> Option<Bytes> {
    database.key_of(row).or_else(|| Some(database.owner_of(row)?.0))
}

/// A random key between two.
fn between(first: &[u8], last: &[u8]) -> Vec<u8> {
    let common = first.iter().zip(last).take_while(|(one, other)| one == other).count();
    let byte = |key: &[u8]| key.get(common).copied().unwrap_or_default();
    let mut key = first.get(..common).unwrap_or_default().to_vec();
    key.push(fastrand::u8(byte(first).min(byte(last))..=byte(last)));
    key.extend(std::iter::repeat_with(|| fastrand::u8(..)).take(8));
    key
}

pub(crate) struct ScanOptions<'a> {
    pub(crate) cursor: u64,
    pub(crate) count: usize,
    pub(crate) pattern: Option<&'a [u8]>,
    pub(crate) type_name: Option<&'a [u8]>,
}

impl<'a> ScanOptions<'a> {
    /// The cursor and what follows, behind the first of `args`.
    pub(crate) fn parse(args: &'a [Bytes]) -> Result<Self, &'static str> {
        const SYNTAX: &str = "ERR syntax error";
        let [_, cursor, options @ ..] = args else { return Err(SYNTAX) };
        let cursor = std::str::from_utf8(cursor).ok().and_then(|text| text.parse().ok()).ok_or("ERR invalid cursor")?;
        let mut parsed = Self { cursor, count: 10, pattern: None, type_name: None };
        let (pairs, rest) = options.as_chunks();
        for [word, value] in pairs {
            match &word.to_ascii_lowercase()[..] {
                b"count" => {
                    let count = integer(value).ok_or("ERR value is not an integer or out of range")?;
                    parsed.count = usize::try_from(count).ok().filter(|count| *count > 0).ok_or(SYNTAX)?;
                }
                b"match" => parsed.pattern = Some(value),
                b"type" => parsed.type_name = Some(value),
                _ => return Err(SYNTAX),
            }
        }
        if rest.is_empty() { Ok(parsed) } else { Err(SYNTAX) }
    }
}
