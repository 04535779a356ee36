//! Which shard, region and nodes hold a key. The region directory is asked each time, not the client's cache.
//! The answer is for people and tools: a split or a move may outdate it at any moment.

use std::time::Duration;

use nokv_percolator::Key;

use super::Space;
use super::open::invalid;
use crate::client::Client;
use crate::error::Result;
use crate::routing::budget::Wait;

/// Where a key is stored, or would be; see [`Space::locate`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeyLocation {
    /// Its shard; `None` unless it is in a sharded space.
    pub shard: Option<u16>,
    /// Its region.
    pub region_id: u64,
    /// The replica that leads the region; `None` if that is not known.
    pub leader: Option<Replica>,
    /// All replicas of the region, the leader included.
    pub replicas: Vec<Replica>,
}

/// A node with a replica of a region.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Replica {
    /// The id of its store.
    pub store_id: u64,
    /// Its address; empty if the store has been removed.
    pub address: String,
}

impl Client {
    /// The region and the nodes that hold a plain key. The key need not exist.
    ///
    /// # Errors
    /// [`crate::Error::Unavailable`] at the deadline.
    pub async fn locate(&self, key: impl AsRef<[u8]>) -> Result<KeyLocation> {
        let (key, mut budget) = (Key::encode(key.as_ref()), self.budget("locate"));
        loop {
            budget.check()?;
            match tokio::time::timeout(budget.remaining(), self.look_up(&key)).await {
                Ok(Ok(location)) => return Ok(location),
                Ok(Err(reason)) => budget.note_unreachable(reason),
                Err(_) => return Err(budget.expired()),
            }
            budget.back_off(Wait::Oracle, Duration::ZERO).await?;
        }
    }

    async fn look_up(&self, key: &Key) -> Result<KeyLocation, String> {
        let directory = self.inner.router.directory();
        let located = directory.region(key.as_encoded()).await.map_err(|error| error.to_string())?;
        let located = located.ok_or("no region found for the key")?;
        let mut replicas = Vec::new();
        for store_id in located.region.peers.iter().map(|peer| peer.store_id).collect::<Vec<_>>() {
            let address = directory.address(store_id).await.map_err(|error| error.to_string())?;
            replicas.push(Replica { store_id, address: address.unwrap_or_default() });
        }
        let leader = located.leader.and_then(|leader| replicas.iter().find(|it| it.store_id == leader.store_id));
        Ok(KeyLocation { shard: None, region_id: located.region.id, leader: leader.cloned(), replicas })
    }
}

impl Space {
    /// The shard, the region and the nodes that hold `key`. The key need not exist.
    ///
    /// # Errors
    /// As [`Space::get`].
    pub async fn locate(&self, key: impl AsRef<[u8]>) -> Result<KeyLocation> {
        let whole_key = self.checked_key(key.as_ref())?;
        let shard = self.layout.shard_of(key.as_ref()).map_err(|error| invalid(&self.name, &error))?;
        self.check().await?;
        Ok(KeyLocation { shard, ..self.client.locate(whole_key).await? })
    }
}
