//! Ending one cluster's part in replication. It also lifts a fence.
//! It needs that cluster only, and on a primary that accepts writes only its placement.

use nokv_proto::nokvpb::ReplicationRecord;
use nokv_proto::nokvpb::replication_record::{Mode, Phase, Role};

use crate::error::{Result, refuse};
use crate::link::{Link, settle};
use crate::preflight::Preview;
use crate::site::{Side, Site};

impl Link {
    /// Stops replication: see [`Site::stop`]. A standby whose copy is complete stays one.
    ///
    /// # Errors
    /// [`crate::Error::Refused`] if the clusters do not belong together.
    pub async fn stop(&self) -> Result<()> {
        let mut sides = Vec::from(<[_; 2]>::from(settle(|| self.linked_sides()).await?));
        sides.retain(|side| side.role() != Role::Standby || !side.is_complete());
        for side in &sides {
            side.site.check_stop().await?;
        }
        for side in &sides {
            side.site.stop().await?;
        }
        Ok(())
    }
}

impl Site {
    /// Ends this cluster's part in replication; the other one need not be reachable. A primary releases garbage
    /// collection, no longer waits for the standby, and accepts writes even if it was fenced. A standby whose copy is
    /// incomplete accepts writes again, and keeps what was copied, which is not a consistent state. A promoted cluster
    /// no longer warns that its former primary is not fenced.
    ///
    /// # Errors
    /// [`crate::Error::Refused`] for a complete standby: see [`Site::promote`].
    pub async fn stop(&self) -> Result<()> {
        settle(|| self.try_stop()).await
    }

    /// Runs the checks of [`Site::stop`], and changes nothing.
    ///
    /// # Errors
    /// As [`Site::stop`].
    pub async fn preview_stop(&self) -> Result<Preview> {
        let side = self.check_stop().await?;
        let note = match (side.role(), side.record.mode()) {
            _ if side.record.fenced => {
                Some("the fence is lifted: this cluster and the promoted one both accept writes")
            }
            (Role::None, _) if side.record.peer_unfenced => {
                Some("the former primary is not fenced, and `nokv cluster status` no longer reports that")
            }
            (Role::None, _) => None,
            (Role::Primary, Mode::SemiSynchronous) => {
                Some("commits no longer wait for the standby, which stays read-only")
            }
            (Role::Primary, _) => Some("the standby stays read-only until `nokv replication promote`"),
            (Role::Standby, _) => Some("the cluster keeps the keys that were copied, which are not a consistent state"),
        };
        let (is_harmless, notes) =
            (!side.record.fenced && side.role() != Role::Standby, Vec::from_iter(note.map(str::to_owned)));
        Ok(Preview { is_harmless, notes, ..Preview::harmless(&side, format!("stop replication on {side}")) })
    }

    async fn check_stop(&self) -> Result<Side<'_>> {
        let side = self.side().await?;
        match side.state() {
            (Role::Standby, _) if side.is_complete() => {
                return refuse(format!(
                    "{side} is a standby; stop replication on its primary, or make it writable with `nokv replication \
                     promote`"
                ));
            }
            (Role::None, Phase::Streaming) if !side.record.peer_unfenced => {}
            (Role::None | Role::Primary, Phase::Streaming) => side.require_admin().await?,
            _ => side.require_ready(false).await?,
        }
        Ok(side)
    }

    async fn try_stop(&self) -> Result<()> {
        let mut side = self.check_stop().await?;
        match side.state() {
            (Role::None, _) if !side.record.fenced => {
                side.open().await?;
                side.end_fence_warning().await
            }
            (Role::None | Role::Primary, _) | (Role::Standby, Phase::Preparing) => side.leave().await,
            (Role::Standby, _) => {
                side.begin_promotion(false).await?;
                side.finish_promotion().await
            }
        }
    }
}

impl Side<'_> {
    /// Gives the role up without touching any key.
    pub(crate) async fn leave(&mut self) -> Result<()> {
        let phase = if self.state() == (Role::Primary, Phase::Streaming) { Phase::Streaming } else { Phase::Opening };
        let edit = |record: &mut ReplicationRecord| {
            if record.role() == Role::Standby {
                (record.link_id, record.peer_cluster_id) = (0, 0);
            }
            (record.fenced, record.diverged, record.peer_unfenced) = (false, false, false);
            // The timeout stays: see `Mode::before_stop`.
            record.set_mode(Mode::Asynchronous);
        };
        self.enter(Role::None, phase, edit).await?;
        self.open().await
    }
}
