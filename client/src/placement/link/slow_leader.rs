//! A leader of placement that is merely slow keeps its connection. If each timeout began a search and a connection,
//! the handshakes of all clients and nodes would keep the leader slow long after the cause has gone.

use std::sync::Arc;
use std::time::Duration;

use nokv_percolator::failpoint;
use nokv_transport::{Dialer, Patience};
use tokio::time::timeout;
use tonic::{Code, Status};

use super::leader::Connection;
use super::{PATIENCE, PlacementLeader, PlacementLink, may_have_moved};
use crate::failpoints::FORGET_SLOW_LEADER;

/// Its pings are late too.
const WITH_SLOW_LEADER: Patience = Patience { ping: Duration::from_secs(8), ..PATIENCE };

impl PlacementLink {
    /// Awaits one `request` to `leader`, for up to `time_max` or until another node leads. A failure to reach it is
    /// passed to [`Self::failed`].
    #[doc(hidden)]
    pub async fn attempt<T>(
        &self,
        leader: &PlacementLeader,
        time_max: Duration,
        request: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Status> {
        let result = timeout(time_max, self.unless_replaced(leader, Box::pin(request))).await;
        result.unwrap_or_else(|_| Err(Status::deadline_exceeded("request timed out"))).inspect_err(|status| {
            if may_have_moved(status) {
                self.failed(leader, status);
            }
        })
    }

    /// Forgets a failed leader, so that the next request searches for the current one. A failure of an earlier
    /// connection changes nothing.
    pub fn lost(&self, leader: &PlacementLeader) {
        self.known.lock().leader.take_if(|kept| kept.shares_connection_with(leader));
    }

    /// As [`Self::lost`], unless `status` is a timeout. The first timeout replaces the connection, which may be dead,
    /// and further ones change nothing. So the caller must make its requests with [`Self::unless_replaced`].
    #[doc(hidden)]
    pub fn failed(&self, leader: &PlacementLeader, status: &Status) {
        if status.code() != Code::DeadlineExceeded || failpoint::is_on(FORGET_SLOW_LEADER) {
            return self.lost(leader);
        }
        let mut known = self.known.lock();
        if !leader.is_slow && known.leader.as_ref().is_some_and(|kept| kept.shares_connection_with(leader)) {
            known.leader = leader.dial_as_slow(&known.dialer).ok();
        }
    }
}

impl PlacementLeader {
    fn shares_connection_with(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.connection, &other.connection)
    }

    fn dial_as_slow(&self, dialer: &Dialer) -> Result<Self, Status> {
        let connection = Connection::dial(dialer, &self.address, self.connection.recipient, WITH_SLOW_LEADER)?;
        Ok(Self { address: self.address.clone(), connection, is_slow: true, ..*self })
    }
}
