//! Opening a space by its name, and creating it with its options.
//! The directory's record decides how its keys are stored; a caller that expects something else gets an error.

use std::sync::Arc;

use bytes::Bytes;
use nokv_proto::errors::{ErrorCode, tag};
use nokv_proto::version::Feature;
use nokv_spaces::{AccountId, Directory, Kind, Layout, Sharding, ShardingError, SpaceOptions};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{Space, refused, understood};
use crate::client::Client;
use crate::error::{Error, Result};
use crate::history_pin::HistoryPin;

impl Client {
    /// Opens the space with this name, creating it if it does not exist. Its keys are isolated from plain keys and from
    /// other spaces. A sharded space is opened with its sharding; if that is a function of a program, only scans and
    /// the change feed work without [`Client::sharded_space`].
    ///
    /// ```no_run
    /// # async fn example(client: nokv_client::Client) -> nokv_client::Result<()> {
    /// use std::time::Duration;
    ///
    /// let sessions = client.space("sessions").await?;
    /// sessions.put_with_ttl("token", "alice", Duration::from_secs(3600)).await?;
    /// assert_eq!(sessions.get("token").await?.unwrap(), "alice");
    ///
    /// // Together with plain keys, or those of other spaces.
    /// let mut transaction = client.begin().await?;
    /// transaction.put("last login/alice", "today")?;
    /// transaction.space(&sessions).delete("token")?;
    /// transaction.commit().await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`Error::Refused`] if the name is empty or too long; as [`Client::run`].
    pub async fn space(&self, name: impl AsRef<str>) -> Result<Space> {
        self.open_space(name.as_ref(), &SpaceOptions::default()).await
    }

    /// Opens the sharded space with this name, creating it if it does not exist. Its keys are spread over the shards,
    /// so that ascending keys are written to all nodes; scans merge the shards.
    ///
    /// ```no_run
    /// # async fn example(client: nokv_client::Client) -> nokv_client::Result<()> {
    /// use nokv_client::Sharding;
    ///
    /// let orders = client.sharded_space("orders", Sharding::hash()).await?;
    /// orders.put("000001", "2 apples").await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`Error::Refused`] if `sharding` is invalid, if the space exists with another sharding or none, or if it would
    /// be created below cluster version 0.3; otherwise as [`Client::space`].
    pub async fn sharded_space(&self, name: impl AsRef<str>, sharding: Sharding) -> Result<Space> {
        self.open_space(name.as_ref(), &SpaceOptions { sharding: Some(sharding), ..SpaceOptions::default() }).await
    }

    /// Opens or creates this cluster's half of a two-way space, for `nokv_replication::two_way`.
    ///
    /// # Errors
    /// As [`Client::sharded_space`]; [`Error::Refused`] if the space exists and is not two-way.
    #[doc(hidden)]
    pub async fn two_way_space(&self, name: &str, sharding: Option<Sharding>) -> Result<Space> {
        self.open_space(name, &SpaceOptions { sharding, is_two_way: true, ..SpaceOptions::default() }).await
    }

    /// Like [`Client::space`], but `None` if the space does not exist.
    ///
    /// # Errors
    /// As [`Client::space`].
    pub async fn existing_space(&self, name: impl AsRef<str>) -> Result<Option<Space>> {
        let name = name.as_ref();
        let (began, client) = (Instant::now(), self.in_one_history());
        let record = client.get_anchored(self.key_of_name(name)?).await?;
        record
            .map(|record| self.opened(name, &record, (began, client.history_pin()), &SpaceOptions::default()))
            .transpose()
    }

    /// Opens a space, or creates it with the options that are `wanted`. One that exists must have those that are set.
    pub(crate) async fn open_space(&self, name: &str, wanted: &SpaceOptions) -> Result<Space> {
        let key = self.key_of_name(name)?;
        wanted.sharding.iter().try_for_each(Sharding::check).map_err(|error| invalid(name, &error))?;
        let (began, client) = (Instant::now(), self.in_one_history());
        if let Some(record) = client.get_anchored(key.clone()).await? {
            return self.opened(name, &record, (began, client.history_pin()), wanted);
        }
        if wanted.is_two_way {
            self.require_with_placement(Feature::TwoWay).await?;
        }
        if wanted.sharding.is_some() {
            self.require_sharding().await?;
        }
        let record = client.create_space(key.clone(), wanted.clone()).await?;
        client.anchor_pin().await?;
        if wanted.sharding.is_some() {
            self.spread_space(&key).await;
        }
        self.opened(name, &record, (began, client.history_pin()), wanted)
    }

    /// Checks that the cluster version allows sharded spaces. A cluster without placement has no version to check.
    ///
    /// # Errors
    /// [`Error::Refused`] if it does not; [`Error::Unavailable`].
    #[doc(hidden)]
    pub async fn require_sharding(&self) -> Result<()> {
        self.require_with_placement(Feature::Sharding).await
    }

    /// The record of the space, which another client may have created first.
    async fn create_space(&self, key: Bytes, options: SpaceOptions) -> Result<Bytes> {
        let created = self.run(move |transaction, _attempt| {
            let (key, options) = (key.clone(), options.clone());
            Box::pin(async move {
                if let Some(record) = transaction.get(&key).await? {
                    return Ok::<_, Error>(record);
                }
                let kinds: &[Kind] = if options.is_two_way { &[Kind::Space, Kind::Index] } else { &[Kind::Space] };
                let id = transaction.allocate_id(AccountId::NONE, kinds).await?;
                let record = Directory::record_of(id, &options);
                transaction.put(&key, record.clone())?;
                Ok(record)
            })
        });
        created.await
    }

    /// `seen` has a time before `record` was read, and the history in which it was read.
    fn opened(&self, name: &str, record: &Bytes, seen: (Instant, HistoryPin), wanted: &SpaceOptions) -> Result<Space> {
        let (space, stored) = decode(name, record)?;
        if let Some(wanted) = &wanted.sharding {
            wanted.check_same(stored.sharding.as_ref()).map_err(|error| invalid(name, &error))?;
        }
        let is_two_way = stored.is_two_way;
        if wanted.is_two_way && !is_two_way {
            return Err(refused(tag(
                ErrorCode::InvalidInput,
                format_args!("space {name:?} exists and is not two-way"),
            )));
        }
        // Only the caller's has the function.
        let layout = Arc::new(Layout { space, sharding: wanted.sharding.clone().or(stored.sharding) });
        Ok(Space {
            client: self.clone(),
            name: name.into(),
            layout,
            is_two_way,
            opened_as: Bytes::copy_from_slice(record),
            seen: Arc::new(Mutex::new(seen)),
            refreshes: Arc::default(),
        })
    }
}

/// What the directory's record says about the space `name`.
pub(super) fn decode(name: &str, record: &Bytes) -> Result<(nokv_spaces::Space, SpaceOptions)> {
    let (space, options) = understood(name, Directory::SPACES.space_with_options(record))?;
    Ok((space, understood(name, options.without_indexes())?))
}

pub(super) fn invalid(name: &str, error: &ShardingError) -> Error {
    refused(tag(ErrorCode::InvalidInput, format_args!("space {name:?}: {error}")))
}
