//! Is this request for this peer, and are its keys this region's? Asked before anything is waited for, and once more of
//! the view; region errors come in the order of the wire's page:
//! store, region, leader, epoch, keys, term, and only then whatever waiting brings.

use std::pin::pin;

use nokv_engine::Engine;
use nokv_proto::metapb::Region;
use nokv_raftstore::marks::RegionMarks;
use nokv_raftstore::{LeaderRegion, Raftstore, RegionError, RegionExt, RegionView, RequestContext};

use super::{ExecuteError, Executor};
use crate::slow_log::stages;

impl<E: Engine> Executor<E> {
    /// Checks all that `context` claims, and `keys` in between where they belong in the order.
    pub(super) fn admit<'k>(
        &self,
        context: &RequestContext,
        keys: impl IntoIterator<Item = &'k [u8]>,
    ) -> Result<LeaderRegion, RegionError> {
        let marks = self.raftstore.restore_marks(context.region_id);
        self.admit_if(context, |region| check_keys(region, marks.as_deref(), keys))
    }

    /// As [`Executor::admit`] for a write. If it `adds_data`, the region's stores must have free disk space.
    pub(super) fn admit_write<'k>(
        &self,
        context: &RequestContext,
        keys: impl IntoIterator<Item = &'k [u8]>,
        adds_data: bool,
    ) -> Result<LeaderRegion, RegionError> {
        let admitted = self.admit(context, keys)?;
        if adds_data {
            self.raftstore.check_room(&admitted.region, context)?;
            self.check_memory()?;
        }
        Ok(admitted)
    }

    /// As [`Executor::admit`], with any check of the keys.
    pub(super) fn admit_if(
        &self,
        context: &RequestContext,
        check_keys: impl FnOnce(&Region) -> Result<(), RegionError>,
    ) -> Result<LeaderRegion, RegionError> {
        let entered = enter_in_any_term(&self.raftstore, context);
        let admitted = entered.map_err(|elsewhere| self.disk_check.cluster_hold().unwrap_or(elsewhere))?;
        self.disk_check.admit()?;
        check_keys(&admitted.region)?;
        if context.term != 0 && context.term != admitted.term {
            return Err(RegionError::TermMoved);
        }
        Ok(admitted)
    }

    /// A read view in which `keys` are this region's.
    pub(super) async fn view<'k>(
        &self,
        context: &RequestContext,
        keys: impl IntoIterator<Item = &'k [u8]>,
    ) -> Result<RegionView<E::View>, ExecuteError> {
        self.disk_check.is_accepted().await?;
        let view = stages::quorum(pin!(self.raftstore.view(context))).await?;
        // The region may have been split since it was admitted.
        check_keys(&view.region, view.restore_marks()?.as_ref(), keys)?;
        Ok(view)
    }
}

/// Checks that `keys` are the region's, and are not being restored.
fn check_keys<'k>(
    region: &Region,
    marks: Option<&RegionMarks>,
    keys: impl IntoIterator<Item = &'k [u8]>,
) -> Result<(), RegionError> {
    keys.into_iter().try_for_each(|key| {
        region.check_key(key)?;
        marks.map_or(Ok(()), |marks| marks.check_key_open(key))
    })
}

/// The term is checked last, so it is left out here.
fn enter_in_any_term<E: Engine>(
    raftstore: &Raftstore<E>,
    context: &RequestContext,
) -> Result<LeaderRegion, RegionError> {
    if context.term == 0 {
        return raftstore.enter(context);
    }
    raftstore.enter(&RequestContext { term: 0, ..context.clone() })
}
