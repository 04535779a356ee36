//! Targets: systems that support our operations. A target is named on the command line as `kind:where`; a new kind is a
//! file here and one line in [`connect`].

mod etcd;
mod nokv;
mod space;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use nokv_client::{Tls, Transport};

use crate::error::{BenchError, Result};
use crate::workload::{Operation, Workload};

/// Maximum number of retries, after a conflict, of an operation that reads what it writes, as its user would retry it.
const RETRIES_MAX: u32 = 10;
/// Requests in flight during the loading phase …
const LOAD_REQUESTS_MAX: usize = 64;
/// … and their bytes, about: no disk should need seconds for them.
const LOAD_BYTES_MAX: usize = 8 << 20;

/// Outcome of an operation: its retries after a conflict, or the error's text. Texts are counted, so they name kinds of
/// errors, not keys and times.
pub type Outcome = std::result::Result<u32, String>;

/// A system under load.
pub trait Target: Send + Sync {
    /// Reason why this workload means nothing here, if so.
    fn refuses(&self, _workload: Workload) -> Option<String> {
        None
    }

    /// Does one operation.
    fn run(&self, operation: Operation) -> BoxFuture<'_, Outcome>;

    /// Waits for the background work of earlier operations: it is theirs, and the next run would meet it.
    fn rest(&self) -> BoxFuture<'_, ()> {
        async {}.boxed()
    }

    /// Makes a region begin at each of these keys, if the target has regions; `raw` as for [`Target::load`].
    fn split(&self, _starts: Vec<Bytes>, _raw: bool) -> BoxFuture<'_, std::result::Result<(), String>> {
        async { Ok(()) }.boxed()
    }

    /// Stores many keys at once, before the run; `raw` = as non-transactional ones.
    fn load(&self, pairs: Vec<(Bytes, Bytes)>, raw: bool) -> BoxFuture<'_, std::result::Result<(), String>>;

    /// Prepares the measurement of this workload, once everything is stored.
    fn loaded(&mut self, _workload: Workload) -> BoxFuture<'_, std::result::Result<(), String>> {
        async { Ok(()) }.boxed()
    }
}

/// Maximum number of these pairs in flight at once.
fn load_concurrency(pairs: &[(Bytes, Bytes)]) -> usize {
    (LOAD_BYTES_MAX / largest_pair_bytes(pairs)).clamp(1, LOAD_REQUESTS_MAX)
}

/// At least 1.
fn largest_pair_bytes(pairs: &[(Bytes, Bytes)]) -> usize {
    pairs.iter().map(|(key, value)| key.len() + value.len()).max().unwrap_or(0).max(1)
}

/// Connects to the target `name`, with so many connections to each server.
///
/// # Errors
/// If the name is unknown, or its configuration cannot be read.
pub fn connect(name: &str, connections: usize, tls: Option<Tls>) -> Result<Box<dyn Target>> {
    match name.split_once(':') {
        Some(("nokv", config)) => Ok(Box::new(nokv::Nokv::connect(config, connections, Transport::Stream, tls)?)),
        Some(("nokv-unary", config)) => Ok(Box::new(nokv::Nokv::connect(config, connections, Transport::Unary, tls)?)),
        Some(("nokv-space", place)) if let Some((space, config)) = place.rsplit_once('@') => {
            let cluster = nokv::Nokv::connect(config, connections, Transport::Stream, tls)?;
            Ok(Box::new(space::InSpace::new(cluster.client, space)))
        }
        Some(("etcd", addresses)) => Ok(Box::new(etcd::Etcd::connect(addresses, connections)?)),
        _ => Err(BenchError::Setting(format!(
            "invalid target {name:?}: expected nokv:CONFIG.json, nokv:HOST:PORT, nokv:https://HOST:PORT (each also \
             with nokv-unary: or nokv-space:NAME@) or etcd:HOST:PORT,HOST:PORT"
        ))),
    }
}
