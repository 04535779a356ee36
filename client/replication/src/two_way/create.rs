//! Creates the space in both clusters and pairs the two halves. Every step can be repeated.
//!
//! Each half gets a random id, and then the id of its peer. A replicator starts only if the two name each other, so a
//! wrong address or a third cluster is refused.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use futures_util::future::try_join;
use nokv_client::{Feature, Sharding};
use nokv_spaces::Directory;
use nokv_spaces::two_way::{Pairing, Records, Side};

use super::half::{Cluster, Half};
use super::{Error, Result, TwoWay};

/// The longest name of a merge function.
const MERGE_NAME_BYTES_MAX: usize = 100;

impl TwoWay {
    /// Creates the space in both clusters, unless it exists. It requires cluster version 0.3 in both. Programs then
    /// open it with [`nokv_client::Client::space`].
    ///
    /// # Errors
    /// [`Error::Refused`] if a space of this name is not two-way, has other options, or is paired with a third cluster.
    /// After any other error, call it again.
    pub async fn create(&self, sharding: Option<Sharding>) -> Result<()> {
        self.pair(sharding, false).await
    }

    /// Creates the space in the second cluster as the new peer of the first, whose former peer is lost or has dropped
    /// the space. The replicator then copies all keys. The former peer is refused from now on.
    ///
    /// # Errors
    /// As [`TwoWay::create`].
    pub async fn replace_second(&self) -> Result<()> {
        self.pair(self.surviving_half().await?.layout.sharding, true).await
    }

    /// The checks of [`TwoWay::create`], or of [`TwoWay::replace_second`]. True if a former peer would be given up.
    #[doc(hidden)]
    pub async fn check_create(&self, sharding: Option<Sharding>, replaces: bool) -> Result<bool> {
        let sharding = if replaces { self.surviving_half().await?.layout.sharding } else { sharding };
        let gives_up = self.check_pair(sharding.as_ref(), replaces).await?;
        for cluster in &self.clusters {
            // Without an answer, the creation is refused later.
            if let Ok(Err(disabled)) = cluster.client.cluster_version().await.map(|it| it.require(Feature::TwoWay)) {
                return Err(Error::Refused(format!("{}: {disabled}", cluster.name)));
            }
            cluster.require_writable(Directory::SPACES.key(&self.name)).await?;
        }
        Ok(gives_up)
    }

    async fn surviving_half(&self) -> Result<Half> {
        let [first, second] = &self.clusters;
        match try_join(first.half(&self.name), second.half(&self.name)).await? {
            (None, Some(_)) => Err(Error::Refused(format!(
                "two-way space {:?} exists only in {}; exchange the addresses, so that this cluster is named first",
                self.name, second.name
            ))),
            _ => first.existing_half(&self.name).await,
        }
    }

    async fn check_pair(&self, sharding: Option<&Sharding>, replaces: bool) -> Result<bool> {
        if self.merge_name().is_some_and(|name| name.is_empty() || name.len() > MERGE_NAME_BYTES_MAX) {
            let reason = format!("the name of a merge function must have 1 to {MERGE_NAME_BYTES_MAX} bytes");
            return Err(Error::Refused(reason));
        }
        let [first, second] = &self.clusters;
        let (one, other) = try_join(first.half(&self.name), second.half(&self.name)).await?;
        if let (Some(one), Some(other)) = (&one, &other) {
            self.check_distinct(&one.pairing, &other.pairing)?;
        }
        for (half, peer, may_change) in [(&one, &other, replaces), (&other, &one, false)] {
            let Some(half) = half else { continue };
            self.check_options(half, sharding)?;
            if !may_change {
                self.check_unpaired(half, peer.as_ref().map(|peer| peer.pairing.id))?;
            }
        }
        Ok(one.is_some_and(|one| self.check_unpaired(&one, other.map(|other| other.pairing.id)).is_err()))
    }

    async fn pair(&self, sharding: Option<Sharding>, replaces: bool) -> Result<()> {
        self.check_pair(sharding.as_ref(), replaces).await?;
        let [first, second] = &self.clusters;
        let one = self.create_half(first, sharding.clone(), Side::First).await?;
        let other = self.create_half(second, sharding, one.pairing.side.other()).await?;
        self.check_distinct(&one.pairing, &other.pairing)?;
        let paired = |half: &Half, peer: &Half, side| Pairing { peer: peer.pairing.id, side, ..half.pairing.clone() };
        self.check_unpaired(&other, Some(one.pairing.id))?;
        if !replaces {
            self.check_unpaired(&one, Some(other.pairing.id))?;
        }
        let side = one.pairing.side;
        self.change_pairing(&one, paired(&one, &other, side)).await?;
        self.change_pairing(&other, paired(&other, &one, side.other())).await
    }

    fn check_options(&self, half: &Half, sharding: Option<&Sharding>) -> Result<()> {
        if half.layout.sharding.as_ref() == sharding {
            return self.check_merge(&half.pairing);
        }
        Err(Error::Refused(format!(
            "space {:?} exists in {} with other sharding; specify the same, or use another name",
            self.name, half.cluster.name
        )))
    }

    fn check_unpaired(&self, half: &Half, peer: Option<u64>) -> Result<()> {
        if half.pairing.peer == Pairing::NO_PEER || Some(half.pairing.peer) == peer {
            return Ok(());
        }
        Err(Error::Refused(format!(
            "space {:?} in {1} is paired with another cluster; check the addresses, or use --replace-peer with --addr \
             {1} and a peer that does not have the space",
            self.name, half.cluster.name
        )))
    }

    async fn create_half(&self, cluster: &Cluster, sharding: Option<Sharding>, side: Side) -> Result<Half> {
        let Cluster { client, .. } = cluster;
        let space = client.two_way_space(&self.name, sharding.clone()).await.map_err(cluster.failed())?;
        let key = Records::of(space.layout().space).pairing_key();
        let created = client.run(|transaction, _attempt| {
            let mut id = DefaultHasher::new();
            (client.options().seed, transaction.start_ts().0, side).hash(&mut id);
            let merge = self.merge_name().map(str::to_owned);
            let (key, pairing) = (key.clone(), Pairing { id: id.finish() | 1, peer: Pairing::NO_PEER, side, merge });
            Box::pin(async move {
                match transaction.get(&key).await? {
                    Some(_) => Ok(()),
                    None => transaction.put(key, pairing.encode()),
                }
            })
        });
        created.await.map_err(cluster.failed())?;
        let half = cluster.existing_half(&self.name).await?;
        self.check_options(&half, sharding.as_ref())?;
        Ok(half)
    }

    async fn change_pairing(&self, half: &Half, pairing: Pairing) -> Result<()> {
        let (key, old, new) = (half.records.pairing_key(), half.pairing.encode(), pairing.encode());
        let changed = half.cluster.client.run(|transaction, _attempt| {
            let (key, old, new) = (key.clone(), old.clone(), new.clone());
            Box::pin(async move {
                match transaction.get(&key).await? {
                    Some(stored) if stored == new => Ok(true),
                    Some(stored) if stored == old => transaction.put(key, new).map(|()| true),
                    _ => Ok(false),
                }
            })
        });
        if changed.await.map_err(half.cluster.failed())? {
            return Ok(());
        }
        let Self { name, .. } = self;
        Err(Error::Refused(format!("space {name:?} in {} was paired or dropped meanwhile", half.cluster.name)))
    }
}
