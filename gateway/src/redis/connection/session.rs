//! The state of a connection: what it has chosen, and what others are shown of it.
//! Nothing of it outlives the connection.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::log_in::NOBODY;
use super::multi::{Queue, Watched};
use super::serve::Shared;
use crate::redis::protocol::reply::{Protocol, Reply};

/// The state of one connection.
pub(crate) struct Session {
    pub(crate) id: u64,
    /// The number of its database.
    pub(crate) database: usize,
    pub(crate) protocol: Protocol,
    /// The commands since `MULTI`.
    pub(crate) queue: Option<Queue>,
    pub(crate) watched: Vec<Watched>,
    pub(crate) shown: Arc<Shown>,
}

/// What a command without keys works on.
pub(crate) struct Context<'c> {
    pub(crate) session: &'c mut Session,
    pub(crate) shared: &'c Shared,
}

/// What `CLIENT LIST` shows of a connection.
pub(crate) struct Shown {
    pub(crate) id: u64,
    pub(crate) peer: SocketAddr,
    pub(crate) local: SocketAddr,
    pub(crate) began: Instant,
    pub(crate) state: Mutex<ShownState>,
}

/// The part of it that changes.
pub(crate) struct ShownState {
    pub(crate) name: Bytes,
    pub(crate) library: Bytes,
    pub(crate) library_version: Bytes,
    /// The account that was named.
    pub(crate) user: String,
    pub(crate) database: usize,
    pub(crate) protocol: Protocol,
    pub(crate) command: &'static str,
    pub(crate) at: Instant,
    /// Commands since `MULTI`.
    pub(crate) queued: Option<usize>,
}

/// The connections of a gateway.
#[derive(Default)]
pub(crate) struct Sessions {
    last_id: AtomicU64,
    pub(crate) all: Mutex<BTreeMap<u64, Arc<Shown>>>,
}

impl Sessions {
    pub(crate) fn begin(&self, peer: SocketAddr, local: SocketAddr) -> Session {
        let id = self.last_id.fetch_add(1, Ordering::Relaxed) + 1;
        let state = ShownState {
            name: Bytes::new(),
            library: Bytes::new(),
            library_version: Bytes::new(),
            user: NOBODY.to_owned(),
            database: 0,
            protocol: Protocol::default(),
            command: "NULL",
            at: Instant::now(),
            queued: None,
        };
        let shown = Arc::new(Shown { id, peer, local, began: Instant::now(), state: Mutex::new(state) });
        self.all.lock().insert(id, shown.clone());
        Session { id, database: 0, protocol: Protocol::default(), queue: None, watched: Vec::new(), shown }
    }

    pub(crate) fn end(&self, session: &Session) {
        self.all.lock().remove(&session.id);
    }
}

impl Session {
    /// Has others see its present state.
    pub(crate) fn show(&self, command: &'static str) {
        let mut state = self.shown.state.lock();
        (state.database, state.protocol, state.command) = (self.database, self.protocol, command);
        state.at = Instant::now();
        state.queued = self.queue.as_ref().map(Queue::len);
    }

    /// The reply to a request that is not run. The transaction that it is part of fails: with `EXEC`, or at once if
    /// that is what is refused, since clients take the transaction for ended then.
    pub(crate) fn refuse(&mut self, request: &[Bytes], refused: Reply) -> Reply {
        let is_exec = request.first().is_some_and(|name| name.eq_ignore_ascii_case(b"exec"));
        match refused {
            Reply::Error(reason) if is_exec && (self.queue.is_some() || request.len() > 1) => {
                (self.queue, self.watched) = (None, Vec::new());
                let reason = reason.strip_prefix("ERR ").unwrap_or(&reason);
                Reply::error(format!("EXECABORT Transaction discarded because of: {reason}"))
            }
            refused => {
                self.queue.iter_mut().for_each(|queue| queue.is_spoilt = true);
                refused
            }
        }
    }

    /// Makes it as good as new, but for its number.
    pub(crate) fn reset(&mut self) {
        (self.database, self.protocol) = (0, Protocol::default());
        (self.queue, self.watched) = (None, Vec::new());
        self.shown.state.lock().name = Bytes::new();
    }
}

impl Shown {
    /// One line, with the fields that Redis has and clients read.
    pub(crate) fn line(&self) -> String {
        let state = self.state.lock();
        let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
        format!(
            "id={} addr={} laddr={} fd=-1 name={} age={} idle={} flags={} db={} sub=0 psub=0 ssub=0 multi={} qbuf=0 \
             qbuf-free=0 argv-mem=0 multi-mem=0 rbs=0 rbp=0 obl=0 oll=0 omem=0 tot-mem=0 events=r cmd={} user={} \
             redir=-1 resp={} lib-name={} lib-ver={}",
            self.id,
            self.peer,
            self.local,
            text(&state.name),
            self.began.elapsed().as_secs(),
            state.at.elapsed().as_secs(),
            if state.queued.is_some() { "x" } else { "N" },
            state.database,
            state.queued.map_or(-1, |queued| i64::try_from(queued).unwrap_or(i64::MAX)),
            state.command,
            state.user,
            state.protocol as u8,
            text(&state.library),
            text(&state.library_version),
        )
    }
}
