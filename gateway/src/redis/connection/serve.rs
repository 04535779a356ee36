//! Accepting connections, up to a bound, until it is time to stop.
//! Then each connection ends what it has begun.

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use axum::http::HeaderValue;
use nokv_client::Client;
use nokv_spaces::{AccountId, Counts, HEAD_BYTES_MAX};
use parking_lot::Mutex;
use slog::{debug, info, warn};
use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, watch};
use tokio::time::Instant;

use super::Connection;
use super::log_in::Login;
use super::session::Sessions;
use crate::Gateway;
use crate::callers::Callers;
use crate::listen::keep_alive;
use crate::redis::commands::cursors::Cursors;
use crate::redis::commands::scripts::Scripts;
use crate::redis::exec::batcher::CommandBatcher;
use crate::redis::exec::clock::Clock;
use crate::redis::exec::database::Databases;
use crate::redis::exec::key_locks::KeyLocks;
use crate::redis::exec::view::Limits;
use crate::redis::exec::waiters::Waiters;
use crate::redis::sweep::sweep;

/// Connections at once.
pub(crate) const CONNECTIONS_MAX: usize = 10_000;
/// Time that connections have to end what they have begun.
const DRAIN_TIME_MAX: Duration = Duration::from_secs(15);
/// Time between two looks for callers who have not logged in for long.
const LOOKED_AFTER: Duration = Duration::from_secs(60);
/// Time that the removal of what has expired has for the same.
const SWEEP_END_MAX: Duration = Duration::from_secs(2);
/// Pause after the system refused a connection, for want of files mostly.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// What the connections of a gateway share.
pub(crate) struct Shared {
    pub(crate) gateway: Gateway,
    pub(crate) began: Instant,
    pub(crate) databases: Databases,
    pub(crate) clock: Clock,
    pub(crate) cursors: Cursors,
    pub(crate) scripts: Scripts,
    pub(crate) sessions: Arc<Sessions>,
    pub(crate) turns: KeyLocks,
    pub(crate) waiters: Waiters,
    pub(crate) limits: Limits,
    /// What each database had when it was last swept.
    pub(crate) counts: Mutex<BTreeMap<usize, Counts>>,
    pub(crate) rounds: CommandBatcher,
    /// Whose databases these are; `None`: nobody's.
    pub(crate) login: Option<Login>,
    /// Of all who have logged in here, by token and account.
    pub(crate) logins: Callers<(Option<HeaderValue>, String, AccountId), Arc<Shared>>,
    pub(crate) clients: Callers<HeaderValue, Client>,
}

impl Shared {
    fn new(gateway: Gateway) -> Self {
        let options = gateway.client().options();
        let string_bytes = options.value_bytes_max.saturating_sub(HEAD_BYTES_MAX);
        Self {
            limits: Limits { string_bytes, key_bytes: options.key_bytes_max },
            gateway,
            began: Instant::now(),
            databases: Databases::default(),
            clock: Clock::default(),
            cursors: Cursors::default(),
            scripts: Scripts::default(),
            sessions: Arc::default(),
            turns: KeyLocks::default(),
            waiters: Waiters::default(),
            counts: Mutex::default(),
            rounds: CommandBatcher::default(),
            login: None,
            logins: Callers::default(),
            clients: Callers::default(),
        }
    }
}

impl Shared {
    /// The same for those who have logged in.
    pub(crate) fn of_login(home: &Self, gateway: Gateway, login: Login, account: AccountId) -> Self {
        let (databases, sessions) = (Databases::of_account(account), home.sessions.clone());
        Self { databases, sessions, began: home.began, login: Some(login), ..Self::new(gateway) }
    }
}

/// Serves the Redis protocol to whoever connects to `listener`, until `stop` resolves and all that was begun has ended.
pub async fn serve(gateway: Gateway, listener: TcpListener, stop: impl Future<Output = ()>) {
    let log = gateway.log().clone();
    let shared = Arc::new(Shared::new(gateway));
    let places = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let (stopping, stopped) = watch::channel(false);
    let sweeping = tokio::spawn(sweep(shared.clone(), stopped.clone()));
    let mut stop = std::pin::pin!(stop);
    let mut looks = tokio::time::interval(LOOKED_AFTER);
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            _ = looks.tick() => {
                shared.clients.forget_idle();
                shared.logins.forget_idle();
                continue;
            }
            () = &mut stop => break,
        };
        match accepted {
            Ok((socket, _)) => drop(tokio::spawn(connected(shared.clone(), socket, places.clone(), stopped.clone()))),
            Err(error) => {
                warn!(log, "a connection could not be accepted"; "error" => %error);
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
    drop(listener);
    stopping.send_replace(true);
    let all = u32::try_from(CONNECTIONS_MAX).unwrap_or(u32::MAX);
    if tokio::time::timeout(DRAIN_TIME_MAX, places.acquire_many(all)).await.is_err() {
        warn!(log, "some connections did not end in time and were closed");
    }
    // It ends with the page that it is at, unless the cluster is gone.
    let _ = tokio::time::timeout(SWEEP_END_MAX, sweeping).await;
    info!(log, "the Redis protocol is no longer served");
}

async fn connected(
    shared: Arc<Shared>,
    mut socket: TcpStream,
    places: Arc<Semaphore>,
    mut stopped: watch::Receiver<bool>,
) {
    let Ok(_place) = places.try_acquire_owned() else {
        // Whether it hears that is its own business.
        let _ = socket.write_all(b"-ERR max number of clients reached\r\n").await;
        return;
    };
    keep_alive(&socket);
    // Replies are sent whole: there is nothing to wait for. A system that cannot do so is only slower.
    let _ = socket.set_nodelay(true);
    // One that has gone away already has no address.
    let (Ok(peer), Ok(local)) = (socket.peer_addr(), socket.local_addr()) else { return };
    let received = tokio::select! {
        received = shared.gateway.receive(socket, "redis") => received,
        _ = stopped.wait_for(|stopped| *stopped) => return,
    };
    match received {
        Ok(stream) => {
            let session = shared.sessions.begin(peer, local);
            Connection::new(shared, session, stream.peer().cloned()).run(stream, &mut stopped).await;
        }
        Err(error) => debug!(shared.gateway.log(), "a connection was turned away"; "reason" => %error),
    }
}
