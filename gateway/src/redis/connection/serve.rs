//! The Redis protocol on a listener, and the state that its connections share.
//! Accepting and draining connections is in `accept.rs`.

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::http::HeaderValue;
use nokv_client::{Client, HistoryPin};
use nokv_spaces::{AccountId, Counts, HEAD_BYTES_MAX};
use parking_lot::Mutex;
use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::Instant;

use super::Connection;
use super::log_in::Login;
use super::session::Sessions;
use crate::Gateway;
use crate::accept::{Accepted, CONNECTIONS_MAX, Protocol, accept};
use crate::callers::Callers;
use crate::redis::commands::cursors::Cursors;
use crate::redis::commands::scripts::Scripts;
use crate::redis::exec::batcher::Waiting;
use crate::redis::exec::clock::Clock;
use crate::redis::exec::database::Databases;
use crate::redis::exec::key_locks::KeyLocks;
use crate::redis::exec::lanes::Lanes;
use crate::redis::exec::pause::KnownPause;
use crate::redis::exec::snapshot_reads::SnapshotReads;
use crate::redis::exec::view::Limits;
use crate::redis::exec::waiters::Waiters;

/// What the connections of a gateway share, in one history of the cluster.
pub(crate) struct Shared {
    /// The pin of the gateway's client. When it ends, all that is cached here is given up for `next`.
    pub(crate) pin: HistoryPin,
    next: OnceLock<Arc<Shared>>,
    pub(crate) gateway: Gateway,
    pub(crate) began: Instant,
    pub(crate) databases: Databases,
    pub(crate) clock: Clock,
    pub(crate) cursors: Arc<Cursors>,
    pub(crate) scripts: Arc<Scripts>,
    pub(crate) sessions: Arc<Sessions>,
    pub(crate) turns: KeyLocks,
    pub(crate) pause: KnownPause,
    pub(crate) waiters: Waiters,
    pub(crate) limits: Limits,
    /// What each database had when it was last swept.
    pub(crate) counts: Mutex<BTreeMap<usize, Counts>>,
    /// When `counts` may be read again.
    pub(crate) counts_due: Mutex<Instant>,
    pub(crate) rounds: Lanes<Waiting>,
    pub(crate) snapshot_reads: SnapshotReads,
    /// Whose databases these are; `None`: nobody's.
    pub(crate) login: Option<Login>,
    /// Of all who have logged in here, by token and account.
    pub(crate) logins: Callers<(Option<HeaderValue>, String, AccountId), Arc<Shared>>,
    pub(crate) clients: Callers<HeaderValue, Client>,
}

impl Shared {
    pub(crate) fn new(gateway: Gateway) -> Self {
        let options = gateway.client().options();
        let string_bytes = options.value_bytes_max.saturating_sub(HEAD_BYTES_MAX);
        let pin = HistoryPin::default();
        Self {
            limits: Limits {
                string_bytes,
                key_bytes: options.key_bytes_max,
                transaction_keys: options.transaction_keys_max,
            },
            gateway: gateway.of_client(gateway.client().pinned(&pin)),
            pin,
            next: OnceLock::new(),
            began: Instant::now(),
            databases: Databases::default(),
            clock: Clock::default(),
            cursors: Arc::default(),
            scripts: Arc::default(),
            sessions: Arc::default(),
            turns: KeyLocks::default(),
            pause: KnownPause::default(),
            waiters: Waiters::default(),
            counts: Mutex::default(),
            counts_due: Mutex::new(Instant::now()),
            rounds: Lanes::default(),
            snapshot_reads: SnapshotReads::default(),
            login: None,
            logins: Callers::default(),
            clients: Callers::default(),
        }
    }
}

impl Shared {
    /// The same for the latest history that is known.
    pub(crate) fn current(self: &Arc<Self>) -> Arc<Self> {
        let mut current = self;
        while current.pin.has_ended() {
            current = current.next.get_or_init(|| {
                Arc::new(Self {
                    databases: Databases::of_account(self.databases.account()),
                    login: self.login.as_ref().map(Login::unchecked),
                    // Script texts and the names at which scans continue hold in any history.
                    scripts: self.scripts.clone(),
                    cursors: self.cursors.clone(),
                    sessions: self.sessions.clone(),
                    began: self.began,
                    ..Self::new(self.gateway.clone())
                })
            });
        }
        current.clone()
    }

    /// The same for those who have logged in.
    pub(crate) fn of_login(home: &Self, gateway: Gateway, login: Login, account: AccountId) -> Self {
        let (databases, sessions) = (Databases::of_account(account), home.sessions.clone());
        // The connections of one pool may have different logins, because an idle login is forgotten.
        let cursors = home.cursors.clone();
        Self { databases, sessions, cursors, began: home.began, login: Some(login), ..Self::new(gateway) }
    }
}

/// Serves the Redis protocol on `listener`, and deletes expired entries, until `stop` resolves and running commands
/// have finished.
pub async fn serve(gateway: Gateway, listener: TcpListener, stop: impl Future<Output = ()>) {
    // At once, because `INFO` has no numbers of keys before the first pass.
    let expiry = gateway.start_expiry_after(Duration::ZERO);
    accept(Arc::new(Shared::new(gateway)), listener, CONNECTIONS_MAX, stop).await;
    expiry.stop().await;
}

impl Protocol for Shared {
    const NAME: &'static str = "redis";

    fn gateway(&self) -> &Gateway {
        &self.gateway
    }

    async fn serve(self: Arc<Self>, Accepted { stream, remote, local, mut stopped }: Accepted) {
        let (session, requests) = (self.sessions.begin(remote, local), stream.requests());
        Connection::new(self, session, stream.peer().cloned()).run(Box::new(stream), requests, &mut stopped).await;
    }

    async fn refuse(self: Arc<Self>, mut socket: TcpStream) {
        // It is closed whether or not this arrives.
        let _ = socket.write_all(b"-ERR max number of clients reached\r\n").await;
    }

    fn forget_idle(&self) {
        self.clients.forget_idle();
        self.logins.forget_idle();
    }
}
