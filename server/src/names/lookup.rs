//! Reads the directory with the node's own permissions.
//! It is ordered by name, so ids are found by a scan: only of the parts in question, and only until all are found.

use std::collections::BTreeSet;

use bytes::Bytes;
use nokv_client::{Client, ScanRange, Snapshot};
use nokv_proto::nokvpb::{FindSpaceResponse, SpaceName};
use nokv_spaces::{AccountId, Directory, Kind, Space};
use tonic::Status;

use super::grant::{NAME_CHARS_MAX, Target};

/// The names of those spaces, buckets and Redis databases that have one.
pub async fn names_of(client: &Client, spaces: &BTreeSet<Space>) -> Result<Vec<SpaceName>, Status> {
    if spaces.is_empty() {
        return Ok(Vec::new());
    }
    let snapshot = client.past_fence().snapshot().await.map_err(unreadable)?;
    let parts = spaces.iter().filter(|it| it.account != AccountId::NONE).map(|it| it.account.part());
    let accounts = search(&snapshot, parts.collect()).await?;
    let mut names = search(&snapshot, spaces.clone()).await?;
    names.retain_mut(|name| match AccountId::of_key(&name.prefix) {
        AccountId::NONE => true,
        id => {
            let account = accounts.iter().find(|it| AccountId::of_key(&it.prefix) == id);
            account.inspect(|account| name.account.clone_from(&account.name)).is_some()
        }
    });
    Ok(names)
}

async fn search(snapshot: &Snapshot, mut wanted: BTreeSet<Space>) -> Result<Vec<SpaceName>, Status> {
    let mut names = Vec::new();
    while let Some(&Space { account: part, kind, .. }) = wanted.first() {
        let (directory, is_here) = (Directory::of(part, kind), |it: &Space| (it.account, it.kind) == (part, kind));
        let (start, end) = if kind == Kind::Space { Directory::all_spaces(part) } else { directory.names() };
        let mut records = snapshot.scan_stream(ScanRange { start, end });
        while wanted.first().is_some_and(is_here)
            && let Some((key, record)) = records.next().await.transpose().map_err(unreadable)?
        {
            // No client opens a record that is invalid, so it names nothing.
            if let Ok((space, options)) = directory.space_with_options(&record)
                && let Some((account, name)) = Directory::account_and_name(&key)
                && wanted.remove(&space)
            {
                let [account, name] = [account, name].map(|it| it.chars().take(NAME_CHARS_MAX).collect());
                names.push(SpaceName { prefix: space.key(&[]), account, name, is_sharded: options.sharding.is_some() });
            }
        }
        wanted.retain(|it| !is_here(it));
    }
    Ok(names)
}

pub(super) async fn find(client: &Client, target: &Target) -> Result<FindSpaceResponse, Status> {
    let snapshot = client.past_fence().snapshot().await.map_err(unreadable)?;
    let mut own = AccountId::NONE;
    if !target.account.is_empty() {
        let part = read(&snapshot, Directory::ACCOUNTS, Directory::ACCOUNTS.key(&target.account)).await?;
        own = part.map_or(own, |part| AccountId(part.id.0));
    }
    for part in [own, AccountId::NONE] {
        if let Some(space) = read(&snapshot, Directory::of(part, Kind::Space), target.key_in(part)).await? {
            return Ok(FindSpaceResponse { prefix: space.key(&[]), account_id: own.0 });
        }
    }
    Ok(FindSpaceResponse::default())
}

async fn read(snapshot: &Snapshot, directory: Directory<'static>, key: Bytes) -> Result<Option<Space>, Status> {
    let Some(record) = snapshot.get(key).await.map_err(unreadable)? else { return Ok(None) };
    let (space, _) = directory.space_with_options(&record).map_err(|it| Status::failed_precondition(it.to_string()))?;
    Ok(Some(space))
}

/// The error's own message may quote a key that the caller may not read.
fn unreadable(error: nokv_client::Error) -> Status {
    Status::failed_precondition(error.code().meaning().to_lowercase())
}
