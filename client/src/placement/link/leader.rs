//! Placement's leader and the connection to it.
//! Each runtime that uses the leader dials its own channel, because a channel stops with its runtime.

use std::sync::Arc;

use nokv_proto::pdpb::pd_client::PdClient;
use nokv_proto::pdpb::{GetMembersResponse, RequestHeader};
use nokv_transport::{Channel, Dialer, Patience, Recipient};
use tokio::runtime::Handle;
use tonic::Status;

use super::{PATIENCE, leader_url};
use crate::per_runtime::PerRuntime;

/// The maximum size of a response, which may list many regions with long keys.
const ANSWER_BYTES_MAX: usize = 64 << 20;

/// The last known placement leader, and a connection to it.
#[derive(Clone, Debug)]
pub struct PlacementLeader {
    /// HOST:PORT.
    pub address: Arc<str>,
    /// The cluster id.
    pub cluster_id: u64,
    pub(super) connection: Arc<Connection>,
    /// True if a request timed out on the previous connection to this leader.
    pub(super) is_slow: bool,
}

#[derive(Debug)]
pub(super) struct Connection {
    pub(super) recipient: Recipient,
    dialer: Dialer,
    patience: Patience,
    /// The channel of the runtime that found the leader. Callers outside a runtime receive this channel.
    first: Channel,
    channels: PerRuntime<Option<Channel>>,
}

impl Connection {
    pub(super) fn dial(
        dialer: &Dialer,
        address: &str,
        recipient: Recipient,
        patience: Patience,
    ) -> Result<Arc<Self>, Status> {
        let first = dialer.dial(address, patience)?.to(recipient);
        let channels = PerRuntime::default();
        *channels.lock() = Some(first.clone());
        Ok(Arc::new(Self { recipient, dialer: dialer.clone(), patience, first, channels }))
    }
}

impl PlacementLeader {
    /// Connects to the leader listed in `members`. Any other node at that address rejects the calls.
    pub(super) fn named_by(members: &GetMembersResponse, dialer: &Dialer) -> Result<Self, Status> {
        let (address, cluster_id) =
            leader_url(members).ok_or_else(|| Status::unavailable("placement has no leader"))?;
        let store_id = members.leader.as_ref().map_or(0, |leader| leader.member_id);
        let connection = Connection::dial(dialer, &address, Recipient { cluster_id, store_id }, PATIENCE)?;
        Ok(Self { address: address.into(), cluster_id, connection, is_slow: false })
    }

    /// A gRPC client of the leader.
    pub fn client(&self) -> PdClient<Channel> {
        PdClient::new(self.channel()).max_decoding_message_size(ANSWER_BYTES_MAX)
    }

    /// The connection.
    pub fn channel(&self) -> Channel {
        let Connection { recipient, dialer, patience, first, channels } = &*self.connection;
        let mut channel = channels.lock();
        if channel.is_none() && Handle::try_current().is_ok() {
            *channel = dialer.dial(&self.address, *patience).ok().map(|channel| channel.to(*recipient));
        }
        channel.as_ref().unwrap_or(first).clone()
    }

    /// Header of requests.
    pub fn header(&self) -> RequestHeader {
        RequestHeader { cluster_id: self.cluster_id, ..RequestHeader::default() }
    }
}
