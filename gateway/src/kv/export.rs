//! A range on its way out, as of one moment, page by page.
//! Only one page is in memory, however slow the other side is.

use bytes::Bytes;
use futures_util::stream::{Stream, StreamExt as _, once, try_unfold};
use nokv_client::{Client, Timestamp};
use nokv_spaces::ExportEncoder;

use super::area::Area;
use super::error::{KvError, Result};
use super::hold::Hold;
use super::range::{Listing, page};
use super::read::check_past;
use crate::limits::budget::Budget;

/// Writes a pair as a line.
pub(crate) type WriteLine = fn(&Bytes, &Bytes, &mut Vec<u8>);

struct Export {
    client: Client,
    area: Area,
    listing: Listing,
    at: Timestamp,
    write_line: Option<WriteLine>,
    /// Set from the first page to the last, if the format is binary.
    encoder: Option<ExportEncoder>,
    hold: Hold,
    is_begun: bool,
    is_done: bool,
}

/// All pairs of `listing`, as lines or in the binary format. Its first page is read at once.
///
/// # Errors
/// Those of the first page. Later ones end the stream.
pub(crate) async fn exported(
    client: Client,
    area: Area,
    listing: Listing,
    at: Option<Timestamp>,
    write_line: Option<WriteLine>,
) -> Result<impl Stream<Item = Result<Bytes>> + Send + 'static> {
    let now = client.timestamp().await?;
    if let Some(at) = at {
        check_past(&client, at).await?;
    }
    let at = at.unwrap_or(now);
    let hold = Hold::new(client.clone(), at, now);
    let (client, is_begun, is_done) = (client.for_export(now), false, false);
    let mut export = Export { client, area, listing, at, write_line, encoder: None, hold, is_begun, is_done };
    let first = export.next_page().await?;
    let rest = try_unfold(export, async |mut export| {
        let next = if export.is_done { None } else { Some(export.next_page().await?) };
        Ok::<_, KvError>(next.map(|bytes| (bytes, export)))
    });
    Ok(once(async { Ok(first) }).chain(rest))
}

impl Export {
    async fn next_page(&mut self) -> Result<Bytes> {
        let is_first = !std::mem::replace(&mut self.is_begun, true);
        if !is_first {
            self.hold.renew().await;
        }
        let page = Budget::new().run(page(&self.client, &self.area, &self.listing, self.at)).await?;
        let mut out = Vec::new();
        if is_first && self.write_line.is_none() {
            self.encoder = Some(ExportEncoder::begin(&mut out));
        }
        self.listing.after = page.items.last().map(|(key, _)| key.clone());
        for (key, value) in page.items {
            let value = value.unwrap_or_default();
            if let Some(encoder) = &mut self.encoder {
                let added = encoder.add(&key, &value, &mut out);
                added.map_err(|error| KvError::TooLarge(format!("cannot export in the binary format: {error}")))?;
            } else if let Some(write_line) = self.write_line {
                write_line(&key, &value, &mut out);
            }
        }
        if !page.has_more {
            self.is_done = true;
            if let Some(encoder) = self.encoder.take() {
                encoder.finish(&mut out);
            }
            self.hold.end().await;
        }
        Ok(out.into())
    }
}
