//! Roles, users and tokens of the cluster, for NoKV's own programs: read whole, changed one at a time. Messages are
//! those of the wire. A change that rests on what was read is made anew if somebody else was first.

use std::time::Duration;

use nokv_percolator::Timestamp;
use nokv_proto::accesspb::access_change::Change;
use nokv_proto::accesspb::{AccessChange, AccessTable};
use nokv_proto::errors::{self, ErrorCode};
use nokv_proto::nokvpb::placement_client::PlacementClient;
use nokv_proto::nokvpb::{
    AccessFollower, ChangeAccessRequest, GetAccessRequest, GetAccessResponse, PlacementChangeResponse, WhoAmIRequest,
    WhoAmIResponse,
};
use tokio::time::{Instant, sleep};
use tonic::{Code, Response};

use crate::client::Client;
use crate::error::{Error, Result};
use crate::routing::budget::Budget;

/// Maximum size of a response: placement keeps a table of less.
const ANSWER_BYTES_MAX: usize = 8 << 20;
/// Longest time that nodes take to learn of a change, and after which one that is not heard of is taken for stopped.
const FOLLOWED_MAX: Duration = Duration::from_secs(10);
const DISCONNECTED_MS: u64 = 10_000;
const FOLLOWED_PAUSE: Duration = Duration::from_millis(500);

/// Waits until all live nodes have the latest access table, or until the time they need to learn it has passed.
#[doc(hidden)]
#[derive(Debug)]
pub struct Following(Instant);

impl Default for Following {
    fn default() -> Self {
        Self(Instant::now())
    }
}

impl Following {
    /// Whether the wait is over, given placement's latest response. If not, poll again when this returns.
    pub async fn is_over(&self, now: GetAccessResponse) -> bool {
        let differs = |it: &AccessFollower| it.revision != now.revision && it.heard_ms < DISCONNECTED_MS;
        if !now.followers.iter().any(differs) || self.0.elapsed() >= FOLLOWED_MAX {
            return true;
        }
        // Each question is in the audit log.
        sleep(FOLLOWED_PAUSE).await;
        false
    }
}

impl Client {
    /// True if the cluster can authenticate users: that requires TLS and placement.
    #[doc(hidden)]
    pub fn knows_users(&self) -> bool {
        self.inner.router.placement().is_some_and(|link| link.tls().is_some())
    }

    /// The user that the cluster authenticates this client as, by its token or certificate.
    ///
    /// # Errors
    /// [`Error::Refused`] if access control is enabled and authentication fails; [`Error::Unavailable`] at the
    /// deadline.
    #[doc(hidden)]
    pub async fn who_am_i(&self) -> Result<WhoAmIResponse> {
        let mut budget = self.budget("identity lookup");
        let answer = self.ask_placement(&mut budget, |leader| async move {
            let request = WhoAmIRequest { cluster_id: leader.cluster_id };
            PlacementClient::new(leader.channel()).who_am_i(request).await
        });
        answer.await
    }

    /// Applies the changes that `next` derives from the current table, one at a time, until it returns `None`. Returns
    /// the resulting table, once a semi-synchronous standby has it.
    ///
    /// # Errors
    /// [`Error::Refused`] if the user may not read or change the table; [`Error::Unavailable`] at the deadline, in
    /// which case some changes may have been applied; those of [`Client::confirm`].
    #[doc(hidden)]
    pub async fn edit_access(&self, next: impl Fn(&AccessTable) -> Option<Change>) -> Result<AccessTable> {
        let mut budget = self.budget("access control change");
        loop {
            let GetAccessResponse { table, unconfirmed_ts, .. } = self.access(&mut budget).await?;
            let table = table.unwrap_or_default();
            let Some(change) = next(&table) else {
                return self.confirm(Timestamp(unconfirmed_ts)).await.map(|()| table);
            };
            let change = AccessChange { revision: Some(table.revision), change: Some(change) };
            let answer = self.ask_placement(&mut budget, |leader| {
                let request = ChangeAccessRequest { cluster_id: leader.cluster_id, change: Some(change.clone()) };
                async move {
                    match PlacementClient::new(leader.channel()).change_access(request).await {
                        // Somebody has changed something meanwhile, perhaps this very call, whose response was lost.
                        Err(status) if status.code() == Code::Aborted => {
                            Ok(Response::new(PlacementChangeResponse::default()))
                        }
                        answer => answer,
                    }
                }
            });
            let answer = answer.await?;
            if !answer.refused.is_empty() && answer.code != ErrorCode::Unconfirmed.name() {
                let reason = errors::of_placement(&answer.code, &answer.refused);
                return Err(Error::Refused { address: "placement".to_owned(), reason });
            }
            budget.check()?;
        }
    }

    /// Waits until all live nodes have the latest access table, or until the time they need to learn it has passed.
    ///
    /// # Errors
    /// As [`Client::edit_access`].
    #[doc(hidden)]
    pub async fn access_followed(&self) -> Result<()> {
        // The timeout applies to each poll, because the wait may be longer than the timeout.
        let following = Following::default();
        while !following.is_over(self.access(&mut self.budget("access control change")).await?).await {}
        Ok(())
    }

    /// The current table.
    ///
    /// # Errors
    /// [`Error::Refused`] if the user may not read it; [`Error::Unavailable`] at the deadline.
    #[doc(hidden)]
    pub async fn access_table(&self) -> Result<AccessTable> {
        Ok(self.access(&mut self.budget("access control lookup")).await?.table.unwrap_or_default())
    }

    async fn access(&self, budget: &mut Budget) -> Result<GetAccessResponse> {
        let answer = self.ask_placement(budget, |leader| async move {
            let request = GetAccessRequest { cluster_id: leader.cluster_id, ..GetAccessRequest::default() };
            PlacementClient::new(leader.channel()).max_decoding_message_size(ANSWER_BYTES_MAX).get_access(request).await
        });
        answer.await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_store_that_is_ahead_has_not_confirmed_the_table() {
        for revision in 4..=6 {
            let followers = vec![AccessFollower { revision, ..AccessFollower::default() }];
            let now = GetAccessResponse { revision: 5, followers, ..GetAccessResponse::default() };
            assert_eq!(Following::default().is_over(now).await, revision == 5);
        }
    }
}
