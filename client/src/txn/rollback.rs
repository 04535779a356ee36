//! Rollback of a transaction that did not commit. A rollback removes the locks and writes rollback records, so that
//! stores reject a prewrite that is still in flight.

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
    /// Rolls back `keys` in the background. No commit request may have been sent for the transaction.
    ///
    /// The rollback is best effort. Other clients resolve any remaining locks after they expire.
    pub(crate) async fn clean_up(&self, transaction: &TwoPhase, keys: BTreeSet<Bytes>) {
        self.roll_back(transaction, [BTreeSet::new(), keys]).await;
    }

    /// Rolls back `keys` after the commit of the primary key was rejected. A copy of that request may still be in
    /// flight, so the primary is rolled back first, and the other keys only if that succeeds. If the primary has
    /// committed in the meantime, the next client that encounters the other locks resolves them.
    pub(crate) async fn clean_up_from_primary(&self, transaction: &TwoPhase, mut keys: BTreeSet<Bytes>) {
        let primary = keys.take(&transaction.primary.user);
        self.roll_back(transaction, [primary.into_iter().collect(), keys]).await;
    }

    /// Rolls back the `first` keys and, if that succeeds, the `others`. If the locks may belong to an earlier call with
    /// the same start timestamp, they are removed only after the primary is known to be rolled back.
    async fn roll_back(&self, transaction: &TwoPhase, [first, others]: [BTreeSet<Bytes>; 2]) {
        if first.is_empty() && others.is_empty() {
            return;
        }
        let (client, start_ts) = (self.clone(), transaction.start_ts);
        let deciding = transaction.may_be_repeated.then(|| transaction.primary.user.clone());
        let work = async move {
            if let Some(primary) = deciding {
                let mut budget = client.budget("clean-up");
                budget.exempt_from_tokens();
                if client.decide(start_ts, &primary, &mut budget).boxed().await? != TxnOutcome::RolledBack {
                    return Ok(());
                }
            }
            let request =
                |keys| kvrpcpb::BatchRollbackRequest { start_version: start_ts.0, keys, ..Default::default() };
            let send = |batch| client.end_batch(start_ts, batch, request, |response| response.error);
            for keys in [first, others] {
                let keys: Vec<LocatedKey> = keys.into_iter().map(LocatedKey::from).collect();
                client.spread(keys, &client.budget("clean-up"), OnError::GoOn, send).await?;
            }
            Ok(())
        };
        self.inner.background.run(work.boxed()).await;
    }
}
