//! The sizes beyond which a request is refused when it is decoded.
//! `docs/limits.md` lists the main limits for users.

/// Bytes of a request's `data`.
pub const REQUEST_BYTES_MAX: usize = 2 << 20;
/// Levels of an expression. A chain of `AND` or of `OR` is one level, however long.
pub const EXPRESSION_DEPTH_MAX: usize = 128;
/// Constants, column references and function calls in all expressions of a request.
pub const EXPRESSION_NODES_MAX: usize = 65_536;
/// Executors of a query.
pub const EXECUTORS_MAX: usize = 16;
/// Columns of a table scan or of a result.
pub const COLUMNS_MAX: usize = 4096;
/// Columns of an index scan.
pub const INDEX_COLUMNS_MAX: usize = 64;
/// Buckets of a histogram.
pub const BUCKETS_MAX: usize = 4096;
/// Samples of a column, and hashes in its FM sketch.
pub const SAMPLES_MAX: usize = 100_000;
/// Rows of a count-min sketch.
pub const SKETCH_DEPTH_MAX: usize = 16;
/// Counters in a row of a count-min sketch.
pub const SKETCH_WIDTH_MAX: usize = 65_536;
/// Warnings in a response. Further ones are dropped, as by MySQL's `max_error_count`.
pub const WARNINGS_MAX: usize = 64;
