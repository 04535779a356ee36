//! The cluster version, for callers that need a feature of a newer release, and the cluster's histories.
//! They are asked of placement's leader each time; a leader of release 0.2 does not know the call.

use nokv_proto::nokvpb::upgrade_client::UpgradeClient;
use nokv_proto::nokvpb::{ClusterVersionRequest, ClusterVersionResponse, Lineage};
use nokv_proto::version::{Feature, Version};
use tonic::{Code, Response, Status};

use crate::refusal::THIS_CLIENT;
use crate::{Client, Error, PlacementLeader, PlacementLink};

impl PlacementLink {
    /// The cluster version.
    ///
    /// # Errors
    /// The leader's error, or that there is no leader.
    pub async fn cluster_version(&self) -> Result<Version, Status> {
        self.ask(ask_version).await
    }
}

async fn ask_version(leader: PlacementLeader) -> Result<Response<Version>, Status> {
    let request = ClusterVersionRequest { cluster_id: leader.cluster_id, ..Default::default() };
    match UpgradeClient::new(leader.channel()).get_cluster_version(request).await {
        Err(status) if status.code() == Code::Unimplemented => Ok(Response::new(Version::BASE)),
        response => Ok(response?.map(|response| Version::of_field(&response.version))),
    }
}

impl Client {
    /// True if the cluster was a read-only standby when this client last asked it for a timestamp. Call
    /// [`Client::timestamp`] first for a current answer.
    pub fn is_standby(&self) -> bool {
        self.inner.oracle.is_standby()
    }

    /// The cluster version. A cluster without placement stays at [`Version::BASE`].
    ///
    /// # Errors
    /// As [`PlacementLink::cluster_version`].
    pub async fn cluster_version(&self) -> Result<Version, Status> {
        match self.inner.router.placement() {
            Some(link) => link.cluster_version().await,
            None => Ok(Version::BASE),
        }
    }

    /// The cluster's histories now; none below cluster version 0.4, or without placement.
    ///
    /// # Errors
    /// [`Error::Unavailable`] at the deadline.
    #[doc(hidden)]
    pub async fn lineage(&self) -> crate::Result<Lineage> {
        Ok(self.lineage_and_horizon(false).await?.0)
    }

    /// The lineage, and the timestamp up to which no election can add to it.
    #[doc(hidden)]
    pub async fn lineage_and_horizon(&self, wants_receipt: bool) -> crate::Result<(Lineage, u64)> {
        let ask = |leader: PlacementLeader| async move {
            let request = ClusterVersionRequest { cluster_id: leader.cluster_id, wants_lineage: true, wants_receipt };
            match UpgradeClient::new(leader.channel()).get_cluster_version(request).await {
                Err(status) if status.code() == Code::Unimplemented => Ok(Response::new(Default::default())),
                response => response,
            }
        };
        let ClusterVersionResponse { lineage, horizon_ts, .. } = match self.inner.router.placement() {
            Some(_) => self.ask_placement(&mut self.budget("look up history"), ask).await?,
            None => ClusterVersionResponse::default(),
        };
        Ok(lineage.map_or((Lineage::default(), u64::MAX), |lineage| (lineage, horizon_ts)))
    }

    /// Checks that the cluster version enables `feature`.
    ///
    /// # Errors
    /// `FAILED_PRECONDITION` if it does not; otherwise as [`PlacementLink::cluster_version`].
    pub async fn require(&self, feature: Feature) -> Result<(), Status> {
        Ok(self.cluster_version().await?.require(feature)?)
    }

    /// Whether the cluster version enables `feature`. False in a cluster without placement.
    ///
    /// # Errors
    /// [`Error::Unavailable`] at the deadline.
    #[doc(hidden)]
    pub async fn enables(&self, feature: Feature) -> crate::Result<bool> {
        if self.inner.router.placement().is_none() {
            return Ok(false);
        }
        Ok(self.ask_placement(&mut self.budget("look up cluster version"), ask_version).await?.enables(feature))
    }

    /// Like [`Client::require`], with retries until the deadline, for a feature that needs nothing of the stores: a
    /// cluster without placement has it.
    pub(crate) async fn require_with_placement(&self, feature: Feature) -> crate::Result<()> {
        if self.inner.router.placement().is_none() {
            return Ok(());
        }
        let version = self.ask_placement(&mut self.budget("look up cluster version"), ask_version).await?;
        let refused = |reason: String| Error::Refused { address: THIS_CLIENT.to_owned(), reason };
        version.require(feature).map_err(|disabled| refused(disabled.to_string()))
    }
}
