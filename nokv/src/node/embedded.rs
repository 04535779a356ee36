//! A directory that a program has used without a server (`nokv-embedded`), on its way to being the first node of a
//! cluster. What could not go well is refused before anything in it has changed.

use std::sync::Arc;

use nokv_client::TimestampOracle;
use nokv_engine::{EmbeddedRecord, RocksEngine};
use nokv_raftstore::is_whole_and_alone;
use nokv_transport::StoreId;

use super::identity::FIRST_STORE;
use super::{NodeError, NodeOptions, layout};

/// The record of the directory, if it is such a one. If no node has taken it over yet, this one can.
///
/// # Errors
/// [`NodeError::Flags`] if it cannot begin a cluster as `options` say.
pub(super) fn record(engine: &RocksEngine, options: &NodeOptions) -> Result<Option<EmbeddedRecord>, NodeError> {
    let record = EmbeddedRecord::load(engine)?;
    if record.is_none_or(|record| record.serves) {
        return Ok(record);
    }
    let refused = |what: &str| {
        let text = format!(
            "the directory {} contains an embedded database: {what}; nothing was changed",
            options.workdir.display()
        );
        Err(NodeError::Flags(text))
    };
    if !options.join.is_empty() {
        return refused(
            "it can start a new cluster but cannot join one; start it without --join, and join the other nodes to it",
        );
    }
    let store = if options.store == StoreId(0) { FIRST_STORE } else { options.store };
    let regions = options.regions.clone().unwrap_or_else(|| vec![layout::whole_region(store, &options.peers)]);
    if !is_whole_and_alone(&regions, store) {
        return refused(
            "it must start a new cluster alone, with one region, because the other stores do not have the data yet; \
             start it without them, and join them to it",
        );
    }
    if options.placement.is_none() && options.tso.is_none() {
        return refused(
            "new writes need timestamps above those in the directory; let this node host placement, or specify a \
             timestamp server (--tso)",
        );
    }
    Ok(record)
}

/// Makes sure that a timestamp server goes on above what the directory has handed out: what is written below would
/// never be seen.
///
/// # Errors
/// [`NodeError::Flags`] if it does not; [`NodeError::Joining`] if it does not answer.
pub(super) async fn check_time(record: &EmbeddedRecord, oracle: &Arc<dyn TimestampOracle>) -> Result<(), NodeError> {
    let refused = |what: String| NodeError::Flags(format!("{what}; nothing was changed"));
    let now = oracle.timestamps(1).await.map_err(|error| {
        NodeError::Joining(format!("request to the timestamp server failed: {error}; nothing was changed"))
    })?;
    if now.physical_ms() >= record.bound_ms {
        return Ok(());
    }
    Err(refused(format!(
        "the timestamp server is {} ms behind the timestamps in the directory, so new writes would not be visible; \
         correct its clock, or let this node host placement, which continues from those timestamps",
        record.bound_ms - now.physical_ms()
    )))
}
