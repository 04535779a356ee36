//! Has placement split the regions of a new sharded space at once, before the first writes fill a single one.
//! Placement also finds the space by itself, so nothing depends on this call.

use std::time::Duration;

use bytes::Bytes;
use nokv_proto::nokvpb::SpreadSpaceRequest;
use nokv_proto::nokvpb::sharding_client::ShardingClient;
use tokio::time::{sleep, timeout};

use crate::client::Client;

/// How long the splits are waited for, and how often placement is asked meanwhile.
const WAIT_MAX: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_millis(50);

impl Client {
    /// Waits a few seconds at most until the space whose name has this key in the directory has its regions.
    #[doc(hidden)]
    pub async fn spread_space(&self, directory_key: &Bytes) {
        let Some(link) = self.inner.router.placement() else { return };
        let ask = || {
            link.ask(|leader| async move {
                let request =
                    SpreadSpaceRequest { cluster_id: leader.cluster_id, directory_key: directory_key.clone() };
                ShardingClient::new(leader.channel()).spread_space(request).await
            })
        };
        let split = async {
            while ask().await.is_ok_and(|response| response.is_splitting) {
                sleep(PAUSE).await;
            }
        };
        let _ = timeout(WAIT_MAX.min(self.options().deadline), split).await;
    }
}
