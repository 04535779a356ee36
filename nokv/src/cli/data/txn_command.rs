//! `nokv txn`: the steps of a script in one transaction, committed at once or not at all.
//!
//! Reads follow `--isolation` and see the script's own earlier writes; they are printed only once the commit is known.

use std::io::Read as _;

use bytes::Bytes;
use clap::Args;
use nokv_client::{AbortReason, Client, Error, Isolation, Space, Timestamp, Transaction, saved_text};
use nokv_proto::errors::{ErrorCode, tag};
use nokv_spaces::Layout;
use nokv_topology::{KeyText, ValueText};
use serde_json::json;

use super::bucket_txn;
use super::key_set_args::KeySetArgs;
use super::read_command::with_base64;
use super::txn_script::{Expected, Step, from_arguments, from_lines};
use super::write_command::refuse_reserved;
use crate::cli::connect::{ConnectArgs, Timestamps};
use crate::cli::exit::{Answer, Failure};
use crate::cli::moment::date_of;

/// The longest script on standard input.
const SCRIPT_BYTES_MAX: u64 = 256 << 20;

/// For the end of `nokv txn --help`.
const OPERATIONS: &str = "\
Operations:
  put KEY VALUE        set a key
  get KEY              read a key, including the transaction's earlier writes
  delete KEY           delete a key
  require KEY VALUE    write nothing, and exit with 1, unless the key has this value
  require-present KEY  the same unless the key exists
  require-absent KEY   the same if the key exists

A transaction with a condition is serializable, so the condition still holds when it commits.
The transaction begins when all operations have been read; the results of `get` are printed after the commit.

Examples:
  nokv txn --addr 127.0.0.1:20160 put alice 90 -- put bob 110 -- get carol
  nokv txn --addr 127.0.0.1:20160 < script    # one operation per line; # starts a comment, \"a b\" is one word";

/// Arguments of `nokv txn`; [`OPERATIONS`] describes the syntax.
#[derive(Clone, Debug, Args)]
#[command(after_help = OPERATIONS)]
pub(crate) struct TxnArgs {
    #[command(flatten)]
    pub(crate) connect: ConnectArgs,
    /// Isolation level: read-committed, snapshot or serializable. read-uncommitted is an alias of the first, and
    /// repeatable-read of the second. A transaction in a bucket is always serializable
    #[arg(long, value_name = "LEVEL", default_value_t)]
    isolation: Isolation,
    #[command(flatten)]
    keys: KeySetArgs,
    /// Operations, separated by `--`; if omitted, they are read from standard input, one per line
    #[arg(trailing_var_arg = true, value_name = "OPERATION")]
    script: Vec<String>,
}

/// The result of a transaction that has committed.
pub(crate) struct Committed {
    /// `None` in a bucket, where a transaction may take several attempts.
    pub(crate) start_ts: Option<Timestamp>,
    /// The start timestamp where nothing was written.
    pub(crate) commit_ts: Timestamp,
    pub(crate) reads: Vec<(KeyText, Option<ValueText>)>,
    pub(crate) writes: usize,
}

pub(crate) fn run(args: &TxnArgs) -> Result<Answer, Failure> {
    let script = if args.script.is_empty() { from_lines(&read_script()?) } else { from_arguments(&args.script) };
    let steps = script.map_err(|error| Failure::usage(error.to_string()))?;
    for step in &steps {
        if let Step::Put(key, _) | Step::Delete(key) = step
            && args.keys.is_plain()
        {
            refuse_reserved(key)?;
        }
    }
    if steps.is_empty() {
        return Err(Failure::usage("the transaction is empty; example: nokv txn … put a 1 -- delete b"));
    }
    let has_condition = steps.iter().any(|step| matches!(step, Step::Require(..)));
    let isolation = if has_condition { Isolation::Serializable } else { args.isolation };
    args.connect.with_client(Timestamps::Needed, async |client: Client| {
        let committed = if args.keys.bucket.is_some() {
            bucket_txn::execute(&args.keys.open(&client).await?, steps).await?
        } else {
            let space = args.keys.in_space.open(&client).await?;
            execute(&client.with_isolation(isolation), space.as_ref(), steps).await?
        };
        Ok(if args.connect.output.json { committed.json() } else { committed.text() })
    })
}

async fn execute(client: &Client, space: Option<&Space>, steps: Vec<Step>) -> Result<Committed, Failure> {
    let mut transaction = client.begin().await?;
    let start_ts = transaction.start_ts();
    let mut reads = Vec::new();
    let mut writes = 0;
    for step in steps {
        match (step, space) {
            (Step::Put(key, value), None) => transaction.put(key, value)?,
            (Step::Put(key, value), Some(space)) => transaction.space(space).put(key, value)?,
            (Step::Delete(key), None) => transaction.delete(key)?,
            (Step::Delete(key), Some(space)) => transaction.space(space).delete(key)?,
            (Step::Require(key, expected), _) => {
                let found = read(&mut transaction, space, &key).await?;
                check_condition(&key, &expected, found.as_deref())?;
                continue;
            }
            (Step::Get(key), _) => {
                let value = read(&mut transaction, space, &key).await?;
                reads.push((KeyText::from_bytes(key), value.map(|bytes| ValueText::from_bytes(bytes.as_ref()))));
                continue;
            }
        }
        writes += 1;
    }
    let commit_ts = transaction.commit().await.map_err(|error| with_typed_key(error, space.map(Space::layout)))?;
    Ok(Committed { start_ts: Some(start_ts), commit_ts, reads, writes })
}

/// Fails unless the value `found` of `key` meets a condition.
pub(super) fn check_condition(key: &[u8], expected: &Expected, found: Option<&[u8]>) -> Result<(), Failure> {
    let Some(violation) = expected.violation(found) else { return Ok(()) };
    let text = format!("condition failed: {} {violation}", KeyText::from_bytes(key));
    let failure = Failure::error(tag(ErrorCode::Refused, text)).with_advice("nothing was written");
    Err(Failure { reason: Some("condition_failed"), ..failure })
}

pub(crate) async fn read(
    transaction: &mut Transaction,
    space: Option<&Space>,
    key: &[u8],
) -> Result<Option<Bytes>, Error> {
    match space {
        Some(space) => transaction.space(space).get(key).await,
        None => transaction.get(key).await,
    }
}

/// An abort names the stored key, which in a space has a prefix.
pub(crate) fn with_typed_key(mut error: Error, layout: Option<&Layout>) -> Error {
    if let Error::Aborted { reason: AbortReason::Conflict { key, .. } | AbortReason::Locked { key, .. }, .. } =
        &mut error
        && let Some(typed) = layout.and_then(|layout| layout.strip(key))
    {
        *key = typed;
    }
    error
}

impl Committed {
    pub(crate) fn json(&self) -> Answer {
        let reads: Vec<_> =
            self.reads.iter().map(|(key, value)| with_base64(json!({ "key": key, "value": value }))).collect();
        let (start_ts, commit_ts) = (self.start_ts.map(|ts| ts.0), self.commit_ts.0);
        Answer::json(&json!({ "start_ts": start_ts, "commit_ts": commit_ts, "writes": self.writes, "reads": reads }))
    }

    pub(crate) fn text(&self) -> Answer {
        let mut text = String::new();
        let mut missing = Vec::new();
        for (key, value) in &self.reads {
            match value {
                Some(value) => text.push_str(&format!("{key}\t{value}\n")),
                None => missing.push(format!("{key}: no such key")),
            }
        }
        let (commit_ts, writes) = (self.commit_ts, self.writes);
        let start = self.start_ts.map(|ts| format!(" start_ts {ts}")).unwrap_or_default();
        let date = date_of(commit_ts.0);
        text.push_str(&format!("committed{start} commit_ts {commit_ts} writes {writes} at {date}\n"));
        let answer = Answer::ok(text);
        if missing.is_empty() { answer } else { answer.with_note(missing.join("; ")) }
    }
}

fn read_script() -> Result<String, Failure> {
    let mut bytes = Vec::new();
    let read = std::io::stdin().lock().take(SCRIPT_BYTES_MAX + 1).read_to_end(&mut bytes);
    read.map_err(|error| Failure::error(format!("cannot read the script from standard input: {error}")))?;
    if bytes.len() as u64 > SCRIPT_BYTES_MAX {
        return Err(Failure::usage(format!("the script is longer than {SCRIPT_BYTES_MAX} bytes")));
    }
    saved_text(&bytes).map_err(|not_text| Failure::usage(format!("invalid script on standard input: {not_text}")))
}

#[cfg(test)]
mod tests {
    use nokv_client::Sharding;
    use nokv_spaces::{AccountId, Kind, SpaceId};

    use super::*;

    #[test]
    fn a_write_conflict_in_a_space_names_the_key_as_it_was_typed() {
        let space = nokv_spaces::Space { account: AccountId::NONE, kind: Kind::Space, id: SpaceId(2) };
        let layout = Layout { space, sharding: Some(Sharding::hash()) };
        let reason = AbortReason::Conflict { key: layout.key(b"k17").unwrap(), by: Timestamp(1) };
        let error = with_typed_key(Error::Aborted { start_ts: Timestamp(2), reason }, Some(&layout));
        assert!(error.to_string().contains("key k17 was written"), "{error}");
    }
}
