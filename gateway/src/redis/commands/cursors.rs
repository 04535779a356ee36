//! Where scans of clients have got to. A cursor is a random number: a counted one would mean another scan on another
//! gateway, and text or large numbers are not understood by all clients.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use nokv_spaces::Database;
use parking_lot::Mutex;
use tokio::time::Instant;

/// Time for which a scan can go on.
const KEPT: Duration = Duration::from_secs(600);
/// Scans that are remembered; the oldest go first.
const SCANS_MAX: usize = 100_000;
/// Larger numbers are rounded by some clients.
const CURSOR_MAX: u64 = (1 << 53) - 1;

/// The positions of clients' scans, by cursor. A cursor is a random number.
#[derive(Default)]
pub(crate) struct Cursors(Mutex<Known>);

#[derive(Default)]
struct Known {
    places: HashMap<u64, (Database, Bytes)>,
    /// By age, the oldest first.
    ages: VecDeque<(Instant, u64)>,
}

impl Cursors {
    /// A cursor for what follows `place` in `database`.
    pub(crate) fn put(&self, database: Database, place: Bytes) -> u64 {
        let mut known = self.0.lock();
        known.forget_old();
        let cursor = fastrand::u64(1..=CURSOR_MAX);
        known.places.insert(cursor, (database, place));
        known.ages.push_back((Instant::now(), cursor));
        cursor
    }

    /// The place of a cursor, which can be used more than once.
    pub(crate) fn get(&self, database: Database, cursor: u64) -> Option<Bytes> {
        let mut known = self.0.lock();
        known.forget_old();
        known.places.get(&cursor).filter(|(of, _)| *of == database).map(|(_, place)| place.clone())
    }
}

impl Known {
    fn forget_old(&mut self) {
        while let Some((since, cursor)) = self.ages.front()
            && (since.elapsed() >= KEPT || self.ages.len() >= SCANS_MAX)
        {
            self.places.remove(cursor);
            self.ages.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use nokv_spaces::SpaceId;

    use super::*;

    const HERE: Database = Database::new(SpaceId(1));

    #[tokio::test(start_paused = true)]
    async fn a_scan_goes_on_for_ten_minutes_in_its_own_database() {
        let cursors = Cursors::default();
        let cursor = cursors.put(HERE, "a".into());
        assert!((1..1 << 53).contains(&cursor));
        tokio::time::advance(KEPT - Duration::from_secs(1)).await;
        assert_eq!(cursors.get(HERE, cursor).unwrap(), "a");
        assert_eq!(cursors.get(Database::new(SpaceId(2)), cursor), None);
        tokio::time::advance(Duration::from_secs(1)).await;
        assert_eq!(cursors.get(HERE, cursor), None);
        (0..SCANS_MAX + 10).for_each(|_| assert!(cursors.put(HERE, "b".into()) > 0));
        assert!(cursors.0.lock().places.len() <= SCANS_MAX);
    }
}
