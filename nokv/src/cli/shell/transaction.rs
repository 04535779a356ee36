//! `get`, `scan`, `put` and `delete` between `begin` and `commit`.
//! Writes stay in the client until the commit, so an open transaction holds no locks.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::time::Duration;

use clap::parser::ValueSource;
use clap::{ArgMatches, Id};
use nokv_client::{Client, Error, Isolation, Pair, ScanRange, Space, Timestamp, Transaction};
use nokv_topology::{KeyText, ValueText};

use crate::cli::args::Command;
use crate::cli::data::read_command::{ScanArgs, value_answer};
use crate::cli::data::space_command::not_found;
use crate::cli::data::txn_command::{Committed, read, with_typed_key};
use crate::cli::data::write_command::{definite, refuse_reserved, written};
use crate::cli::exit::{Answer, Failure};

/// The arguments of each statement that a transaction supports. Any other argument is rejected, so that a new flag of
/// a command is never silently ignored.
const SUPPORTED: [(&str, &[&str]); 4] = [
    ("get", &["key", "bytes"]),
    ("scan", &["start", "end", "prefix", "limit", "reverse", "keys_only"]),
    ("put", &["key", "value", "ttl"]),
    ("delete", &["key"]),
];
const SUPPORTED_BY_ALL: [&str; 2] = ["space", "json"];

pub(super) struct OpenTransaction {
    transaction: Transaction,
    /// The spaces that the statements have named.
    spaces: BTreeMap<String, Space>,
    writes: usize,
}

impl OpenTransaction {
    pub(super) async fn begin(client: Client, isolation: Isolation) -> Result<Self, Failure> {
        let transaction = client.with_isolation(isolation).begin().await?;
        Ok(OpenTransaction { transaction, spaces: BTreeMap::new(), writes: 0 })
    }

    pub(super) fn start_ts(&self) -> Timestamp {
        self.transaction.start_ts()
    }

    /// Runs `command`, which was parsed from `matches`.
    pub(super) async fn run(
        &mut self,
        client: Client,
        command: &Command,
        matches: &ArgMatches,
    ) -> Result<Answer, Failure> {
        let arguments = supported_arguments(matches)?;
        let space = match arguments.get_one::<String>("space") {
            Some(name) => Some(self.open_space(&client, name).await?),
            None => None,
        };
        if let Command::Scan(args) = command {
            return Ok(args.answer(self.scan(args, space.as_ref()).await?));
        }
        let typed_key = arguments.get_one::<KeyText>("key").ok_or_else(|| Failure::usage("the key is missing"))?;
        let key = definite(typed_key)?;
        if let Command::Get(_) = command {
            let found = read(&mut self.transaction, space.as_ref(), &key).await?;
            return Ok(value_answer(typed_key, found, arguments.get_flag("bytes"), command.json()));
        }
        if space.is_none() {
            refuse_reserved(&key)?;
        }
        match (command, &space) {
            (Command::Put(_), _) => self.put(key, arguments, space.as_ref())?,
            (_, None) => self.transaction.delete(key)?,
            (_, Some(space)) => self.transaction.space(space).delete(key)?,
        }
        self.writes += 1;
        Ok(written(command.json(), None))
    }

    pub(super) async fn commit(self, json: bool) -> Result<Answer, Failure> {
        let start_ts = Some(self.start_ts());
        match self.transaction.commit().await {
            Ok(commit_ts) => {
                let committed = Committed { start_ts, commit_ts, reads: Vec::new(), writes: self.writes };
                Ok(if json { committed.json() } else { committed.text() })
            }
            Err(error @ Error::Aborted { .. }) => {
                let error =
                    self.spaces.values().fold(error, |error, space| with_typed_key(error, Some(space.layout())));
                Err(Failure::from(error).with_advice("the transaction was rolled back; repeat it from `begin`"))
            }
            Err(error) => Err(error.into()),
        }
    }

    async fn open_space(&mut self, client: &Client, name: &str) -> Result<Space, Failure> {
        if let Some(space) = self.spaces.get(name) {
            return Ok(space.clone());
        }
        let space = client.existing_space(name).await?.ok_or_else(|| not_found(name))?;
        self.spaces.insert(name.to_owned(), space.clone());
        Ok(space)
    }

    fn put(&mut self, key: Vec<u8>, arguments: &ArgMatches, space: Option<&Space>) -> Result<(), Failure> {
        let value = arguments.get_one::<ValueText>("value").ok_or_else(|| Failure::usage("the value is missing"))?;
        let value = value.clone().into_bytes();
        match (space, arguments.get_one("ttl").copied().map(Duration::from_secs)) {
            (None, _) => self.transaction.put(key, value)?,
            (Some(space), None) => self.transaction.space(space).put(key, value)?,
            (Some(space), Some(ttl)) => self.transaction.space(space).put_with_ttl(key, value, ttl)?,
        }
        Ok(())
    }

    async fn scan(&mut self, args: &ScanArgs, space: Option<&Space>) -> Result<Vec<Pair>, Failure> {
        let (range, limit) = (args.range()?, args.limit as usize + 1);
        let Some(space) = space else {
            let (mut parts, mut pairs) = (range.without_reserved(), Vec::new());
            if args.reverse {
                parts.reverse();
            }
            for part in parts {
                pairs.extend(match args.reverse {
                    false => self.transaction.scan(part, limit - pairs.len()).await?,
                    true => self.transaction.scan_reverse(part, limit - pairs.len()).await?,
                });
            }
            return Ok(pairs);
        };
        let ScanRange { start, end } = range;
        let bounds = (Bound::Included(start), if end.is_empty() { Bound::Unbounded } else { Bound::Excluded(end) });
        Ok(match args.reverse {
            false => self.transaction.space(space).scan(bounds, limit).await?,
            true => self.transaction.space(space).scan_reverse(bounds, limit).await?,
        })
    }
}

/// The arguments of the statement, unless a transaction does not support the statement or one of its flags.
fn supported_arguments(matches: &ArgMatches) -> Result<&ArgMatches, Failure> {
    let unsupported = |what: &str| Failure::usage(format!("`{what}` cannot be used in a transaction"));
    let (name, arguments) = matches.subcommand().unwrap_or(("", matches));
    let (_, supported) = SUPPORTED.iter().find(|(statement, _)| *statement == name).ok_or_else(|| unsupported(name))?;
    // The matches also list the groups of arguments, whose values are ids.
    let is_flag = |id: &&str| !matches!(arguments.try_get_one::<Id>(id), Ok(Some(_)));
    let is_given = |id: &&str| arguments.value_source(id) == Some(ValueSource::CommandLine);
    let mut given = arguments.ids().map(Id::as_str).filter(is_flag).filter(is_given);
    match given.find(|id| !supported.contains(id) && !SUPPORTED_BY_ALL.contains(id)) {
        Some(id) => Err(unsupported(&format!("{name} --{}", id.replace('_', "-")))),
        None => Ok(arguments),
    }
}
