//! Tells the scheduler which sharded spaces exist. The directory of spaces is the only record of them: the leader reads
//! all of it when it is elected and then periodically, and one name at once when a client has created a space.
//!
//! So spaces that arrive by a restore or by replication are spread like any others, and a caller needs no right: it
//! cannot have anything split that the directory does not name.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use nokv_client::{Client, ScanRange, Snapshot};
use nokv_engine::Engine;
use nokv_percolator::Key;
use nokv_placement::schedule::ShardedSpace;
use nokv_proto::version::Feature;
use nokv_spaces::{AccountId, Directory, Kind, Layout};
use slog::{debug, warn};
use tokio::time::{Instant, sleep};
use tonic::Status;

use super::leader_state::LeaderState;
use crate::placement::Placement;

/// How often a node checks whether it has become the leader.
const LOOK: Duration = Duration::from_secs(5);
/// The shortest pause between two readings of the directory.
const PAUSE_MIN: Duration = Duration::from_secs(60);
/// With many accounts the pause is this many times as long as a reading.
const PAUSE_FACTOR: u32 = 20;
/// More than any key of the directory has.
const KEY_BYTES_MAX: usize = 64 << 10;

/// Runs for ever; does something only while this node leads placement.
pub async fn keep_shards<E: Engine>(placement: Placement<E>, client: Client) {
    let client = placement.inner.directory_reader.get_or_init(|| client);
    let mut next: Option<(u64, Instant)> = None;
    loop {
        sleep(LOOK).await;
        let known = |leader: &mut LeaderState| {
            let known = leader.scheduler.sharded_spaces().cloned().collect();
            leader.durable_version.enables(Feature::Sharding).then_some((leader.term, known))
        };
        let Ok(Some((term, known))) = placement.look(known) else {
            next = None;
            continue;
        };
        if next.is_some_and(|(of_term, due)| of_term == term && Instant::now() < due) {
            continue;
        }
        let began = Instant::now();
        match placement.read_directory(client, known).await {
            Ok(()) => next = Some((term, Instant::now() + PAUSE_MIN.max(began.elapsed() * PAUSE_FACTOR))),
            Err(error) => debug!(placement.inner.log, "failed to list sharded spaces; will retry"; "why" => %error),
        }
    }
}

impl<E: Engine> Placement<E> {
    /// Adds the sharded spaces of all accounts, and removes those that are `missing` from a complete reading. These
    /// must have been known before it began: others may be newer than its snapshot.
    async fn read_directory(&self, client: &Client, mut missing: BTreeSet<Bytes>) -> nokv_client::Result<()> {
        let snapshot = client.snapshot().await?;
        let (start, end) = Directory::ACCOUNTS.names();
        let mut accounts = snapshot.scan_stream(ScanRange { start, end });
        let mut outcome = self.read_part(&snapshot, AccountId::NONE, &mut missing).await;
        while let Some((_, record)) = accounts.next().await.transpose()? {
            if let Ok(part) = Directory::ACCOUNTS.space(&record) {
                outcome = outcome.and(self.read_part(&snapshot, AccountId(part.id.0), &mut missing).await);
            }
        }
        outcome?;
        // The next leader begins without any.
        let _ = self.look(|leader| missing.iter().for_each(|start| leader.scheduler.remove_sharded_space(start)));
        Ok(())
    }

    /// An account's user can write anything to its directory, so only a page of it is held.
    async fn read_part(
        &self,
        snapshot: &Snapshot,
        part: AccountId,
        missing: &mut BTreeSet<Bytes>,
    ) -> nokv_client::Result<()> {
        let (start, end) = Directory::all_spaces(part);
        let (mut names, mut left_out) = (snapshot.scan_stream(ScanRange { start, end }), 0);
        while let Some((_, record)) = names.next().await.transpose()? {
            let Some(space) = sharded_space(part, &record) else { continue };
            missing.remove(space.bounds.first().map_or(&[][..], |start| start));
            left_out += u64::from(matches!(self.look(|leader| leader.scheduler.add_sharded_space(&space)), Ok(false)));
        }
        if left_out > 0 {
            warn!(self.inner.log, "too many sharded spaces: some are split only by size and load";
                "account" => part.0, "spaces" => left_out);
        }
        Ok(())
    }

    /// Has the space with this directory key split and spread, if it is sharded. True while splits are missing.
    pub(crate) async fn spread_space(&self, directory_key: Bytes) -> Result<bool, Status> {
        self.look(|_| ())?;
        if directory_key.len() > KEY_BYTES_MAX || !is_name(&directory_key) {
            return Err(Status::invalid_argument("the key is not that of a space's name"));
        }
        let client = self.inner.directory_reader.get().ok_or_else(|| Status::unavailable("the node is starting"))?;
        // The caller may not be allowed to learn anything of this key, so the reason is not passed on.
        let record = client.get(&directory_key).await.map_err(|_| Status::aborted("failed to read the directory"))?;
        let part = AccountId::of_key(&directory_key);
        let Some(space) = record.and_then(|record| sharded_space(part, &record)) else { return Ok(false) };
        let now_ms = self.now_ms();
        let steps = self.look(|leader| {
            let LeaderState { scheduler, state, .. } = leader;
            let lacks_splits = scheduler.add_sharded_space(&space) && !space.is_split(state);
            let steps = lacks_splits.then(|| scheduler.split_shards(state, &space, now_ms));
            steps.map(|steps| leader.responses(steps))
        })?;
        Ok(steps.map(|steps| self.push(steps)).is_some())
    }
}

fn is_name(key: &Bytes) -> bool {
    let (start, end) = Directory::all_spaces(AccountId::of_key(key));
    (start..end).contains(key)
}

/// The space of a directory record, if it is sharded. Its name is left out of operators, because it is a user's key.
fn sharded_space(part: AccountId, record: &Bytes) -> Option<ShardedSpace> {
    let (space, options) = Directory::of(part, Kind::Space).space_with_options(record).ok()?;
    let mut keys = Layout { space, sharding: Some(options.sharding?) }.split_keys();
    // Where the space before it ends, so that no empty region lies between them.
    *keys.first_mut()? = space.key(&[]);
    let account = if part == AccountId::NONE { String::new() } else { format!(" of account {}", part.0) };
    let bounds = keys.iter().map(|key| Key::encode(key).into_encoded()).collect();
    Some(ShardedSpace { name: format!("space {}{account}", space.id.0), account: part.0, bounds })
}
