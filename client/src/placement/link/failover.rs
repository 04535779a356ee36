//! Failover from a leader of placement that hangs. While a response is late, the other nodes are asked until one of
//! them reports that it leads; only then is the request given up. `leader_watch` does the same for regions.

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{Either, select};
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use nokv_proto::pdpb::pd_client::PdClient;
use nokv_proto::pdpb::{GetMembersRequest, GetMembersResponse};
use nokv_transport::{Channel, Dialer};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;

use super::{Expected, PATIENCE, PlacementLeader, PlacementLink, ask_all, leader_url};
use crate::routing::leader_watch::{ASK_EVERY, LATE};

/// Time after its last answer for which the connection to a follower is used again.
const REUSED_FOR: Duration = Duration::from_secs(3);

/// Connections to the members that have just named a leader, by address. Without them, each request to a slow leader
/// would dial all other members.
#[derive(Clone, Debug, Default)]
pub(super) struct Followers(Arc<Mutex<BTreeMap<String, (Channel, Instant)>>>);

impl Followers {
    pub(super) fn close_unused(&self) {
        self.0.lock().retain(|_, (_, answered)| answered.elapsed() < REUSED_FOR);
    }

    fn take(&self, address: &str) -> Option<Channel> {
        self.close_unused();
        self.0.lock().remove(address).map(|(channel, _)| channel)
    }

    fn keep(&self, address: &str, channel: Channel) {
        self.0.lock().insert(address.to_owned(), (channel, Instant::now()));
    }
}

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
        let (mut others, recovery_number, dialer, followers) = {
            let known = self.known.lock();
            if known.leader.as_ref().is_some_and(|leader| leader.address != late.address) {
                return;
            }
            (known.members.clone(), known.recovery_number, known.dialer.clone(), known.followers.clone())
        };
        // No other node is dialled for a leader that is only busy, or for a request that waits on purpose.
        while still_leads(late).await {
            sleep(2 * LATE).await;
        }
        others.remove(&*late.address);
        let expected = Expected { cluster_id: late.cluster_id, recovery_number };
        let (_, members) = elected(&others, expected, &dialer, &followers).await;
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
    let followers = Followers::default();
    match select(all, pin!(elected(addresses, expected, dialer, &followers))).await {
        Either::Left((result, _)) => result,
        Either::Right(((_, members), _)) => Ok(members),
    }
}

/// The first of these nodes to report that it leads the expected cluster, which may be never.
async fn elected<'a>(
    addresses: &'a BTreeSet<String>,
    expected: Expected,
    dialer: &Dialer,
    followers: &Followers,
) -> (&'a str, GetMembersResponse) {
    let mut asked: FuturesUnordered<_> =
        addresses.iter().map(|it| until_it_leads(it, expected, dialer, followers)).collect();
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
    followers: &Followers,
) -> Option<(&'a str, GetMembersResponse)> {
    let channel = followers.take(address).or_else(|| dialer.dial(address, PATIENCE).ok())?;
    let mut client = PdClient::new(channel.clone());
    loop {
        match client.get_members(GetMembersRequest::default()).await {
            Ok(members) => {
                let members = members.into_inner();
                match leader_url(&members).filter(|(_, cluster)| expected.check(address, *cluster, &members).is_ok()) {
                    Some((leader, _)) if leader == address => return Some((address, members)),
                    Some(_) => followers.keep(address, channel.clone()),
                    None => {}
                }
            }
            Err(status) if PlacementLink::is_refused(&status) => return None,
            Err(_) => {}
        }
        sleep(ASK_EVERY).await;
    }
}

#[cfg(test)]
#[path = "failover_tests.rs"]
mod tests;
