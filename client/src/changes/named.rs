//! Named feeds. The position of one is a service safe point in placement, so the changes after it stay readable while
//! the consumer is away.

use std::time::Duration;

use nokv_percolator::Timestamp;
use nokv_proto::history::Cause;
use nokv_proto::nokvpb::GetFeedRequest;
use nokv_proto::nokvpb::feed_state_client::FeedStateClient;
use nokv_proto::version::Feature;

use crate::client::Client;
use crate::error::{Error, Result};
use crate::refusal::THIS_CLIENT;

/// How long a position is kept after it was last acknowledged.
const TTL: Duration = Duration::from_secs(24 * 3_600);
/// The longest name.
const NAME_BYTES_MAX: usize = 100;

/// The stored position of a consumer; see [`Client::named_feed`].
#[derive(Clone, Debug)]
pub struct NamedFeed {
    client: Client,
    service_id: String,
    position: Option<Timestamp>,
    may_be_lost: bool,
    has_expired: bool,
    ttl: Duration,
}

impl Client {
    /// Looks up the position that is stored under `name`. Subscribe from [`NamedFeed::position`] with
    /// [`crate::Changes::named`], and acknowledge resolved timestamps once their changes are processed.
    ///
    /// # Errors
    /// [`Error::Refused`] if the name is invalid, or below cluster version 0.3; otherwise as [`Client::hold_versions`].
    pub async fn named_feed(&self, name: &str) -> Result<NamedFeed> {
        let refused = |reason| Error::Refused { address: THIS_CLIENT.to_owned(), reason };
        if name.is_empty() || name.len() > NAME_BYTES_MAX || name.chars().any(char::is_control) {
            return Err(refused(format!(
                "a feed name must have 1 to {NAME_BYTES_MAX} bytes and no control characters"
            )));
        }
        if let Ok(version) = self.cluster_version().await {
            version.require(Feature::ChangeFeed).map_err(|disabled| refused(disabled.to_string()))?;
        }
        let (service_id, mut budget) = (format!("feed/{name}"), self.budget("look up feed"));
        let found = self.ask_placement(&mut budget, |leader| {
            let request = GetFeedRequest { service_id: service_id.clone() };
            async move { FeedStateClient::new(leader.channel()).get_feed(request).await }
        });
        let found = found.await?;
        let ttl = if found.ttl_seconds_max == 0 { TTL } else { TTL.min(Duration::from_secs(found.ttl_seconds_max)) };
        let position = (found.position != 0).then_some(Timestamp(found.position));
        let may_be_lost =
            position.is_none() && self.lineage().await?.last_change().is_some_and(|it| it.cause() != Cause::Created);
        Ok(NamedFeed { client: self.clone(), service_id, position, may_be_lost, has_expired: found.expired, ttl })
    }
}

impl NamedFeed {
    /// The last acknowledged timestamp; `None` if the feed is new, has expired, or was lost in a salvage, a restore or
    /// a failover. Read the whole range then.
    pub fn position(&self) -> Option<Timestamp> {
        self.position
    }

    /// True if garbage collection has passed the expired position, or if the name was not found in a cluster that has
    /// lost data or changed its replication role.
    pub fn may_be_lost(&self) -> bool {
        self.has_expired || self.may_be_lost
    }

    /// True if placement has the name, with a position or without.
    #[doc(hidden)]
    pub fn exists(&self) -> bool {
        self.has_expired || self.position.is_some()
    }

    /// How long the position is kept after an acknowledgement: 24 hours, or one hour for a user without the right
    /// `operate`.
    pub fn ttl(&self) -> Duration {
        self.ttl
    }

    /// Stores `resolved` as the position, and holds garbage collection there.
    ///
    /// # Errors
    /// As [`Client::hold_versions`].
    pub async fn acknowledge(&mut self, resolved: Timestamp) -> Result<()> {
        self.client.hold_versions(&self.service_id, resolved, self.ttl).await?;
        self.position = Some(resolved);
        Ok(())
    }

    /// Removes the position, and releases garbage collection.
    ///
    /// # Errors
    /// As [`Client::hold_versions`].
    pub async fn remove(self) -> Result<()> {
        self.client.hold_versions(&self.service_id, Timestamp::ZERO, Duration::ZERO).await
    }
}
