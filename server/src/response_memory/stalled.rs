//! Detects connections whose clients have stopped reading responses. Such a connection is harmless until other requests
//! wait for its memory. The connection is then closed, and a client that is still alive reconnects.

use std::collections::BTreeMap;
use std::sync::Weak;
use std::time::Duration;

use tokio::time::Instant;

use super::Node;

/// A connection is stalled if its client reads fewer bytes than this within [`STALLED_AFTER`].
const TAKEN_BYTES_MIN: u64 = 64 << 10;
/// The period over which a client's progress is measured.
const STALLED_AFTER: Duration = Duration::from_secs(5);
/// If two checks are further apart than this, the progress between them is unknown, and the measurement starts again.
const LOOK_GAP_MAX: Duration = Duration::from_secs(3);

/// The observed progress of the connections that have unsent responses.
#[derive(Debug, Default)]
pub(super) struct Looks {
    last: Option<Instant>,
    /// For each connection, the total bytes sent when it last made progress, and the time of that progress.
    taken: BTreeMap<u64, (u64, Instant)>,
}

impl Node {
    /// Closes stalled connections. Call this method about once a second while a request waits for memory.
    pub(super) fn give_up_stalled(&self, now: Instant) {
        let connections: Vec<_> = self.connections.lock().values().filter_map(Weak::upgrade).collect();
        let mut looks = self.looks.lock();
        if looks.last.is_none_or(|last| now - last > LOOK_GAP_MAX) {
            looks.taken.clear();
        }
        looks.last = Some(now);
        for connection in &connections {
            if !connection.has_unsent() {
                looks.taken.remove(&connection.id());
                continue;
            }
            let taken = connection.taken.bytes();
            let (before, since) = looks.taken.entry(connection.id()).or_insert((taken, now));
            if taken >= *before + TAKEN_BYTES_MIN {
                (*before, *since) = (taken, now);
            } else if now - *since >= STALLED_AFTER {
                connection.taken.give_up();
            }
        }
    }
}
