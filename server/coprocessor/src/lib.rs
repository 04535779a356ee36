//! The coprocessor runs the parts of SQL queries that TinySQL pushes down to a store, and collects statistics for
//! `ANALYZE TABLE`. The crate performs no I/O. A [`Request`] reads key-value pairs from a [`Source`] and produces an
//! encoded response. The caller's [`Source`] is responsible for versions, locks, regions and permissions.
//!
//! ```text
//!   Request::decode ──► Request::run ◄── Source: key and value, borrowed, one pair at a time
//!                            │
//!                DAG         ├─► table or index row ─► selection ─► aggregation, top N or limit ─► SelectResponse
//!                analyze     └─► table or index row ─► histogram, samples, sketches ─► Analyze…Resp
//! ```
//!
//! Features that only TiDB uses are not supported: decimals, dates, JSON, collations, the chunk encoding and paging.
//!
//! # Invariants
//!
//! 1. A request returns either a complete result or an error, never a partial result.
//! 2. Memory that grows with the data is reserved from the caller through [`Reserve`]. Filtering and summing table rows
//!    does not allocate.
//! 3. The same request over the same pairs produces the same response bytes.
//! 4. An [`Error`] never contains a key or a value.
//!
//! # Where new code belongs
//!
//! - A new scalar function needs a signature in `expression/signature.rs`, type rules in `expression/compile.rs`, and
//!   an implementation in `expression/evaluate.rs`.
//! - A new executor or aggregate function goes in `dag/`. Invalid requests must be rejected in `dag/compile.rs`, before
//!   any row is read.
//! - Each new function or executor also needs a case in the query generator and in the reference evaluator of
//!   `tests/requests/`.

mod analyze;
mod budget;
mod column;
mod convert;
mod dag;
mod datum;
mod diagnostics;
mod error;
mod expression;
pub mod limits;
mod request;
mod row;
mod source;
#[cfg(feature = "testing")]
pub mod testing;
pub mod tipb;

pub use budget::Reserve;
pub use error::{Error, Failure};
pub use request::{Request, TYPE_ANALYZE, TYPE_DAG};
pub use source::{Direction, KeyRange, Source};
