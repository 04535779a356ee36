//! How a recovery reaches the cluster.
//! Placement and all stores are dialled through one link.

use std::time::Duration;

use futures_util::future::BoxFuture;
use nokv_client::PlacementLink;
use nokv_proto::nokvpb::change_recovery_request::Step;
use nokv_proto::nokvpb::recovery_fence_client::RecoveryFenceClient;
use nokv_proto::nokvpb::{ChangeRecoveryRequest, ChangeRecoveryResponse, Fence, RecoveryRange};
use tokio::time::{Instant, sleep};
use tonic::Code;

use super::Error;

pub(super) const PAUSE: Duration = Duration::from_millis(100);
const RECOVER_PLACEMENT: &str =
    "if placement has lost its majority, run `nokv recover status`, then `nokv recover placement`";

/// The process that runs a recovery.
#[derive(Clone)]
pub struct Coordinator {
    /// The cluster.
    pub link: PlacementLink,
    /// Where the operator says that stores run. Placement may have recorded other addresses.
    pub named_addresses: Vec<String>,
    /// How long each step waits for a placement leader.
    pub timeout: Duration,
    /// Whether any program runs at an address.
    pub is_occupied: fn(String) -> BoxFuture<'static, bool>,
    /// A range as plans and errors show it.
    pub range_text: fn(&RecoveryRange) -> String,
}

impl Coordinator {
    /// Has the placement leader execute a step.
    pub(super) async fn change(&self, step: Step, fence: Option<&Fence>) -> Result<ChangeRecoveryResponse, Error> {
        let deadline = Instant::now() + self.timeout;
        loop {
            let asked = self.link.ask(|leader| {
                let request = ChangeRecoveryRequest {
                    step: step.into(),
                    fence: fence.cloned(),
                    id_count: 1,
                    ..Default::default()
                };
                async move { RecoveryFenceClient::new(leader.channel()).change_recovery(request).await }
            });
            let status = match asked.await {
                Ok(response) => return Ok(response),
                Err(status) => status,
            };
            match status.code() {
                Code::FailedPrecondition | Code::InvalidArgument => return Err(Error::refused(status.message())),
                code if code == Code::Unimplemented || PlacementLink::is_refused(&status) => {
                    return Err(Error::unreached(status));
                }
                _ if Instant::now() >= deadline => return Err(Error::unreached(status).with_advice(RECOVER_PLACEMENT)),
                _ => sleep(PAUSE).await,
            }
        }
    }
}
