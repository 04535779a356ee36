//! One half of a two-way space: the space in one cluster, and the records that the replicator keeps there.
//! Opening both checks that they belong together.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::try_join;
use nokv_client::{Client, ScanRange, ShownKey};
use nokv_spaces::two_way::{Pairing, Pass, Progress, Records, decode_count, encode_count};
use nokv_spaces::{Directory, Layout};

use super::{Error, Result, TwoWay};

/// Counts of conflicts that are added up in one transaction.
const COUNTS_PAGE: usize = 1_024;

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

impl Cluster {
    /// Says which cluster an error is from.
    pub(super) fn failed(&self) -> impl Fn(nokv_client::Error) -> Error {
        |source| Error::Cluster { cluster: self.name.to_string(), source }
    }

    /// What the record of `key` says.
    pub(super) fn understood<T>(&self, key: &[u8], decoded: nokv_spaces::Result<T>) -> Result<T> {
        decoded.map_err(|damage| Error::Refused(format!("{}: key {:?}: {damage}", self.name, ShownKey::new(&key))))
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
        let [one, other] = self.clusters.each_ref().map(|cluster| cluster.existing_half(&self.name));
        let (one, other) = try_join(one, other).await?;
        self.check_distinct(&one.pairing, &other.pairing)?;
        if one.pairing.peer != other.pairing.id || other.pairing.peer != one.pairing.id {
            return Err(Error::Refused(format!(
                "the spaces {:?} in {} and {} are not paired with each other; check the addresses, or create it again",
                self.name, one.cluster.name, other.cluster.name
            )));
        }
        self.check_merge(&one.pairing)?;
        Ok(if one.pairing.side < other.pairing.side { [one, other] } else { [other, one] })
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

    /// The stored position, unless it was reached with another peer.
    pub(super) async fn progress(&self) -> Result<Option<Progress>> {
        let record = self.cluster.client.get(self.records.progress_key()).await.map_err(self.cluster.failed())?;
        self.decode_progress(record.as_ref())
    }

    fn decode_progress(&self, record: Option<&Bytes>) -> Result<Option<Progress>> {
        let progress = record.map(Progress::decode).transpose();
        let progress = self.cluster.understood(&self.records.progress_key(), progress)?;
        Ok(progress.filter(|progress| progress.peer == self.pairing.peer))
    }

    /// Stores the position, unless another replicator is further. Returns false if another has ordered a comparison
    /// since. Fails if the space was dropped or paired anew.
    pub(super) async fn store(&self, progress: &Progress) -> Result<bool> {
        let failed = self.cluster.failed();
        let keys = [self.directory_key(), self.records.pairing_key(), self.records.progress_key()];
        let mut transaction = self.cluster.client.begin().await.map_err(&failed)?;
        let found = transaction.batch_get(keys.clone()).await.map_err(&failed)?;
        let [named, pairing, stored] = keys.each_ref().map(|key| found.get(key));
        if !self.is_named_by(named) || pairing != Some(&self.pairing.encode()) {
            return Err(self.gone());
        }
        let order = |progress: &Progress| (progress.compared, progress.resolved);
        if let Some(later) = self.decode_progress(stored)?.filter(|stored| order(stored) > order(progress)) {
            return Ok(later.compared == progress.compared);
        }
        transaction.put(self.records.progress_key(), progress.encode()).map_err(&failed)?;
        is_committed(transaction.commit().await).map(|_| true).map_err(failed)
    }

    /// Stores a new position, from which all keys of this cluster are compared.
    pub(super) async fn order_comparison(&self) -> Result<Progress> {
        let (client, failed) = (&self.cluster.client, self.cluster.failed());
        let now = client.timestamp().await.map_err(&failed)?;
        let pass = Some(Pass { compares: true, next: Bytes::new() });
        let progress = Progress { peer: self.pairing.peer, compared: now, resolved: now, passed: now, pass };
        client.put(self.records.progress_key(), progress.encode()).await.map_err(failed)?;
        Ok(progress)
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
