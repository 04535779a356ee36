//! The unfinished or last restore, and the keyspaces that it brings back with their ids.
//! The record is replaced only by a caller that knows it, so that a former leader's coordinator cannot undo a phase.

use nokv_engine::WriteBatch;
use nokv_proto::history::Cause;
use nokv_proto::keyspacepb::KeyspaceMeta;
use nokv_proto::nokvpb::RestoreJob;
use nokv_proto::nokvpb::replication_record::{Phase as LinkPhase, Role};
use nokv_proto::nokvpb::restore_job::Phase;
use nokv_proto::nokvpb::restore_source::Scope;
use nokv_proto::version::Feature;

use super::records::Records;
use super::{KeyspaceRef, Refusal, Reply, State};

/// A change that a restore makes in placement.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum RestoreChange {
    /// Replaces the first job by the second.
    Job(Box<[RestoreJob; 2]>),
    /// Creates a keyspace with its id, or replaces the one with this id and name.
    Keyspace(KeyspaceMeta),
}

impl State {
    /// The unfinished or last restore; the default if there never was one.
    pub fn restore(&self) -> &RestoreJob {
        &self.restore
    }

    /// True while a restore is unfinished.
    #[doc(hidden)]
    pub fn is_restoring(&self) -> bool {
        self.restore.is_unfinished()
    }

    /// Keeps a restore that has begun to write from going on where it was: its coordinator must begin the phase again.
    /// One that is still writing is then aborted. One that is opening its ranges cannot be, and reports the count.
    pub(super) fn doubt_restore(&mut self, batch: &mut WriteBatch) {
        if self.is_restoring() && self.restore.phase() != Phase::Checking {
            self.restore.recoveries += 1;
            // A leader of release 0.3 does not know that count. Without the digest it writes all files again.
            self.restore.plan = 0;
            Records(batch).restore(&self.restore);
        }
    }

    /// True if no other keyspace has the id or the name of `keyspace`.
    pub fn may_restore_keyspace(&self, keyspace: &KeyspaceMeta) -> bool {
        let known = [KeyspaceRef::Id(keyspace.id()), KeyspaceRef::Name(keyspace.name.clone())];
        known.iter().filter_map(|it| self.keyspace(it)).all(|it| it.id() == keyspace.id() && it.name == keyspace.name)
    }

    /// Why no restore may begin here, if the cluster's part in replication forbids it.
    #[doc(hidden)]
    pub fn restore_obstacle(&self) -> Option<&'static str> {
        let link = &self.replication;
        if link.fenced {
            return Some("this cluster is fenced: restore into the promoted one, or run `nokv replication stop` here");
        }
        (link.role() == Role::Standby || link.phase() == LinkPhase::Draining)
            .then_some("this cluster is a standby, or is being switched over: restore into the primary")
    }

    /// Decides `change`.
    ///
    /// # Errors
    /// [`Refusal`]; nothing was changed.
    pub fn change_restore(&mut self, change: RestoreChange, batch: &mut WriteBatch) -> Result<Reply, Refusal> {
        self.cluster_version().require(Feature::Restore)?;
        match change {
            RestoreChange::Job(jobs) => {
                let [expected, job] = *jobs;
                if self.restore != expected && self.restore != job {
                    return Err(Refusal::Wrong("another command has continued the restore"));
                }
                if let Some(reason) = self.restore_obstacle().filter(|_| job.id != self.restore.id) {
                    return Err(Refusal::Wrong(reason));
                }
                let is_whole = job.source.as_ref().is_some_and(|source| source.scope() == Scope::Cluster);
                if is_whole && job.phase() == Phase::Opening && self.restore.phase() != Phase::Opening {
                    self.begin_history(Cause::Restore, 0, batch);
                }
                Records(batch).restore(&job);
                self.restore = job;
                Ok(Reply::Done)
            }
            RestoreChange::Keyspace(keyspace) if self.may_restore_keyspace(&keyspace) => {
                self.put_keyspace(keyspace, batch)
            }
            RestoreChange::Keyspace(keyspace) => Err(Refusal::KeyspaceExists(keyspace.name)),
        }
    }
}

#[cfg(test)]
mod tests {
    use nokv_engine::{Engine as _, MemoryEngine};
    use nokv_proto::version::Version;

    use super::*;

    #[test]
    fn the_job_is_gated_stored_and_replaced_only_by_a_caller_that_knows_it() {
        let (mut state, mut batch) = (State::default(), WriteBatch::new());
        let job = |id| RestoreJob { id, ..RestoreJob::default() };
        let replace = |old, new| RestoreChange::Job(Box::new([job(old), job(new)]));
        assert!(state.change_restore(replace(0, 5), &mut batch).is_err());
        state.begin_at(Version::CURRENT, false, &mut batch);
        assert!(state.change_restore(replace(0, 5), &mut batch).is_ok());
        assert!(state.change_restore(replace(0, 6), &mut batch).is_err());

        let keyspace = |id, name: &str| {
            RestoreChange::Keyspace(KeyspaceMeta { id: Some(id), name: name.to_owned(), ..KeyspaceMeta::default() })
        };
        let changes = [keyspace(7, "a"), keyspace(7, "a"), keyspace(7, "b"), keyspace(8, "a")];
        assert_eq!(changes.map(|it| state.change_restore(it, &mut batch).is_ok()), [true, true, false, false]);
        let engine = MemoryEngine::new();
        engine.write(&batch, false).unwrap();
        let loaded = State::load(&engine.view()).unwrap();
        assert_eq!((loaded.restore(), loaded.keyspaces_from(1).count()), (&job(5), 1));
    }
}
