//! The coprocessor: runs the parts of SQL queries that TinySQL pushes down to a store, and collects its statistics.
//! Pure: a request and a [`Source`] of visible pairs in, the bytes of a response out.
//!
//! ```text
//!   Request::decode ──► Request::run ◄── Source: key and value, borrowed, one pair at a time
//!                            │
//!                DAG         ├─► table or index row ─► selection ─► aggregation, top N or limit ─► SelectResponse
//!                analyze     └─► table or index row ─► histogram, samples, sketches ─► Analyze…Resp
//! ```
//!
//! # Map
//! | file | what |
//! | --- | --- |
//! | `request.rs` | a decoded request, and running it |
//! | `source.rs` | the trait [`Source`], and the walk over a request's ranges |
//! | `error.rs`, `limits.rs` | why a request fails, and the sizes beyond which it does |
//! | `budget.rs` | the memory that a request holds |
//! | `tipb.rs` | the protobuf messages |
//! | `datum.rs`, `convert.rs` | SQL values and their encodings; conversions between their types |
//! | `column.rs`, `row.rs` | the columns of a scan; stored rows and index entries |
//! | `diagnostics.rs` | SQL errors and warnings |
//! | `expression/` | compiling and evaluating expressions |
//! | `dag/` | the executors of a query |
//! | `analyze/` | the statistics of `ANALYZE TABLE` |
//! | `testing.rs` | builders of rows and requests (feature `testing`) |
//!
//! # Invariants
//! 1. A response is complete, or an error: no error of the source or of a row leaves a partial result.
//! 2. Whatever grows with the data is reserved from the caller. Filtering and summing table rows allocates nothing.
//! 3. The same request over the same pairs gives the same bytes.
//! 4. An [`Error`] contains no key and no value.
//!
//! # Deliberately absent
//! What only TiDB sends: decimals, dates, JSON, collations, the chunk encoding, paging. Versions, locks, regions and
//! permissions are the business of the [`Source`].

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
