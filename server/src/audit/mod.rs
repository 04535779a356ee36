//! The audit log: who did what, as JSON lines in a file. Denials, calls that need a right over the cluster, changes of
//! users; handshakes that failed; reads and writes of keys for roles that ask for it. Values are never in it, and keys
//! only if logs may have them.
//!
//! ```text
//!   permissions ──Record──▶ queue ──▶ a thread (write.rs) ──▶ FILE, begun anew if somebody has moved it away
//! ```
//!
//! * `change.rs`: a change of users, roles or tokens. `page.rs`: a denial on an HTTP port.
//!
//! Invariants: nobody waits for the disk. While it takes nothing, records wait in the queue; what finds no room there
//! is counted. A change of users or settings is refused meanwhile, for it has to be in the log.

mod change;
mod page;
mod write;

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{SyncSender, sync_channel};

use nokv_transport::Seldom;
use prometheus::{IntCounter, Opts};
use serde::Serialize;
use slog::Logger;
use tonic::Status;

pub(crate) use change::AuditedChange;
pub(crate) use page::AuditedPage;

/// Records that may wait to be written.
const QUEUE_MAX: usize = 16_384;

/// What hears who wants to change users or settings while the log takes nothing.
pub(crate) const NO_ROOM: &str = "cannot record this call: the audit log of this node is not accepting records; check \
     the disk that holds --audit-log";

/// The audit log, as JSON lines in a file. Clones write to the same file; the default one to none.
#[derive(Clone, Debug, Default)]
pub struct Audit(Option<Arc<Shared>>);

#[derive(Debug)]
struct Shared {
    queue: SyncSender<Record>,
    dropped: IntCounter,
    /// Whether the disk takes nothing at the moment. The thread that writes looks here, too, whether anybody is left.
    is_stuck: Arc<AtomicBool>,
    /// Handshakes that failed for the same reason are written once a minute.
    handshakes: Seldom,
}

/// One line.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Record {
    /// RFC 3339; set when it is written.
    pub(crate) time: String,
    /// The store of this node.
    pub(crate) node: u64,
    /// Empty if nobody knows who it was.
    pub(crate) user: String,
    pub(crate) address: String,
    pub(crate) call: String,
    /// 0 if the call is about none.
    pub(crate) region: u64,
    /// Of a change of users, roles or tokens: which.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) change: String,
    /// Keys and ranges that were read or written.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) keys: Vec<String>,
    /// `allowed`, or why it was denied.
    pub(crate) outcome: String,
}

impl Audit {
    /// Writes to `path`, behind what is there, for the store `node`.
    ///
    /// # Errors
    /// If the file cannot be opened.
    pub fn open(path: &Path, node: u64, log: Logger) -> io::Result<Self> {
        let mut file = write::LogFile::open(path, node)?;
        let (queue, records) = sync_channel::<Record>(QUEUE_MAX);
        let is_stuck = Arc::new(AtomicBool::new(false));
        let stuck = Arc::downgrade(&is_stuck);
        let run = move || file.write_all_of(&records, &stuck, &log);
        std::thread::Builder::new().name("nokv-audit".to_owned()).spawn(run)?;
        let options = Opts::new("nokv_audit_dropped_total", "Audit records dropped because the queue was full.");
        let dropped = IntCounter::with_opts(options).map_err(io::Error::other)?;
        Ok(Self(Some(Arc::new(Shared { queue, dropped, is_stuck, handshakes: Seldom::default() }))))
    }

    /// Writes a record, soon. False if there is no room for it, or none on the disk at the moment.
    pub(crate) fn note(&self, record: Record) -> bool {
        let Some(shared) = &self.0 else { return true };
        let has_room = shared.queue.try_send(record).is_ok();
        if !has_room {
            shared.dropped.inc();
        }
        has_room && !shared.is_stuck.load(Ordering::Relaxed)
    }

    /// Whether anybody reads what is noted.
    pub(crate) fn is_on(&self) -> bool {
        self.0.is_some()
    }

    /// For calls that have to be in the log.
    ///
    /// # Errors
    /// `UNAVAILABLE` while nothing can be written to it.
    pub(crate) fn check_room(&self) -> Result<(), Status> {
        match &self.0 {
            Some(shared) if shared.is_stuck.load(Ordering::Relaxed) => Err(Status::unavailable(NO_ROOM)),
            _ => Ok(()),
        }
    }

    /// Writes that somebody did not get past the handshake.
    pub fn note_handshake(&self, from: SocketAddr, why: &str) {
        let Some(shared) = &self.0 else { return };
        if shared.handshakes.is_due(&format!("{why} {}", from.ip())) {
            let (address, call) = (from.to_string(), "TLS handshake".to_owned());
            self.note(Record { address, call, outcome: why.to_owned(), ..Record::default() });
        }
    }

    /// Writes that a call was denied, and why. `user` is empty if the caller is unknown.
    pub fn note_denial(&self, user: &str, from: Option<SocketAddr>, call: &str, why: &str) {
        if self.is_on() {
            let address = from.map(|from| from.to_string()).unwrap_or_default();
            let (user, call, outcome) = (user.to_owned(), call.to_owned(), why.to_owned());
            self.note(Record { user, address, call, outcome, ..Record::default() });
        }
    }

    /// Its counter, for the metrics.
    pub fn dropped(&self) -> Option<IntCounter> {
        self.0.as_ref().map(|shared| shared.dropped.clone())
    }
}
