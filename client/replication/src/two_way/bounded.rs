//! Reads that are given up when their values exceed a size, which is not known before they are read.
//! The caller then reads fewer keys at a time.

use std::cell::Cell;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use nokv_client::{Client, Error, ReadLimit, Result};

/// The most that one read of several keys keeps.
pub(super) const READ_BYTES_MAX: usize = 8 << 20;

tokio::task_local! {
    /// What the read that is being polled has received.
    static RECEIVED: Cell<usize>;
}

struct Limit;

impl ReadLimit for Limit {
    fn hold(&self, bytes: usize, _parts: &mut dyn Iterator<Item = &mut Bytes>) -> Result<bool> {
        let received = RECEIVED.try_with(|received| received.replace(received.get() + bytes) + bytes);
        if received.is_ok_and(|received| received > READ_BYTES_MAX) {
            return Err(Error::Protocol("the read exceeds its limit".to_owned()));
        }
        Ok(true)
    }

    fn reserve(&self, _bytes: usize) -> BoxFuture<'static, Result<()>> {
        Box::pin(std::future::ready(Ok(())))
    }
}

/// Runs `read` for so many keys; `None` if it has exceeded the limit. A single key is read whatever its size.
pub(super) async fn bounded<T, F>(client: &Client, keys: usize, read: impl FnOnce(Client) -> F) -> Result<Option<T>>
where
    F: Future<Output = Result<T>>,
{
    let read = read(if keys > 1 { client.with_read_limit(&Limit) } else { client.clone() });
    let counted = async {
        let outcome = read.await;
        if RECEIVED.with(Cell::get) > READ_BYTES_MAX { Ok(None) } else { outcome.map(Some) }
    };
    RECEIVED.scope(Cell::new(0), counted).await
}
