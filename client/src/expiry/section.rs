//! One section of a space: asks the stores what has changed, reads the slices that need it, and stores the result.
//! New slices are stored under a new id, so a head never describes those of a concurrent sweep.

use bytes::Bytes;
use nokv_percolator::{Key, Timestamp, failpoint};
use nokv_proto::kvrpcpb::ScanRequest;
use nokv_spaces::{Kind, Section, Slice, Space, Tally};

use super::failpoints::{IGNORE_CHANGES, TRUST_COLLECTED_CHANGES};
use super::{Remover, Sweep};
use crate::read::scan::{Rows, behind, successor};
use crate::{Error, ErrorCode, Mutation, ScanRange};

/// Changed keys in one response. The longest keys fit into a message.
const CHANGES_MAX: u32 = 32;
/// A section ends when the bounds of its slices have this size.
const BOUND_BYTES_MAX: usize = 256 << 10;

/// The slices of a range that has to be read whole.
fn unknown(end: &Bytes) -> Vec<Slice> {
    vec![Slice { end: end.clone(), tally: Tally { due_ms: 0, ..Tally::default() } }]
}

impl<R: Remover> Sweep<'_, R> {
    /// Sweeps as much of `range` as fits into a section, and returns that part.
    pub(super) async fn section(
        &self,
        space: Space,
        range: &ScanRange,
        known: Option<(Section, Bytes)>,
    ) -> Result<Slice, R::Error> {
        let (now, mut writes) = (self.client.timestamp().await?, Vec::new());
        // A new section has room to grow.
        let (mut old, mut slices_max) = (unknown(&range.end), self.page_rows.div_ceil(2));
        if let Some((mut section, id)) = known {
            let [head_key, slices_key] = Section::keys(space, &id);
            let Some(slices) = self.slices_if_due(space, &section, &slices_key, now).await? else {
                section.since = now;
                self.store(vec![Mutation::put(head_key, section.record(space))]).await?;
                return Ok(section.whole);
            };
            (old, slices_max) = (slices, self.page_rows);
            writes.extend([head_key, slices_key].map(Mutation::delete));
        }
        let mut whole = Slice { end: range.start.clone(), tally: Tally::default() };
        let (mut slices, mut bytes, weight) = (Vec::<Slice>::new(), 0, u64::from(self.page_rows));
        for before in old {
            while whole.end < before.end && slices.len() < slices_max as usize && bytes < BOUND_BYTES_MAX {
                let slice = if before.tally.due_ms <= now.physical_ms() {
                    self.slice(space, ScanRange { start: whole.end.clone(), end: before.end.clone() }).await?
                } else {
                    before.clone()
                };
                whole.end = slice.end.clone();
                whole.tally.add(slice.tally);
                bytes += slice.end.len();
                match slices.last_mut() {
                    Some(last) if last.tally.weight.saturating_add(slice.tally.weight) <= weight + weight / 2 => {
                        last.end = slice.end;
                        last.tally.add(slice.tally);
                    }
                    _ => slices.push(slice),
                }
            }
        }
        // Less is cheaper to read than to keep, and joins the gaps around it.
        if self.generation != 0 && whole.tally.weight > weight / 4 {
            let (generation, start) = (self.generation, range.start.clone());
            let section = Section { generation, since: now, start, whole: whole.clone() };
            let [head_key, slices_key] = Section::keys(space, &now.0.to_be_bytes());
            writes.push(Mutation::put(head_key, section.record(space)));
            writes.push(Mutation::put(slices_key, Section::slices_record(space, &slices)));
        }
        self.store(writes).await?;
        Ok(whole)
    }

    /// Writes records of sections, unless another sweep is doing so.
    pub(super) async fn store(&self, writes: Vec<Mutation>) -> Result<(), Error> {
        if writes.is_empty() {
            return Ok(());
        }
        match self.client.without_standby_wait().write_together(writes).await {
            Err(Error::Aborted { .. }) => Ok(()),
            // The old records stay true, and the deletions of this sweep are what frees space.
            Err(error) if error.code() == ErrorCode::DiskFull => Ok(()),
            outcome => outcome.map(drop),
        }
    }

    /// The slices of a section, with those that have changed made due; `None` if none is due.
    async fn slices_if_due(
        &self,
        space: Space,
        section: &Section,
        slices_key: &Bytes,
        now: Timestamp,
    ) -> Result<Option<Vec<Slice>>, Error> {
        let (mut from, end, mut slices) = (section.start.clone(), &section.whole.end, Vec::new());
        while from < *end {
            let Some((changed, next)) = self.changes(space, section, from, now).await? else {
                return Ok(Some(unknown(end)));
            };
            from = next;
            if slices.is_empty() && (!changed.is_empty() || section.whole.tally.due_ms <= now.physical_ms()) {
                let record = self.client.get(slices_key).await?;
                slices = record.and_then(|it| section.decode_slices(space, &it)).unwrap_or_else(|| unknown(end));
            }
            for key in changed {
                let place = slices.partition_point(|slice: &Slice| slice.end <= key);
                if let Some(slice) = slices.get_mut(place).filter(|_| !failpoint::is_on(IGNORE_CHANGES)) {
                    slice.tally.due_ms = 0;
                    from = from.max(slice.end.clone());
                }
            }
        }
        Ok((!slices.is_empty()).then_some(slices))
    }

    /// The first keys that may have changed, and where the rest begins; `None` if the store cannot tell.
    async fn changes(
        &self,
        space: Space,
        section: &Section,
        from: Bytes,
        now: Timestamp,
    ) -> Result<Option<(Vec<Bytes>, Bytes)>, Error> {
        let (first, limit) = (Key::encode(&from), self.page_rows.min(CHANGES_MAX));
        let request = ScanRequest {
            start_key: from,
            end_key: section.whole.end.clone(),
            limit,
            version: now.0,
            key_only: true,
            nokv_changed_since: section.since.0,
            ..Default::default()
        };
        let (route, answer) = self.client.call(first.as_encoded(), &request, &mut self.client.budget("scan")).await?;
        // Only in a database does a deletion leave something to do.
        let is_complete =
            answer.nokv_has_deletions || space.kind != Kind::Database || failpoint::is_on(TRUST_COLLECTED_CHANGES);
        let Rows { pairs, locks } = Rows::of(answer, &route)?;
        let next = match pairs.last() {
            Some((last, _)) if pairs.len() >= limit as usize => successor(last),
            _ => behind(&route.region).unwrap_or(request.end_key),
        };
        Ok((is_complete && locks.is_empty()).then(|| (pairs.into_iter().map(|(key, _)| key).collect(), next)))
    }
}
