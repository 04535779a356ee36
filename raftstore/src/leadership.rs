//! A leadership: one term and one version of a region that this store leads.
//!
//! Leaderships continue through splits. If this store applies a split as the leader and wins the first term of a new
//! region, no other store can have written to that region's keys in between. Any other election, and any merge, changes
//! the term or the version, and so begins a leadership that continues none.

use nokv_engine::Engine;
use nokv_proto::metapb::Region;
use nokv_transport::RegionId;
use parking_lot::Mutex;

use crate::records::INITIAL_TERM;
use crate::{Raftstore, RegionExt as _, RegionView, Role};

/// The term of a region's first leader.
const FIRST_TERM: u64 = INITIAL_TERM + 1;

/// A region under one term and one version of its range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub struct Leadership {
    /// The region.
    pub region: RegionId,
    /// Its leader's term.
    pub term: u64,
    version: u64,
}

impl Leadership {
    pub(crate) fn new(region: &Region, term: u64) -> Self {
        Self { region: region.region_id(), term, version: region.epoch().version }
    }

    /// The first leadership of a region that a split has created.
    pub(crate) fn first_of(region: &Region) -> Self {
        Self::new(region, FIRST_TERM)
    }

    /// The leadership under which `view` was taken.
    pub fn of<V>(view: &RegionView<V>) -> Self {
        Self::new(&view.region, view.term)
    }

    /// This store's leadership of `region`, if it believes to lead.
    pub fn here<E: Engine>(raftstore: &Raftstore<E>, region: RegionId) -> Option<Self> {
        let state = raftstore.region(region)?.state;
        (state.role == Role::Leader).then(|| Self::new(&state.region, state.term))
    }

    /// True if nobody has led these keys before.
    pub fn is_first(self) -> bool {
        self.term == FIRST_TERM && self.version <= 1
    }

    /// The earliest known leadership since which only this store has led these keys; perhaps this leadership itself.
    pub fn origin<E: Engine>(self, raftstore: &Raftstore<E>) -> Self {
        raftstore.delegates().get(self.region).map_or(self, |delegate| delegate.succession.origin_of(self))
    }
}

/// A replica's leadership after its last split, and the origin of that leadership.
#[derive(Debug, Default)]
pub(crate) struct Succession(Mutex<Option<(Leadership, Leadership)>>);

impl Succession {
    /// Notes that `leadership`, if this store comes to have it, continues `origin`.
    pub(crate) fn set(&self, leadership: Leadership, origin: Leadership) {
        *self.0.lock() = Some((leadership, origin));
    }

    pub(crate) fn origin_of(&self, leadership: Leadership) -> Leadership {
        self.0.lock().filter(|(noted, _)| *noted == leadership).map_or(leadership, |(_, origin)| origin)
    }
}
