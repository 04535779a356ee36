//! Reading the elements that commands lack: single ones in one request, and ranges page by page.
//! In a pipeline, what the commands behind will lack is read along with it.

use bytes::Bytes;
use nokv_client::{Pair, Result, ScanRange};

use super::attempt::{Attempt, Source};
use super::call::Call;
use super::elements::Span;
use super::view::{Stop, Unread};
use crate::limits::budget::is_over_budget;
use crate::redis::commands::table::Action;
use crate::redis::sweep::ORPHAN_GRACE;

/// Elements of one request, and rows of a range's first page. Values may be large, so later pages grow.
const KEYS_MAX: usize = 4_096;
const ROWS_FIRST: usize = 128;
const ROWS_MAX: usize = 8_192;
/// Bytes up to which a page grows.
const PAGE_BYTES: usize = 1 << 20;

impl Attempt<'_> {
    /// Reads what a command lacks.
    pub(crate) async fn read_for(&mut self, unread: Unread, behind: &[Call]) -> Result<()> {
        let is_one = match &unread {
            Unread::Entry(_) => true,
            Unread::Elements(keys) => keys.len() == 1 && self.view.elements.is_empty(),
            Unread::Span(_) | Unread::Count(_) => false,
        };
        if matches!(self.source, Source::Newest) && !is_one {
            // Several elements are to be of one moment, and so is their entry, which is read again.
            *self = Self::of_snapshot(self.shared).await?;
            return Ok(());
        }
        match unread {
            Unread::Entry(key) => self.read([key].into_iter()).await,
            Unread::Elements(mut keys) => {
                keys.extend(self.foresee(behind));
                self.read_elements(keys).await?;
                if matches!(self.source, Source::Newest) && self.began.elapsed() >= ORPHAN_GRACE {
                    // The collection may have been replaced since its entry was read, and its elements swept.
                    *self = Self::of_snapshot(self.shared).await?;
                }
                Ok(())
            }
            Unread::Span(span) => self.read_span(span).await,
            Unread::Count(range) => self.count(range).await,
        }
    }

    /// A timestamp for a collection that is to be created.
    pub(crate) async fn renew(&mut self) -> Result<()> {
        if let Source::Transaction(None) = &self.source {
            self.begun().await?;
            return Ok(());
        }
        let drawn = self.shared.gateway.client().timestamp().await?;
        self.view.set_generation(drawn);
        Ok(())
    }

    /// The elements that `calls` will lack, as far as that can be seen before the commands ahead of them have run.
    fn foresee(&mut self, calls: &[Call]) -> Vec<Bytes> {
        // Not for each command anew: what one look has missed, the next few will miss as well.
        if calls.len() > self.foresight {
            return Vec::new();
        }
        self.foresight = calls.len() / 2;
        self.view.is_trial = true;
        let mut lacked = Vec::new();
        for call in calls {
            if let Action::Entries(run) | Action::Waits(run) = call.command.action
                && let Err(Stop::Unread(Unread::Elements(keys))) = run(&mut self.scope(call), &call.args)
            {
                lacked.extend(keys);
            }
        }
        self.view.is_trial = false;
        lacked
    }

    async fn read_elements(&mut self, mut keys: Vec<Bytes>) -> Result<()> {
        if let (Source::Newest, [key]) = (&self.source, &keys[..]) {
            let found = self.shared.gateway.client().get(key).await?;
            self.view.elements.learn(key.clone(), found);
            return Ok(());
        }
        keys.sort_unstable();
        keys.dedup();
        for keys in keys.chunks(KEYS_MAX) {
            let mut found = match &self.source {
                Source::Newest => self.shared.gateway.client().batch_get(keys).await?,
                Source::Snapshot(snapshot) => snapshot.batch_get(keys).await?,
                Source::Transaction(_) => {
                    let at = self.read_ts().await?;
                    self.shared.gateway.client().batch_get_at(keys, at).await?
                }
            };
            for key in keys {
                let value = found.remove(key);
                self.view.elements.learn(key.clone(), value);
            }
        }
        Ok(())
    }

    async fn read_span(&mut self, mut span: Span) -> Result<()> {
        let mut rows = ROWS_FIRST;
        while span.count > 0 && span.range.start < span.range.end && !self.view.elements.is_full() {
            let page = Span { count: rows.min(span.count), ..span.clone() };
            let pairs = match self.page_of(&page).await {
                Err(error) if page.count > 1 && is_over_budget(&error) => {
                    rows = page.count.div_ceil(8);
                    continue;
                }
                pairs => pairs?,
            };
            let bytes: usize = pairs.iter().map(|(key, value)| key.len() + value.len()).sum();
            rows = if bytes < PAGE_BYTES / 4 { (rows * 4).min(ROWS_MAX) } else { (rows / 2).max(1) };
            span.count -= pairs.len().min(span.count);
            span.range = self.view.elements.learn_span(page, pairs).range;
        }
        Ok(())
    }

    /// Counts elements without keeping them, so there may be any number.
    async fn count(&mut self, range: ScanRange) -> Result<()> {
        let mut page = Span { range: range.clone(), count: ROWS_MAX, is_reverse: false };
        let mut count = 0;
        loop {
            let pairs = self.page_of(&page).await?;
            count += pairs.len();
            match pairs.last() {
                Some((last, _)) if pairs.len() == ROWS_MAX => page.range.start = [&last[..], &[0]].concat().into(),
                _ => break,
            }
        }
        self.view.elements.learn_count(range, count);
        Ok(())
    }

    async fn page_of(&mut self, span: &Span) -> Result<Vec<Pair>> {
        let Span { range, count, is_reverse } = span.clone();
        match &self.source {
            Source::Snapshot(snapshot) if is_reverse => snapshot.scan_reverse(range, count).await,
            Source::Snapshot(snapshot) => snapshot.scan(range, count).await,
            Source::Newest => Ok(Vec::new()),
            Source::Transaction(_) => {
                let (client, at) = (self.shared.gateway.client(), self.read_ts().await?);
                if is_reverse {
                    client.scan_reverse_at(range, count, at).await
                } else {
                    client.scan_at(range, count, at).await
                }
            }
        }
    }
}
