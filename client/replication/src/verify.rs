//! Compares a primary with its standby at the standby's resolved timestamp, page by page, and orders a repair.
//! A key counts as missing only if its range was read in both clusters; any error ends the comparison.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{join, try_join};
use nokv_client::jobs::Walk;
use nokv_client::{ErrorCode, Feature, Timestamp};
use nokv_proto::nokvpb::replication_record::{Phase, Role};
use nokv_proto::nokvpb::standby_step_request::Step;
use nokv_proto::nokvpb::{ReplicationRecord, StandbyStepResponse};
use tokio::time::{Instant, sleep};

use crate::error::{Error, Result, refuse};
use crate::link::{Link, settle};
use crate::metadata;
use crate::ranges::{self, Range};
use crate::site::{POLL, Side};

const EXAMPLES_MAX: usize = 20;
/// How long garbage collection stays held after a comparison was killed.
const HOLD: Duration = Duration::from_secs(300);
/// The lag above which a standby counts as behind.
const LAG_MAX_MS: u64 = 10_000;

/// How a key of the standby, or of the second cluster of a two-way space, differs from the other cluster's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Difference {
    /// Only the other cluster has it.
    Missing,
    /// The other cluster does not have it.
    Extra,
    /// It has another value.
    Changed,
}

/// The result of a comparison of two clusters.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Verification {
    /// The timestamp at which both were read. A two-way space has none.
    pub at: Option<Timestamp>,
    /// The number of keys that were compared.
    pub keys: u64,
    /// Those that are [`Difference::Missing`].
    pub missing: u64,
    /// Those that are [`Difference::Extra`].
    pub extra: u64,
    /// Those that are [`Difference::Changed`].
    pub changed: u64,
    /// The first 20 keys that differ.
    pub examples: BTreeMap<Bytes, Difference>,
    /// Keys of a two-way space that were not compared, because a new write was on its way.
    pub skipped: u64,
    /// The users, roles, tokens and keyspaces that differ. `None` for a two-way space, and below cluster version 0.4.
    pub metadata: Option<Vec<String>>,
    /// Those that were created on the standby. They are no difference.
    pub own_metadata: Vec<String>,
    /// Replication is behind, or has stopped.
    pub is_behind: bool,
    /// They cover all keys that differ.
    ranges: Vec<Range>,
}

impl Difference {
    /// `missing`, `extra` or `changed`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Missing => "missing",
            Self::Extra => "extra",
            Self::Changed => "changed",
        }
    }

    pub(crate) fn between(first: Option<&Bytes>, second: Option<&Bytes>) -> Option<Self> {
        match (first, second) {
            (Some(_), None) => Some(Self::Missing),
            (None, Some(_)) => Some(Self::Extra),
            _ => (first != second).then_some(Self::Changed),
        }
    }
}

impl Verification {
    /// True if no difference was found.
    pub fn is_equal(&self) -> bool {
        self.examples.is_empty() && self.metadata.as_ref().is_none_or(Vec::is_empty)
    }

    pub(crate) fn add(&mut self, key: &[u8], difference: Difference) {
        self.keys += 1;
        match difference {
            Difference::Missing => self.missing += 1,
            Difference::Extra => self.extra += 1,
            Difference::Changed => self.changed += 1,
        }
        // A copy, since the key shares the memory of a whole response.
        self.examples.insert(Bytes::copy_from_slice(key), difference);
    }

    /// Adds a page.
    pub(crate) fn and(mut self, page: Self) -> Self {
        self.keys += page.keys;
        self.missing += page.missing;
        self.extra += page.extra;
        self.changed += page.changed;
        self.skipped += page.skipped;
        self.examples.extend(page.examples);
        page.ranges.into_iter().for_each(|range| ranges::add(&mut self.ranges, range));
        Self { examples: self.examples.into_iter().take(EXAMPLES_MAX).collect(), ..self }
    }
}

/// A primary, and its complete standby.
struct Pair<'a> {
    primary: Side<'a>,
    standby: Side<'a>,
}

impl Link {
    /// Compares the transactional keys, users and keyspaces of both clusters, while writes go on. It holds garbage
    /// collection in both, and changes nothing else.
    ///
    /// # Errors
    /// [`Error::Refused`] if the standby is incomplete, or has data that the primary has lost; [`Error::Lagging`] if it
    /// does not get past a range deletion; [`Error::Cluster`] if any key cannot be read.
    pub async fn verify(&self) -> Result<Verification> {
        settle(|| self.try_verify()).await
    }

    /// The checks of [`Link::repair`]. It changes no data, and returns the id and the name of the standby.
    ///
    /// # Errors
    /// As [`Link::verify`]; [`Error::Lagging`] if no replicator is running.
    pub async fn check_repair(&self) -> Result<(u64, String)> {
        let check = || async {
            let pair = self.pair_to_repair().await?;
            pair.reach(pair.primary.site.timestamp().await?.0).await?;
            Ok((pair.standby.cluster_id, pair.standby.to_string()))
        };
        settle(check).await
    }

    /// Has the running replicator copy the ranges again in which [`Link::verify`] has `found` differences, and waits
    /// until it has. It requires cluster version 0.4.
    ///
    /// # Errors
    /// As [`Link::check_repair`]. The order may be stored all the same, and the next replicator then follows it.
    pub async fn repair(&self, found: &Verification) -> Result<()> {
        let order = |record: &mut ReplicationRecord| {
            found.ranges.iter().for_each(|range| ranges::add(&mut record.repair_ranges, range.clone()));
            record.epoch += 1;
        };
        let repair = || async {
            let mut pair = self.pair_to_repair().await?;
            if pair.standby.phase() != Phase::Streaming {
                pair.reach(pair.standby.record.copy_ts).await?;
                return Err(Error::Superseded);
            }
            metadata::compare(&pair.primary, &pair.standby, true).await?;
            pair.standby.change(order).await?;
            pair.reach(pair.standby.record.resolved_ts + 1).await
        };
        settle(repair).await
    }

    async fn pair(&self) -> Result<Pair<'_>> {
        let (first, second) = self.linked_sides().await?;
        let (primary, standby) = match (first.role(), second.role()) {
            (Role::Primary, Role::Standby) => (first, second),
            (Role::Standby, Role::Primary) => (second, first),
            _ => {
                return refuse(format!(
                    "{first} and {second} are not a primary and its standby; see `nokv replication status`"
                ));
            }
        };
        standby.require_source(&primary).await?;
        if !standby.is_complete() {
            return refuse(format!("the initial copy to {standby} is incomplete; let the replicator finish it"));
        }
        if standby.has_gone_back(&primary).await? {
            return refuse(format!(
                "{standby} has lost data that it had confirmed to {primary}; `nokv replication run` copies it again"
            ));
        }
        Ok(Pair { primary, standby })
    }

    async fn pair_to_repair(&self) -> Result<Pair<'_>> {
        let pair = self.pair().await?;
        // Without histories, a primary that has gone back would not be noticed.
        if let Some(side) = [&pair.primary, &pair.standby].into_iter().find(|side| !side.has_histories()) {
            return refuse(format!(
                "a repair requires cluster version {}; finish the upgrade of {side}",
                Feature::Histories.since()
            ));
        }
        if pair.primary.phase() == Phase::Draining || pair.standby.phase() == Phase::Promoting {
            return refuse("a switchover or a promotion is unfinished; see `nokv replication status`".to_owned());
        }
        Ok(pair)
    }

    async fn try_verify(&self) -> Result<Verification> {
        let pair = self.pair().await?;
        let (at, now) = (pair.at(), pair.primary.site.timestamp().await?);
        let name = format!("verify-{now}");
        let compared = pair.compare_holding(&name).await;
        // A hold that is not released expires.
        let _ = pair.hold(&name, Duration::ZERO).await;
        let found = match compared {
            Err(error) if error.code() == ErrorCode::SnapshotTooOld => return pair.again_from(now.0).await,
            compared => compared?,
        };
        let (metadata, own) =
            metadata::compare(&pair.primary, &pair.standby, false).await?.map(|it| (it.differences, it.own)).unzip();
        // Neither cluster may have been replaced meanwhile.
        if self.pair().await?.standby.record.link_id != pair.standby.record.link_id {
            return Err(Error::Superseded);
        }
        let is_behind = at.later(LAG_MAX_MS) < now;
        Ok(Verification { at: Some(at), metadata, own_metadata: own.unwrap_or_default(), is_behind, ..found })
    }
}

impl Pair<'_> {
    fn at(&self) -> Timestamp {
        Timestamp(self.standby.record.resolved_ts)
    }

    async fn hold(&self, name: &str, ttl: Duration) -> Result<()> {
        let [primary, standby] = [self.primary.site, self.standby.site].map(|site| async move {
            site.client().hold_versions(name, self.at(), ttl).await.map_err(|error| site.error(error))
        });
        let (primary, standby) = join(primary, standby).await;
        primary.and(standby)
    }

    async fn keep_holding(&self, name: &str) -> Result<Infallible> {
        loop {
            sleep(HOLD / 5).await;
            self.hold(name, HOLD).await?;
        }
    }

    async fn compare_holding(&self, name: &str) -> Result<Verification> {
        self.hold(name, HOLD).await?;
        let site = self.primary.site;
        let walk = Walk::new(vec![Range::default()], site.options.in_flight, |part, _| self.compare_page(part));
        let walk = walk.divided_by(|key| site.behind_region(key));
        tokio::select! {
            biased;
            found = walk.fold(Verification::default(), Verification::and) => found,
            Err(error) = self.keep_holding(name) => Err(error),
        }
    }

    /// Compares the beginning of `part`, as far as the pages of both clusters reach.
    async fn compare_page(&self, part: Range) -> Result<(Verification, Option<Bytes>)> {
        let (ours, theirs) = try_join(self.export(&self.primary, &part), self.export(&self.standby, &part)).await?;
        let next = [ours.resume_key, theirs.resume_key].into_iter().flatten().min();
        let [ours, theirs] = [ours.changes, theirs.changes].map(|pairs| {
            let within = pairs.into_iter().filter(|pair| next.as_ref().is_none_or(|next| pair.key < *next));
            BTreeMap::from_iter(within.map(|pair| (pair.key, pair.value)))
        });
        let mut found = Verification::default();
        for key in ours.keys().chain(theirs.keys().filter(|key| !ours.contains_key(*key))) {
            match Difference::between(ours.get(key), theirs.get(key)) {
                Some(difference) => found.add(key, difference),
                None => found.keys += 1,
            }
        }
        if let (Some(first), Some(last)) = (found.examples.keys().next(), found.examples.keys().next_back()) {
            let range = Range { start_key: first.clone(), end_key: [&last[..], &[0]].concat().into() };
            // A range deletion or a restore also changes what the primary had at earlier timestamps.
            let rewritten =
                self.primary.step_once(&self.primary.request(Step::Inspect, range.clone(), 0)).await?.history;
            if rewritten > self.at().0 {
                return self.again_from(rewritten).await;
            }
            found.ranges.push(range);
        }
        Ok((found, next))
    }

    async fn export(&self, side: &Side<'_>, part: &Range) -> Result<StandbyStepResponse> {
        let request = side.request(Step::Export, part.clone(), self.at().0);
        loop {
            let page = side.step_once(&request).await?;
            if page.locks.is_empty() {
                return Ok(page);
            }
            side.site.client().finish_locks(page.locks).await.map_err(|error| side.site.error(error))?;
        }
    }

    /// Has the comparison begin again, once the standby has reached `timestamp`.
    async fn again_from<T>(&self, timestamp: u64) -> Result<T> {
        self.reach(timestamp).await.and(Err(Error::Superseded))
    }

    /// Waits until the standby has reached `timestamp`, for as long as it makes progress.
    async fn reach(&self, timestamp: u64) -> Result<()> {
        let (site, mut last, mut moved) = (self.standby.site, None, Instant::now());
        loop {
            let ReplicationRecord { resolved_ts, copy_ranges, .. } = site.side().await?.record;
            if resolved_ts >= timestamp {
                return Ok(());
            }
            let progress = Some((resolved_ts, copy_ranges));
            if progress != last {
                (last, moved) = (progress, Instant::now());
            } else if moved.elapsed() >= site.options.catch_up_max {
                return Err(Error::Lagging { site: self.standby.to_string(), waited: site.options.catch_up_max });
            }
            sleep(POLL).await;
        }
    }
}
