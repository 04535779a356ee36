//! `nokv delete`: one key, or all keys with a prefix.
//! A prefix is read as of one timestamp and deleted in batches, so keys that are created meanwhile remain.

use bytes::Bytes;
use clap::{ArgGroup, Args};
use nokv_client::{Client, ScanRange};
use nokv_gateway::KeySet;
use nokv_server::doctor::words::counted;
use nokv_topology::KeyText;
use serde_json::json;

use super::key_set_args::KeySetArgs;
use super::write_command::{definite, refuse_reserved, written};
use crate::cli::cluster::placement_calls::said;
use crate::cli::connect::{ConnectArgs, Timestamps};
use crate::cli::consent::{ConsentArgs, Preview};
use crate::cli::exit::{Answer, Exit, Failure};

/// Keys of one transaction, and their bytes.
const BATCH_KEYS: usize = 1_000;
const BATCH_BYTES: usize = 256 << 10;
/// What the transactional keys of TiKV's keyspaces begin with, for ids below 65,536.
const KEYSPACES: &[u8] = b"x\0";

#[derive(Clone, Debug, Args)]
#[command(group = ArgGroup::new("which").required(true))]
pub(crate) struct DeleteArgs {
    /// Key, as plain text or as hex:6b6579
    #[arg(group = "which", conflicts_with = "dry_run")]
    key: Option<KeyText>,
    /// Delete all keys with this prefix, in several transactions
    #[arg(long, value_name = "PREFIX", group = "which")]
    prefix: Option<KeyText>,
    /// Delete all entries of the space or bucket, in several transactions
    #[arg(long, group = "which")]
    all: bool,
    /// Delete a raw key, which is separate from transactional keys
    #[arg(long, conflicts_with_all = ["space", "bucket", "prefix", "all"])]
    raw: bool,
    #[command(flatten)]
    keys: KeySetArgs,
    #[command(flatten)]
    consent: ConsentArgs,
    #[command(flatten)]
    pub(crate) connect: ConnectArgs,
}

pub(crate) fn run(args: &DeleteArgs) -> Result<Answer, Failure> {
    let Some(key) = &args.key else { return by_prefix(args) };
    let key = definite(key)?;
    if !args.raw && args.keys.is_plain() {
        refuse_reserved(&key)?;
    }
    let timestamps = if args.raw { Timestamps::NotNeeded } else { Timestamps::Needed };
    args.connect.with_client(timestamps, async |client: Client| {
        let commit_ts = if args.raw {
            client.raw_delete(key).await?;
            None
        } else if args.keys.bucket.is_some() {
            Some(args.keys.open(&client).await?.delete(&[key.into()]).await?)
        } else if let Some(space) = args.keys.in_space.open(&client).await? {
            Some(space.delete(key).await?)
        } else {
            Some(client.delete(key).await?)
        };
        Ok(written(args.connect.output.json, commit_ts))
    })
}

fn by_prefix(args: &DeleteArgs) -> Result<Answer, Failure> {
    let (prefix, json) = (args.keys.prefix(args.prefix.as_ref())?, args.connect.output.json);
    // An unset variable of a shell must not delete everything.
    if prefix.is_empty() && (!args.all || args.keys.is_plain()) {
        return Err(Failure::usage("specify a --prefix that is not empty, or --all with --space or --bucket"));
    }
    args.connect.with_client(Timestamps::Needed, async |client: Client| {
        let keys = args.keys.open(&client).await?;
        if args.keys.is_plain() && prefix == b"x" && !client.scan(ScanRange::prefix(KEYSPACES), 1).await?.is_empty() {
            let advice = "use a longer prefix; hex:7800 deletes the data of all keyspaces";
            return Err(Failure::refused("the prefix x includes the keyspaces of TiKV's clients").with_advice(advice));
        }
        if args.consent.shows_preview()
            && let Some(answer) = args.consent.confirm(&preview(args, &keys, prefix).await?, json)?
        {
            return Ok(answer);
        }
        let mut deleted = 0_usize;
        delete(&keys, prefix, &mut deleted).await.map_err(|failure| match (deleted, failure.exit) {
            (0, Exit::Error) => failure,
            _ => failure.after_change(format!(
                "at least {deleted} keys were deleted; remove the cause, then run the command again"
            )),
        })?;
        // Commits the secondary keys of the last batch, which readers would otherwise have to do.
        let _ = tokio::time::timeout(client.deadline(), client.drain()).await;
        Ok(said(json, format!("{} deleted", counted(deleted as u64, "key")), &json!({ "deleted": deleted })))
    })
}

async fn preview(args: &DeleteArgs, keys: &KeySet, prefix: &[u8]) -> Result<Preview, Failure> {
    let (mut count, mut ends) = (0_u64, None);
    let add = async |key: Bytes, _| {
        let [first, last] = ends.take().unwrap_or_else(|| [key.clone(), key.clone()]);
        (count, ends) = (count + 1, Some([Bytes::min(first, key.clone()), Bytes::max(last, key)]));
        Ok::<_, Failure>(())
    };
    keys.for_each(prefix, keys.client().timestamp().await?, true, add).await?;
    let which = args.prefix.as_ref().map_or("all keys".to_owned(), |prefix| format!("the keys with prefix {prefix}"));
    let place = if args.keys.is_plain() { String::new() } else { format!(" in {}", args.keys.name()) };
    let mut preview = args.connect.preview(format!("delete {which}{place}")).await?.0.item("keys", count);
    for (label, key) in ["first key", "last key"].into_iter().zip(ends.into_iter().flatten()) {
        keys.check_writable(key.clone()).await?;
        preview = preview.item(label, KeyText::from_bytes(key).to_string());
    }
    Ok(preview.harmless_if(count == 0))
}

async fn delete(keys: &KeySet, prefix: &[u8], deleted: &mut usize) -> Result<(), Failure> {
    let (mut batch, mut bytes, read_ts) = (Vec::new(), 0, keys.client().timestamp().await?);
    let add = async |key: Bytes, _| {
        if batch.len() == BATCH_KEYS || bytes >= BATCH_BYTES {
            keys.delete(&batch).await?;
            (*deleted, bytes) = (*deleted + batch.len(), 0);
            batch.clear();
        }
        bytes += key.len();
        // The key shares the memory of its page.
        batch.push(Bytes::copy_from_slice(&key));
        Ok::<_, Failure>(())
    };
    keys.for_each(prefix, read_ts, true, add).await?;
    if batch.is_empty() {
        keys.client().confirm_unchanged(read_ts).await?;
    } else {
        keys.delete(&batch).await?;
    }
    *deleted += batch.len();
    Ok(())
}
