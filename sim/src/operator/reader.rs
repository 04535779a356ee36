//! A reader that keeps a copy of one tenant's keys from the change feed. It goes away and resumes from its position,
//! and reads all keys again only when it is told to.

use std::sync::Arc;
use std::time::Duration;

use nokv_client::{Change, ChangeEvent, Client, Error, ScanRange, Space, Timestamp};
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout_at};

use super::histories::Bookmark;
use super::model::{Pairs, Tenant};
use super::tenants::{entries, pairs_below, text};
use crate::random::Random;
use crate::world::World;

#[derive(Clone)]
pub(super) struct Reader {
    pub(super) tenant: Tenant,
    /// Its copy, as of a timestamp; `None` while it knows that this is out of date.
    pub(super) copy: Arc<Mutex<Option<(Timestamp, Pairs)>>>,
    client: Client,
}

impl Reader {
    pub(super) fn start(world: &Arc<World>, client: &Client, tenant: Tenant, tasks: &mut JoinSet<()>) -> Self {
        let reader = Reader { tenant, copy: Arc::default(), client: client.clone() };
        let (running, world, mut random) = (reader.clone(), world.clone(), world.random());
        tasks.spawn(async move {
            loop {
                let told = running.follow(&mut random).await;
                world.note(format_args!("the reader of {tenant:?} is told: {told:?}"));
                running.copy.lock().take_if(|_| !matches!(told, Ok(None)));
                sleep(Duration::from_secs(1)).await;
            }
        });
        reader
    }

    async fn scan(&self, prefix: &'static str, space: Option<&Space>, at: Timestamp) -> Result<Pairs, Error> {
        match space {
            Some(space) => entries(self.client.snapshot_of(at).space(space).iter()).await,
            None => Ok(pairs_below(prefix, self.client.scan_at(ScanRange::prefix(prefix), 100, at).await?)),
        }
    }

    /// Reads all keys before it subscribes or at its first position, and applies their changes until it is told.
    async fn follow(&self, random: &mut Random) -> Result<Option<ChangeEvent>, Error> {
        let (client, mut pairs) = (&self.client, None::<Pairs>);
        let mut bookmark = Bookmark(client.timestamp().await?, None);
        loop {
            let (prefix, space) = match self.tenant {
                Tenant::Space(name) => match client.existing_space(name).await {
                    Err(error) if error.is_retryable() => continue,
                    space => ("", space?),
                },
                Tenant::Prefix(prefix) => (prefix, None),
                _ => return Ok(None),
            };
            let feed = match &space {
                Some(space) => space.changes("", bookmark.0),
                None if !prefix.is_empty() => client.changes(ScanRange::prefix(prefix), bookmark.0),
                None => {
                    *self.copy.lock() = pairs.is_none().then(|| (bookmark.0, Pairs::new()));
                    return Ok(None);
                }
            };
            if pairs.is_none() && random.chance(500) {
                pairs = Some(self.scan(prefix, space.as_ref(), bookmark.0).await?);
            }
            let mut feed = bookmark.resume(feed).in_transactions(1 << 20);
            let leaves = Instant::now() + random.millis(1_000, 8_000);
            while let Ok(event) = timeout_at(leaves, feed.next()).await {
                match event {
                    Ok(ChangeEvent::Transaction(changes)) => {
                        pairs.iter_mut().for_each(|it| apply(it, prefix, &changes));
                        bookmark = Bookmark::of(&feed, bookmark.0);
                    }
                    Ok(ChangeEvent::Resolved(at)) => {
                        if pairs.is_none() {
                            pairs = Some(self.scan(prefix, space.as_ref(), at).await?);
                        }
                        bookmark = Bookmark::of(&feed, at);
                        *self.copy.lock() = Some(at).zip(pairs.clone());
                    }
                    Err(error) if error.is_retryable() => {}
                    told => return told.map(Some),
                }
            }
            drop((feed, self.copy.lock().take()));
            sleep(random.millis(0, 3_000)).await;
        }
    }
}

fn apply(pairs: &mut Pairs, prefix: &str, changes: &[Change]) {
    for change in changes {
        let key = text(&change.key.slice(prefix.len()..));
        match &change.value {
            Some(value) => pairs.insert(key, text(value)),
            None => pairs.remove(&key),
        };
    }
}
