//! The timestamps from which key ranges can be read, after a change that has left no versions.
//! Unlike history numbers, they rise only where a read would be wrong, and recoveries keep them.
//!
//! The floor of a restore rejects all earlier reads by clients, except that a restore of the whole cluster keeps the
//! reads up to the restored timestamp. The floor of a range deletion rejects only exports; other readers see what is
//! left, as in TiKV. The initial copy of a standby removes all floors, because its mark rejects all earlier reads.

use bytes::{Buf as _, BufMut as _, Bytes};
use nokv_engine::{KeyRange, failpoint};

use super::{get_part, intersection, outside, put_part};

/// Beyond this, the oldest neighbours are joined.
pub(super) const FLOORS_MAX: usize = 32;

/// A planted bug.
pub(super) const JOIN_WITH_LOWER_FLOOR: &str = "history: joined ranges are readable from the lower timestamp";

/// A range of encoded keys that cannot be read between two timestamps.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Floor {
    start: Bytes,
    end: Bytes,
    /// The restored moment, if a restore has brought the history up to it; else 0.
    kept_up_to: u64,
    readable_from: u64,
}

/// In key order, without overlap. They mean nothing beyond the region. Other keys can be read at any timestamp.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Floors(Vec<Floor>);

impl Floor {
    fn new(range: KeyRange<'_>, kept_up_to: u64, readable_from: u64) -> Self {
        let (start, end) = (Bytes::copy_from_slice(range.start), Bytes::copy_from_slice(range.end));
        Self { start, end, kept_up_to, readable_from }
    }

    fn range(&self) -> KeyRange<'_> {
        KeyRange::new(&self.start, &self.end)
    }

    fn within(&self, range: KeyRange<'_>) -> Option<Self> {
        Some(Self::new(intersection(self.range(), range)?, self.kept_up_to, self.readable_from))
    }

    /// Also refuses the timestamps that `other` refuses.
    fn absorb(&mut self, other: &Self) {
        self.kept_up_to = self.kept_up_to.min(other.kept_up_to);
        self.readable_from = self.readable_from.max(other.readable_from);
    }
}

impl Floors {
    fn new(mut floors: Vec<Floor>) -> Self {
        floors.sort_by(|one, other| one.start.cmp(&other.start));
        floors.dedup_by(|next, last| {
            let is_same = (next.kept_up_to, next.readable_from) == (last.kept_up_to, last.readable_from);
            let continues = is_same && next.start == last.end;
            if continues {
                last.end = next.end.clone();
            }
            continues
        });
        while floors.len() > FLOORS_MAX && join_oldest(&mut floors).is_some() {}
        Self(floors)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// From this timestamp on, all keys can be read.
    pub(super) fn highest(&self) -> u64 {
        self.0.iter().map(|floor| floor.readable_from).max().unwrap_or(0)
    }

    /// The highest floor in `region` that refuses a read at `version`, which `touches` some ranges.
    pub(super) fn above(
        &self,
        version: u64,
        region: KeyRange<'_>,
        touches: impl Fn(KeyRange<'_>) -> bool,
    ) -> Option<u64> {
        let refusing = self.0.iter().filter(|floor| floor.kept_up_to < version && version < floor.readable_from);
        let touched = refusing.filter(|floor| intersection(floor.range(), region).is_some_and(&touches));
        touched.map(|floor| floor.readable_from).max()
    }

    /// Refuses reads of `range` above `kept_up_to` and below `readable_from`, and forgets what lies beyond `region`.
    pub(super) fn raise(&mut self, range: KeyRange<'_>, kept_up_to: u64, readable_from: u64, region: KeyRange<'_>) {
        if intersection(range, region).is_none() {
            return;
        }
        let (mut new, mut floors) = (Floor::new(range, kept_up_to, readable_from), Vec::new());
        for old in &self.0 {
            if intersection(old.range(), range).is_some_and(|both| intersection(both, region).is_some()) {
                new.absorb(old);
            }
            floors.extend(outside(range).into_iter().filter_map(|side| old.within(side?)));
        }
        floors.retain(|floor| intersection(floor.range(), region).is_some());
        floors.push(new);
        *self = Self::new(floors);
    }

    /// Those of the region that results from merging two, each given with its range.
    pub(super) fn merged((one, of_one): (&Self, KeyRange<'_>), (other, of_other): (&Self, KeyRange<'_>)) -> Self {
        let of_one = one.0.iter().filter_map(|floor| floor.within(of_one));
        Self::new(of_one.chain(other.0.iter().filter_map(|floor| floor.within(of_other))).collect())
    }

    /// Appends the stored form.
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        let mut stored = Vec::new();
        for floor in &self.0 {
            stored.put_u64_le(floor.kept_up_to);
            stored.put_u64_le(floor.readable_from);
            put_part(&mut stored, &floor.start);
            put_part(&mut stored, &floor.end);
        }
        put_part(out, &stored);
    }

    /// Reads the content of the part that [`Floors::encode`] has appended.
    pub(super) fn decode(mut stored: &[u8]) -> Option<Self> {
        let mut floors = Vec::new();
        while !stored.is_empty() {
            let (kept_up_to, readable_from) = (stored.try_get_u64_le().ok()?, stored.try_get_u64_le().ok()?);
            let range = KeyRange::new(get_part(&mut stored)?, get_part(&mut stored)?);
            floors.push(Floor::new(range, kept_up_to, readable_from));
        }
        Some(Self(floors))
    }
}

/// Joins the two neighbours whose timestamps are the oldest, with the keys between them.
fn join_oldest(floors: &mut Vec<Floor>) -> Option<()> {
    let pairs = floors.iter().zip(floors.iter().skip(1)).enumerate();
    let (_, at) = pairs.map(|(at, (one, next))| (one.readable_from.max(next.readable_from), at)).min()?;
    let next = floors.remove(at + 1);
    let one = floors.get_mut(at)?;
    let lower = one.readable_from.min(next.readable_from);
    one.absorb(&next);
    if failpoint::is_on(JOIN_WITH_LOWER_FLOOR) {
        one.readable_from = lower;
    }
    one.end = next.end;
    Some(())
}
