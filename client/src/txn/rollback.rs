//! Rolling back a transaction that did not commit: removes its locks and leaves marks, so that a prewrite which is
//! still on its way is refused.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures_util::FutureExt as _;
use nokv_proto::kvrpcpb;

use super::known_outcomes::TxnOutcome;
use super::mutation::LocatedKey;
use super::two_phase::TwoPhase;
use crate::client::Client;
use crate::routing::spread::OnError;

impl Client {
    /// Rolls back `keys` of a transaction whose commit was never sent, in the background.
    ///
    /// Best effort, if the stores can be reached: remaining locks are resolved by others once they have expired.
    pub(crate) async fn clean_up(&self, transaction: &TwoPhase, keys: BTreeSet<Bytes>) {
        self.roll_back(transaction, [BTreeSet::new(), keys]).await;
    }

    /// The same once the commit of the primary was sent, though every response was a refusal: a copy of the request may
    /// still be on its way. So the primary comes first, and the others only when it bears its mark. If it was committed
    /// meanwhile, the next client that meets them resolves them.
    pub(crate) async fn clean_up_from_primary(&self, transaction: &TwoPhase, mut keys: BTreeSet<Bytes>) {
        let primary = keys.take(&transaction.primary.user);
        self.roll_back(transaction, [primary.into_iter().collect(), keys]).await;
    }

    /// Rolls back the `first` keys, and if that succeeds, the `others`. Locks that may be those of an earlier call
    /// stay unless the primary is rolled back.
    async fn roll_back(&self, transaction: &TwoPhase, [first, others]: [BTreeSet<Bytes>; 2]) {
        if first.is_empty() && others.is_empty() {
            return;
        }
        let (client, start_ts) = (self.clone(), transaction.start_ts);
        let deciding = transaction.may_be_repeated.then(|| transaction.primary.user.clone());
        let work = async move {
            if let Some(primary) = deciding {
                let mut budget = client.budget("clean-up");
                if client.decide(start_ts, &primary, &mut budget).boxed().await? != TxnOutcome::RolledBack {
                    return Ok(());
                }
            }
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
