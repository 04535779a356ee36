//! Notice of a graceful shutdown to placement, so that `nokv cluster status` shows it at once and no leader is moved to
//! the node meanwhile.

use std::sync::Arc;
use std::time::Duration;

use nokv_client::PlacementLink;
use nokv_engine::Engine;
use nokv_proto::pdpb::{RequestHeader, StoreHeartbeatRequest};
use nokv_raftstore::Raftstore;
use tokio::time::timeout;

use super::own_health::OwnHealth;
use super::receipt::Receipt;
use super::reporter::StoreSelf;
use crate::disk_space::disk_space;

/// The longest time by which the notice delays a shutdown.
const SEND_MAX: Duration = Duration::from_secs(1);

/// Handle by which a node reports its shutdown; see [`super::Reporter::shutdown_notice`].
pub struct ShutdownNotice<E: Engine> {
    pub(super) me: StoreSelf<E>,
    pub(super) raftstore: Raftstore<E>,
    pub(super) health: OwnHealth,
    pub(super) link: PlacementLink,
    pub(super) receipt: Arc<Receipt<E>>,
}

impl<E: Engine> ShutdownNotice<E> {
    /// Marks all further heartbeats of the store as those of a node that is shutting down.
    pub fn begin(&self) {
        self.health.begin_shutdown();
    }

    /// Sends one such heartbeat at once. If it is lost, placement notices the missing heartbeats instead.
    pub async fn send(&self) {
        self.begin();
        let cluster_id = self.me.handshake.ident().cluster;
        if cluster_id == 0 {
            return;
        }
        let header = Some(RequestHeader { cluster_id, ..RequestHeader::default() });
        let (space, peers) = (disk_space(&self.me.workdir), self.raftstore.regions().len());
        let mut stats = self.me.stats(space, peers, &self.health.report());
        stats.nokv_safe_point = self.raftstore.safe_point();
        let request = StoreHeartbeatRequest { header, stats: Some(stats), ..StoreHeartbeatRequest::default() };
        let sent = self.link.ask(|leader| {
            let request = request.clone();
            async move { leader.client().store_heartbeat(request).await }
        });
        let renewed = async {
            if sent.await.is_ok()
                && self.receipt.is_in_use().await
                && let Ok(leader) = self.link.leader().await
            {
                let _ = self.receipt.renew(&leader).await;
            }
        };
        let _ = timeout(SEND_MAX, renewed).await;
    }
}

impl<E: Engine> std::fmt::Debug for ShutdownNotice<E> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ShutdownNotice").field("health", &self.health).finish_non_exhaustive()
    }
}
