//! One half of a two-way space: the space in one cluster, and the records that the replicator keeps there.
//! Opening both checks that they belong together.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::try_join;
use nokv_client::jobs::Backoff;
use nokv_client::{Client, ScanRange, ShownKey, Timestamp, Transaction};
use nokv_spaces::two_way::{Pairing, Pass, Progress, Receipt, Records, decode_count, encode_count};
use nokv_spaces::{Directory, Layout};

use super::{Error, Result, TwoWay};

/// Counts of conflicts that are added up in one transaction.
const COUNTS_PAGE: usize = 1_024;
/// How often an order is tried again after it has met another replicator's transaction.
const RETRIES_MAX: usize = 8;

#[derive(Clone)]
pub(super) struct Cluster {
    pub(super) name: Arc<str>,
    pub(super) client: Client,
}

pub(super) struct Half {
    pub(super) cluster: Cluster,
    name: String,
    pub(super) layout: Layout,
    pub(super) records: Records,
    pub(super) pairing: Pairing,
}

/// The position and the receipt in one cluster, unless they were reached with another peer.
#[derive(Default)]
pub(super) struct Stored {
    pub(super) progress: Option<Progress>,
    pub(super) receipt: Option<Receipt>,
}

impl Stored {
    /// When the last comparison was ordered.
    pub(super) fn compared(&self) -> Option<Timestamp> {
        self.progress.as_ref().map(|progress| progress.compared)
    }

    /// The timestamp up to which the writes of its cluster are replicated.
    pub(super) fn replicated(&self) -> Timestamp {
        self.progress.as_ref().filter(|it| !it.is_comparing()).map_or(Timestamp::ZERO, |it| it.resolved)
    }
}

impl Cluster {
    /// Says which cluster an error is from.
    pub(super) fn failed(&self) -> impl Fn(nokv_client::Error) -> Error {
        |source| Error::Cluster { cluster: self.name.to_string(), source }
    }

    /// What the record of `key` says.
    pub(super) fn understood<T>(&self, key: &[u8], decoded: nokv_spaces::Result<T>) -> Result<T> {
        decoded.map_err(|damage| Error::Refused(format!("{}: key {:?}: {damage}", self.name, ShownKey::new(&key))))
    }

    /// Takes and releases a lock, which needs what a write needs: the permission, and a cluster that is no standby.
    pub(super) async fn require_writable(&self, key: Bytes) -> Result<()> {
        let mut probe = self.client.begin_pessimistic().await.map_err(self.failed())?;
        probe.lock_keys([key]).await.map_err(self.failed())?;
        probe.rollback();
        let _ = tokio::time::timeout(self.client.deadline(), self.client.drain()).await;
        Ok(())
    }

    /// The layout of the two-way space `name`, if there is one.
    pub(super) async fn layout(&self, name: &str) -> Result<Option<Layout>> {
        match self.client.existing_space(name).await.map_err(self.failed())? {
            Some(space) if !space.is_two_way() => Err(Error::Refused(format!(
                "space {name:?} in {} was not created for two-way replication; use another name, or drop it",
                self.name
            ))),
            space => Ok(space.map(|space| space.layout().clone())),
        }
    }

    /// Its half of the space `name`, if that was created.
    pub(super) async fn half(&self, name: &str) -> Result<Option<Half>> {
        let Some(layout) = self.layout(name).await? else { return Ok(None) };
        let records = Records::of(layout.space);
        let key = records.pairing_key();
        let Some(record) = self.client.get(&key).await.map_err(self.failed())? else { return Ok(None) };
        let pairing = self.understood(&key, Pairing::decode(&record))?;
        Ok(Some(Half { cluster: self.clone(), name: name.to_owned(), layout, records, pairing }))
    }

    pub(super) async fn existing_half(&self, name: &str) -> Result<Half> {
        let missing = || Error::Refused(format!("two-way space {name:?} not found in {}; create it first", self.name));
        self.half(name).await?.ok_or_else(missing)
    }
}

impl TwoWay {
    /// Both halves, in the order of their creation.
    pub(super) async fn open(&self) -> Result<[Half; 2]> {
        let [one, other] = self.paired_halves().await?;
        self.check_merge(&one.pairing)?;
        Ok(if one.pairing.side < other.pairing.side { [one, other] } else { [other, one] })
    }

    /// Both halves, in the order of [`TwoWay::new`].
    pub(super) async fn paired_halves(&self) -> Result<[Half; 2]> {
        let [one, other] = self.clusters.each_ref().map(|cluster| cluster.existing_half(&self.name));
        let (one, other) = try_join(one, other).await?;
        self.check_distinct(&one.pairing, &other.pairing)?;
        if one.pairing.peer != other.pairing.id || other.pairing.peer != one.pairing.id {
            return Err(Error::Refused(format!(
                "the spaces {:?} in {} and {} are not paired with each other; check the addresses, or create it again",
                self.name, one.cluster.name, other.cluster.name
            )));
        }
        Ok([one, other])
    }

    pub(super) fn check_distinct(&self, one: &Pairing, other: &Pairing) -> Result<()> {
        if one.id != other.id {
            return Ok(());
        }
        let [first, second] = self.clusters.each_ref().map(|cluster| &cluster.name);
        Err(Error::Refused(format!(
            "{first} and {second} are the same cluster, or one is a copy of the other; specify two clusters"
        )))
    }

    pub(super) fn check_merge(&self, pairing: &Pairing) -> Result<()> {
        if pairing.merge.as_deref() == self.merge_name() {
            return Ok(());
        }
        let [stored, given] = [pairing.merge.as_deref(), self.merge_name()]
            .map(|name| name.map_or("last write wins".to_owned(), |name| format!("the merge function {name:?}")));
        Err(Error::Refused(format!(
            "space {:?} settles conflicts by {stored}, not by {given}; use a replicator that does the same",
            self.name
        )))
    }
}

impl Half {
    pub(super) fn directory_key(&self) -> Bytes {
        Directory::SPACES.key(&self.name)
    }

    /// False if the directory's record shows that the space was dropped.
    pub(super) fn is_named_by(&self, record: Option<&Bytes>) -> bool {
        let named = record.and_then(|record| Directory::SPACES.space_with_options(record).ok());
        named.is_some_and(|(space, _)| space == self.layout.space)
    }

    pub(super) fn gone(&self) -> Error {
        let Self { name, cluster, .. } = self;
        Error::Refused(format!("space {name:?} in {} was dropped or paired with another cluster", cluster.name))
    }

    /// Reads the records in a new transaction. Fails if the space was dropped or paired anew.
    async fn begin(&self) -> Result<(Transaction, Stored)> {
        let Self { cluster, records, .. } = self;
        let keys = [self.directory_key(), records.pairing_key(), records.progress_key(), records.receipt_key()];
        let transaction = cluster.client.begin().await.map_err(cluster.failed())?;
        let found = transaction.batch_get(keys.clone()).await.map_err(cluster.failed())?;
        let [named, pairing, progress, receipt] = keys.each_ref().map(|key| found.get(key));
        if !self.is_named_by(named) || pairing != Some(&self.pairing.encode()) {
            return Err(self.gone());
        }
        let progress = cluster.understood(&records.progress_key(), progress.map(Progress::decode).transpose())?;
        let receipt = cluster.understood(&records.receipt_key(), receipt.map(Receipt::decode).transpose())?;
        let peer = self.pairing.peer;
        let (progress, receipt) = (progress.filter(|it| it.peer == peer), receipt.filter(|it| it.peer == peer));
        Ok((transaction, Stored { progress, receipt }))
    }

    /// Writes those of the records that are given.
    async fn commit(&self, mut transaction: Transaction, new: &Stored) -> nokv_client::Result<()> {
        let progress = new.progress.as_ref().map(|it| (self.records.progress_key(), it.encode()));
        let receipt = new.receipt.as_ref().map(|it| (self.records.receipt_key(), it.encode()));
        for (key, record) in progress.into_iter().chain(receipt) {
            transaction.put(key, record)?;
        }
        transaction.commit().await.map(drop)
    }

    pub(super) async fn stored(&self) -> Result<Stored> {
        Ok(self.begin().await?.1)
    }

    /// Stores the position and advances the receipt, unless another replicator is further. Returns what is stored, or
    /// `None` if a comparison was ordered since.
    pub(super) async fn store(
        &self,
        progress: &Progress,
        advance: impl FnOnce(Receipt) -> Option<Receipt>,
    ) -> Result<Option<Stored>> {
        let (transaction, old) = self.begin().await?;
        let Some(stored) = old.progress.as_ref().filter(|it| it.compared == progress.compared) else { return Ok(None) };
        let new = Stored { progress: Some(progress.clone()), receipt: old.receipt.clone().and_then(advance) };
        let is_stored = stored.resolved <= progress.resolved
            && is_committed(self.commit(transaction, &new).await).map_err(self.cluster.failed())?;
        Ok(Some(if is_stored { new } else { old }))
    }

    /// Stores a new position, from which all keys of this cluster are compared, and the receipt that `edit` returns.
    pub(super) async fn order_comparison(&self, edit: impl Fn(Option<Receipt>) -> Option<Receipt>) -> Result<()> {
        let mut backoff = Backoff::default();
        loop {
            let (transaction, old) = self.begin().await?;
            let (now, pass) = (transaction.start_ts(), Some(Pass { compares: true, next: Bytes::new() }));
            let progress = Some(Progress { peer: self.pairing.peer, compared: now, resolved: now, passed: now, pass });
            match self.commit(transaction, &Stored { progress, receipt: edit(old.receipt) }).await {
                Err(nokv_client::Error::Aborted { .. }) if backoff.failures() < RETRIES_MAX => backoff.wait().await,
                outcome => return outcome.map_err(self.cluster.failed()),
            }
        }
    }

    /// The sum of counts of conflicts.
    pub(super) fn sum(&self, counts: &[(Bytes, Bytes)]) -> Result<u64> {
        let count = |(key, record): &(Bytes, Bytes)| self.cluster.understood(key, decode_count(record));
        counts.iter().try_fold(0, |sum: u64, pair| Ok(sum.saturating_add(count(pair)?)))
    }

    pub(super) fn counts(&self) -> ScanRange {
        let (start, end) = self.records.counts();
        ScanRange { start, end }
    }

    /// Replaces the counts that single transactions have left by their sum.
    pub(super) async fn add_up_counts(&self) -> Result<()> {
        let failed = self.cluster.failed();
        loop {
            let mut transaction = self.cluster.client.begin().await.map_err(&failed)?;
            let counts = transaction.scan(self.counts(), COUNTS_PAGE).await.map_err(&failed)?;
            let [(first, _), others @ ..] = counts.as_slice() else { return Ok(()) };
            if others.is_empty() {
                return Ok(());
            }
            transaction.put(first, encode_count(self.sum(&counts)?)).map_err(&failed)?;
            others.iter().try_for_each(|(key, _)| transaction.delete(key)).map_err(&failed)?;
            if !is_committed(transaction.commit().await).map_err(&failed)? || counts.len() < COUNTS_PAGE {
                return Ok(());
            }
        }
    }
}

/// False if a commit has met another transaction.
pub(super) fn is_committed<T>(outcome: nokv_client::Result<T>) -> nokv_client::Result<bool> {
    match outcome {
        Err(nokv_client::Error::Aborted { .. } | nokv_client::Error::Locked { .. }) => Ok(false),
        outcome => outcome.map(|_| true),
    }
}
