//! Reads at a timestamp: single keys, batches and ranges. A read resolves the locks that it encounters and retries
//! until the operation's deadline.
//!
//! | file | what |
//! | --- | --- |
//! | `get.rs`, `batch_get.rs` | one key; many keys, with a request for each region |
//! | `read_limit.rs` | the hook by which a gateway limits the reads of its requests |
//! | `scan.rs`, `scan_reverse.rs`, `scan_keys.rs`, `scan_stream.rs` | ranges: forward, backward, keys, streamed |
//! | `snapshot.rs`, `named_snapshot.rs` | the key space at one timestamp; one that placement keeps under a name |
//! | `hold_versions.rs` | keeps old versions from garbage collection while they are read |

pub(crate) mod batch_get;
pub(crate) mod get;
pub(crate) mod hold_versions;
pub(crate) mod named_snapshot;
pub(crate) mod read_limit;
pub(crate) mod scan;
pub(crate) mod scan_keys;
pub(crate) mod scan_reverse;
pub(crate) mod scan_stream;
pub(crate) mod snapshot;
