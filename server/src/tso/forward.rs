//! The timestamps of a cluster that has placement, at an address of their own: for programs that know a timestamp
//! server, and for topology files. Nothing is kept here; each connection goes to whoever leads placement, and ends when
//! that one does, so that its client comes again and is led on.

use std::future::Future;
use std::time::Duration;

use nokv_client::{PlacementLeader, PlacementLink};
use nokv_proto::pdpb::GetMembersRequest;
use nokv_transport::connections::{Gate, Slot};
use nokv_transport::tls::{Protocol, TlsMode, dial};
use slog::{Logger, debug, info};
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};
use tonic::Status;

use crate::secure_listener::begin;

use super::serve::{PORT, ServeError, print_startup};

/// Time to find the leader, and to reach it.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Poll interval for another leader.
const LEADER_POLL: Duration = Duration::from_secs(1);

/// Forwards what comes in at `listen` (HOST:PORT) until `stop` resolves. Prints the ready line of a timestamp server.
///
/// # Errors
/// [`ServeError::Listen`]
pub async fn forward(
    listen: String,
    placement: PlacementLink,
    log: Logger,
    stop: impl Future<Output = ()> + Send,
) -> Result<(), ServeError> {
    let listener = TcpListener::bind(&listen).await;
    let bound = listener.and_then(|listener| Ok((listener.local_addr()?, listener)));
    let (address, listener) = bound.map_err(|source| ServeError::Listen { listen, source })?;
    print_startup(address, placement.tls().is_some_and(|tls| tls.mode() == TlsMode::Require), &log);
    tokio::select! {
        () = accept(&listener, &placement, &log) => {}
        () = stop => {}
    }
    info!(log, "the timestamp server has stopped");
    Ok(())
}

async fn accept(listener: &TcpListener, placement: &PlacementLink, log: &Logger) {
    let gate = Gate::new(PORT);
    loop {
        let Ok((client, _, Some(slot))) = gate.accept(listener).await else { continue };
        let (placement, log) = (placement.clone(), log.clone());
        tokio::spawn(async move {
            if let Err(why) = connect_through(client, slot, &placement).await {
                debug!(log, "a timestamp connection was closed"; "why" => %why);
            }
        });
    }
}

async fn connect_through(client: TcpStream, slot: Slot, placement: &PlacementLink) -> std::io::Result<()> {
    client.set_nodelay(true)?;
    let tls = placement.tls();
    let mut client = slot.establish(begin(client, tls.as_ref(), PORT)).await?;
    let protocol = if client.peer().is_none_or(|peer| peer.is_identified()) {
        Protocol::Proxied
    } else {
        Protocol::ProxiedForNobody
    };
    let leader = timeout(CONNECT_TIMEOUT, placement.leader()).await?.map_err(std::io::Error::other)?;
    let connecting = async {
        let connect = || async {
            let server = TcpStream::connect(&*leader.address).await?;
            server.set_nodelay(true)?;
            Ok(server)
        };
        // What is encrypted here may have a token in it, and stays encrypted.
        let tls = tls.as_ref().map(|tls| if client.is_encrypted() { tls.never_plain() } else { tls.clone() });
        // Whoever it is that asks: the identity here is not lent to them.
        let server = dial(tls.as_ref(), &leader.address, protocol, connect).await;
        let server = server.map_err(|error| Status::unavailable(error.to_string()))?;
        // The bytes that are passed on name no cluster. This call does, and fails if another node has the address.
        leader.client().get_members(GetMembersRequest::default()).await.map(|_| server)
    };
    let mut server = placement.attempt(&leader, CONNECT_TIMEOUT, connecting).await.map_err(std::io::Error::other)?;
    tokio::select! {
        ended = copy_bidirectional(&mut client, &mut server) => ended.map(drop),
        () = until_another_leads(placement, &leader) => Ok(()),
    }
}

async fn until_another_leads(placement: &PlacementLink, leader: &PlacementLeader) {
    loop {
        sleep(LEADER_POLL).await;
        if placement.leader().await.is_ok_and(|now| now.address != leader.address) {
            return;
        }
    }
}
