//! `nokv put`: one key, in a transaction of its own, or raw.
//!
//! The answer is printed only once the write is acknowledged; an outcome that cannot be known is exit code 3.

use std::io::Read as _;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use nokv_client::{Client, Timestamp, is_reserved};
use nokv_gateway::Script;
use nokv_topology::{KeyText, ValueText};
use serde_json::json;

use super::key_set_args::KeySetArgs;
use crate::cli::connect::{ConnectArgs, Timestamps};
use crate::cli::exit::{Answer, Failure};
use crate::cli::moment::date_of;

/// No value that a store takes is larger; a file beyond it is not read to its end.
const FILE_BYTES_MAX: u64 = 256 << 20;

#[derive(Clone, Debug, Args)]
pub(crate) struct PutArgs {
    /// Key, as plain text or as hex:6b6579
    key: KeyText,
    /// Value, as plain text or as hex:76616c7565
    #[arg(required_unless_present = "value_file")]
    value: Option<ValueText>,
    /// File whose exact bytes are the value; - for standard input
    #[arg(long, value_name = "FILE", conflicts_with = "value")]
    value_file: Option<PathBuf>,
    /// Time to live of an entry in a space or a bucket
    #[arg(long, value_name = "SECONDS", requires = "key_set", conflicts_with = "raw",
          value_parser = clap::value_parser!(u64).range(1..))]
    ttl: Option<u64>,
    #[command(flatten)]
    kind: KindArgs,
    #[command(flatten)]
    pub(crate) connect: ConnectArgs,
}

#[derive(Clone, Debug, Args)]
struct KindArgs {
    /// Write a raw key: non-transactional, unversioned and separate from transactional keys
    #[arg(long, conflicts_with_all = ["space", "bucket"])]
    raw: bool,
    #[command(flatten)]
    keys: KeySetArgs,
}

impl KindArgs {
    fn timestamps(&self) -> Timestamps {
        if self.raw { Timestamps::NotNeeded } else { Timestamps::Needed }
    }

    /// The key to write.
    fn key(&self, key: &KeyText) -> Result<Vec<u8>, Failure> {
        let key = definite(key)?;
        if !self.raw && self.keys.is_plain() {
            refuse_reserved(&key)?;
        }
        Ok(key)
    }
}

pub(crate) fn put(args: &PutArgs) -> Result<Answer, Failure> {
    let key = args.kind.key(&args.key)?;
    let value = match (&args.value, &args.value_file) {
        (Some(value), _) => value.clone().into_bytes(),
        (None, Some(path)) => read_value(path)?,
        (None, None) => return Err(Failure::usage("missing value: specify VALUE or --value-file")),
    };
    args.connect.with_client(args.kind.timestamps(), async |client: Client| {
        let commit_ts = if args.kind.raw {
            client.raw_put(key, value).await?;
            None
        } else if args.kind.keys.bucket.is_some() {
            let mut script = Script::default();
            script.put(key.into(), value.into(), args.ttl.map(Duration::from_secs));
            Some(args.kind.keys.open(&client).await?.run(script).await?.commit_ts)
        } else if let Some(space) = args.kind.keys.in_space.open(&client).await? {
            Some(match args.ttl {
                Some(seconds) => space.put_with_ttl(key, value, Duration::from_secs(seconds)).await?,
                None => space.put(key, value).await?,
            })
        } else {
            Some(client.put(key, value).await?)
        };
        Ok(written(args.connect.output.json, commit_ts))
    })
}

pub(crate) fn written(json: bool, commit_ts: Option<Timestamp>) -> Answer {
    match (json, commit_ts) {
        (true, commit_ts) => Answer::json(&json!({ "ok": true, "commit_ts": commit_ts.map(|ts| ts.0) })),
        (false, Some(ts)) => Answer::ok(format!("ok commit_ts {ts} {}\n", date_of(ts.0))),
        (false, None) => Answer::ok("ok\n"),
    }
}

/// A key that names one, and not a bound.
pub(crate) fn definite(key: &KeyText) -> Result<Vec<u8>, Failure> {
    key.clone().into_key().map_err(|error| Failure::usage(error.to_string()))
}

/// Refuses to write where a changed byte may lose a whole space.
pub(crate) fn refuse_reserved(key: &[u8]) -> Result<(), Failure> {
    if !is_reserved(key) {
        return Ok(());
    }
    let key = KeyText::from_bytes(key);
    Err(Failure::usage(format!(
        "{key} is reserved: keys from hex:ff4e4b on belong to spaces and gateway databases; change it with \
         --space or --bucket, or through the gateway"
    )))
}

fn read_value(path: &PathBuf) -> Result<Vec<u8>, Failure> {
    let mut value = Vec::new();
    let read = if path.as_os_str() == "-" {
        std::io::stdin().lock().take(FILE_BYTES_MAX + 1).read_to_end(&mut value)
    } else {
        std::fs::File::open(path).and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut value))
    };
    read.map_err(|error| Failure::error(format!("cannot read the value from {}: {error}", path.display())))?;
    if value.len() as u64 > FILE_BYTES_MAX {
        let path = path.display();
        return Err(Failure::error(format!("{path} exceeds the maximum value size of {FILE_BYTES_MAX} bytes")));
    }
    Ok(value)
}
