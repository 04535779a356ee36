//! A prefix is restored at the primary while the standby follows. The restore is paused, which must not hold the
//! standby back, and then resumed or cancelled.

use std::sync::Arc;

use nokv_client::Client;
use nokv_proto::nokvpb::RestoreJob;
use nokv_proto::nokvpb::control_job_request::Action;

use crate::jobs::{Operator, eventually};
use crate::random::Random;
use crate::status::records;
use crate::workloads::value_of;
use crate::world::World;

const SOURCE: &str = "kept/";
/// Keys that are restored, which also changes what earlier snapshots show.
pub(super) const RESTORED: &str = "q/";

/// Returns the id of the paused job.
pub(super) async fn begin(primary: &Arc<World>, client: &Client, random: &mut Random) -> Result<u64, String> {
    for number in 0..4 {
        let put = async || client.put(format!("{SOURCE}{number}"), value_of(number, random)).await;
        eventually("the primary accepts writes", put).await?;
    }
    let operator = Operator::new(primary)?;
    operator.pause_a_restore(operator.complete_backup().await?, SOURCE, RESTORED).await
}

/// Returns the record of the restore when it has ended.
pub(super) async fn end(primary: &Arc<World>, id: u64, random: &mut Random) -> Result<RestoreJob, String> {
    let operator = Operator::new(primary)?;
    let ended = async || {
        let state = records(primary).ok_or("placement does not respond")?;
        let job = state.job(id).map_err(|error| error.to_string())?;
        if job.has_ended() {
            return Ok(state.restore().clone());
        }
        if !job.is_active() {
            operator.control(id, if random.chance(700) { Action::Resume } else { Action::Cancel }).await;
        }
        Err(format!("{job:?}"))
    };
    eventually("a restore beside a standby ends", ended).await
}
