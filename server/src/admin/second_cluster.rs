//! A first node that lost its disk, and created a second cluster because it has no `--join`. If it has taken writes
//! before its old cluster calls, it keeps running so that they can be saved, and reports the mismatch.
//!
//! A call from another cluster proves nothing by itself, because addresses are reused. The caller must look for this
//! store id at the very address at which this cluster was created by default.

use nokv_engine::{Cf, Engine, WriteBatch};
use nokv_proto::nokvpb::{Hello, Problem};
use nokv_raftstore::StoreError;

use super::StoreHandshake;

/// In [`Cf::Raft`]: the advertised address at which this directory created a cluster by default.
const FIRST_ADDRESS_KEY: [u8; 1] = [0x1b];

impl<E: Engine> StoreHandshake<E> {
    /// Records that this directory has just created a cluster by default, at its current address.
    #[doc(hidden)]
    pub fn record_first_address(&self) -> Result<(), StoreError> {
        let mut batch = WriteBatch::new();
        batch.put(Cf::Raft, &FIRST_ADDRESS_KEY, self.address().as_bytes());
        Ok(self.shared.engine.write(&batch, true)?)
    }

    /// The problem of a node that has become a second cluster.
    #[doc(hidden)]
    pub fn second_cluster(&self) -> Option<Problem> {
        self.shared.second_cluster.lock().clone()
    }

    /// Sets or ends that problem.
    #[doc(hidden)]
    pub fn report_second_cluster(&self, problem: Option<Problem>) {
        *self.shared.second_cluster.lock() = problem;
    }

    fn expected_by(&self, old: u64) -> Problem {
        let (me, address) = (self.ident(), self.address());
        Problem::failure(
            "stores",
            format!(
                "cluster mismatch: cluster {old} expects its store {} at {address}, but that node was started on an \
                 empty directory and created cluster {}",
                me.store, me.cluster
            ),
            "save its keys with `nokv export`, then start it on an empty directory with --join; if the new cluster is \
             intended, restart the node with --join and its own address",
        )
    }

    /// Takes note of a caller from another cluster that has dialled this node's address.
    pub(super) fn suspect_second_cluster(&self, caller: &Hello) -> Result<(), StoreError> {
        let first_address = self.shared.engine.get(Cf::Raft, &FIRST_ADDRESS_KEY)?;
        if caller.to_store_id == self.ident().store.0 && first_address.as_deref() == Some(self.address().as_bytes()) {
            self.report_second_cluster(Some(self.expected_by(caller.cluster_id)));
        }
        Ok(())
    }
}
