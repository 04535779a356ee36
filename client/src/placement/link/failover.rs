//! Failover from a leader of placement that hangs. While a response is late, the other nodes are asked until one of
//! them reports that it leads; only then is the request given up. `leader_watch` does the same for regions.

use std::collections::BTreeSet;
use std::future::pending;
use std::pin::pin;

use futures_util::future::{Either, select};
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use nokv_proto::pdpb::pd_client::PdClient;
use nokv_proto::pdpb::{GetMembersRequest, GetMembersResponse};
use nokv_transport::Dialer;
use tokio::time::{sleep, timeout};
use tonic::Status;

use super::{Expected, PATIENCE, PlacementLeader, PlacementLink, ask_all, leader_url};
use crate::routing::leader_watch::{ASK_EVERY, LATE};

impl PlacementLink {
    /// The result of a `request` to `leader`, or `UNAVAILABLE` as soon as another node has taken its place.
    #[doc(hidden)]
    pub async fn unless_replaced<T>(
        &self,
        leader: &PlacementLeader,
        request: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Status> {
        let mut request = pin!(request);
        if let Ok(result) = timeout(LATE, &mut request).await {
            return result;
        }
        match select(request, Box::pin(self.replacement(leader))).await {
            Either::Left((result, _)) => result,
            Either::Right(((), _)) => {
                Err(Status::unavailable(format!("{}: no response, and another node leads placement", leader.address)))
            }
        }
    }

    /// Completes when the link has another leader than `late`, which may be never.
    async fn replacement(&self, late: &PlacementLeader) {
        // One request asks for all that wait.
        let asking = self.known.lock().asking.clone();
        let _turn = asking.lock().await;
        let (mut others, recovery_number, dialer) = {
            let known = self.known.lock();
            if known.leader.as_ref().is_some_and(|leader| leader.address != late.address) {
                return;
            }
            (known.members.clone(), known.recovery_number, known.dialer.clone())
        };
        // No other node is dialled for a leader that is only busy, or for a request that waits on purpose.
        while still_leads(late).await {
            sleep(2 * LATE).await;
        }
        others.remove(&*late.address);
        let expected = Expected { cluster_id: late.cluster_id, recovery_number };
        let (_, members) = elected(&others, expected, &dialer).await;
        let Ok(leader) = PlacementLeader::named_by(&members, &dialer) else { return };
        let mut known = self.known.lock();
        known.take_in(members);
        known.leader = Some(leader);
    }
}

/// True if `leader` responds promptly that it leads.
async fn still_leads(leader: &PlacementLeader) -> bool {
    let members = timeout(ASK_EVERY, leader.client().get_members(GetMembersRequest::default())).await;
    let named = members.ok().and_then(Result::ok).and_then(|members| leader_url(members.get_ref()));
    named.is_some_and(|(address, _)| address == *leader.address)
}

/// As [`ask_all`], which waits for a node that hangs; a leader that is elected meanwhile ends the wait.
pub(super) async fn ask_until_elected(
    addresses: &BTreeSet<String>,
    expected: Expected,
    dialer: &Dialer,
) -> Result<GetMembersResponse, Status> {
    let mut all = pin!(ask_all(addresses, expected, dialer));
    // A single node has nobody to take its place.
    if addresses.len() < 2 {
        return all.await;
    }
    if let Ok(result) = timeout(LATE, &mut all).await {
        return result;
    }
    match select(all, pin!(elected(addresses, expected, dialer))).await {
        Either::Left((result, _)) => result,
        Either::Right(((_, members), _)) => Ok(members),
    }
}

/// The first of these nodes to report that it leads the expected cluster, which may be never.
async fn elected<'a>(
    addresses: &'a BTreeSet<String>,
    expected: Expected,
    dialer: &Dialer,
) -> (&'a str, GetMembersResponse) {
    let mut asked: FuturesUnordered<_> = addresses.iter().map(|it| until_it_leads(it, expected, dialer)).collect();
    while let Some(found) = asked.next().await {
        if let Some(found) = found {
            return found;
        }
    }
    pending().await
}

/// Asks one node again and again, over one connection. `None` if it cannot be asked.
async fn until_it_leads<'a>(
    address: &'a str,
    expected: Expected,
    dialer: &Dialer,
) -> Option<(&'a str, GetMembersResponse)> {
    let mut client = PdClient::new(dialer.dial(address, PATIENCE).ok()?);
    let is_it = |members: &GetMembersResponse| {
        let named = leader_url(members);
        named.is_some_and(|(leader, cluster)| leader == address && expected.check(address, cluster, members).is_ok())
    };
    loop {
        match client.get_members(GetMembersRequest::default()).await {
            Ok(members) if is_it(members.get_ref()) => {
                return Some((address, members.into_inner()));
            }
            Err(status) if PlacementLink::is_refused(&status) => return None,
            _ => sleep(ASK_EVERY).await,
        }
    }
}

#[cfg(test)]
#[path = "failover_tests.rs"]
mod tests;
