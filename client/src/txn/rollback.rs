//! Rolling back a transaction that did not commit: removes its locks and leaves marks, so that a prewrite which is
//! still on its way is refused.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures_util::FutureExt as _;
use nokv_percolator::Timestamp;
use nokv_proto::kvrpcpb;

use super::mutation::LocatedKey;
use super::two_phase::TwoPhase;
use crate::client::Client;
use crate::routing::spread::OnError;

impl Client {
    /// Rolls back `keys` of a transaction whose commit was never sent, in the background.
    ///
    /// Best effort, if the stores can be reached: remaining locks are resolved by others once they have expired.
    pub(crate) async fn clean_up(&self, transaction: &TwoPhase, keys: BTreeSet<Bytes>) {
        self.roll_back(transaction.start_ts, [BTreeSet::new(), keys]).await;
    }

    /// The same once the commit of the primary was sent, though every response was a refusal: a copy of the request may
    /// still be on its way. So the primary comes first, and the others only when it bears its mark. If it was committed
    /// meanwhile, the next client that meets them resolves them.
    pub(crate) async fn clean_up_from_primary(&self, transaction: &TwoPhase, mut keys: BTreeSet<Bytes>) {
        let primary = keys.take(&transaction.primary.user);
        self.roll_back(transaction.start_ts, [primary.into_iter().collect(), keys]).await;
    }

    /// Rolls back the `first` keys, and if that succeeds, the `others`.
    async fn roll_back(&self, start_ts: Timestamp, [first, others]: [BTreeSet<Bytes>; 2]) {
        if first.is_empty() && others.is_empty() {
            return;
        }
        let client = self.clone();
        let work = async move {
            let request =
                |keys| kvrpcpb::BatchRollbackRequest { start_version: start_ts.0, keys, ..Default::default() };
            let send = |batch| client.end_batch(start_ts, batch, request, |answer| answer.error);
            for keys in [first, others] {
                let keys: Vec<LocatedKey> = keys.into_iter().map(LocatedKey::from).collect();
                client.spread(keys, &client.budget("clean-up"), OnError::GoOn, send).await?;
            }
            Ok(())
        };
        self.inner.background.run(work.boxed()).await;
    }
}
