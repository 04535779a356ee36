//! The hook through which a gateway limits the time and memory of the reads that it serves.
//! Every response with keys or values passes through the hook before the client keeps any of its data.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use nokv_proto::kvrpcpb;

use crate::client::Client;
use crate::error::Result;

/// A limit on reads, for NoKV's gateway.
pub trait ReadLimit: Sync {
    /// Accounts for the keys and values of a response, and may replace them with equal copies. Returns false if there
    /// is currently no memory for them.
    ///
    /// # Errors
    /// The read fails with the returned error.
    fn hold(&self, bytes: usize, parts: &mut dyn Iterator<Item = &mut Bytes>) -> Result<bool>;

    /// Waits until there is memory for a response of `bytes`.
    fn reserve(&self, bytes: usize) -> BoxFuture<'static, Result<()>>;
}

/// A response with data.
pub(crate) trait Parts {
    /// The response's keys and values.
    fn parts(&mut self) -> impl Iterator<Item = &mut Bytes>;
}

impl Parts for kvrpcpb::GetResponse {
    fn parts(&mut self) -> impl Iterator<Item = &mut Bytes> {
        std::iter::once(&mut self.value)
    }
}

impl Parts for kvrpcpb::BatchGetResponse {
    fn parts(&mut self) -> impl Iterator<Item = &mut Bytes> {
        self.pairs.iter_mut().flat_map(|pair| [&mut pair.key, &mut pair.value])
    }
}

impl Parts for kvrpcpb::ScanResponse {
    fn parts(&mut self) -> impl Iterator<Item = &mut Bytes> {
        self.pairs.iter_mut().flat_map(|pair| [&mut pair.key, &mut pair.value])
    }
}

impl Parts for kvrpcpb::PessimisticLockResponse {
    fn parts(&mut self) -> impl Iterator<Item = &mut Bytes> {
        self.values.iter_mut().chain(self.results.iter_mut().map(|result| &mut result.value))
    }
}

impl Client {
    /// Returns a clone whose reads are subject to `limit`. Commits and their validation are not.
    #[doc(hidden)]
    #[must_use]
    pub fn with_read_limit(&self, limit: &'static dyn ReadLimit) -> Self {
        let mut client = self.clone();
        client.read_limit = Some(limit);
        client
    }

    /// Passes a response through the limit. Returns `None` if the response was dropped for lack of memory and must be
    /// requested again.
    pub(crate) async fn admit<R: Parts>(&self, mut response: R) -> Result<Option<R>> {
        let Some(limit) = self.read_limit else { return Ok(Some(response)) };
        let bytes = response.parts().map(|part| part.len()).sum();
        if limit.hold(bytes, &mut response.parts())? {
            return Ok(Some(response));
        }
        drop(response);
        limit.reserve(bytes).await.map(|()| None)
    }
}
