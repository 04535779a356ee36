//! HTTP: a key is a path, a value is a body, a version is an `ETag`. What cannot be said so is JSON.
//!
//! ```text
//!   curl, browsers' servers, … ──▶ serve: bounds ──▶ guard: no web page may write ──▶ routes ──▶ kv/ ──▶ the cluster
//! ```
//!
//! | file | what |
//! | --- | --- |
//! | `serve.rs` | a connection, and the path of each request on it |
//! | `unsent.rs` | keeps a connection from being evicted until its responses are sent |
//! | `linger.rs` | discards the rest of a request body that was answered early |
//! | `in_memory.rs` | requests of the simulator |
//! | `guard.rs`, `callers.rs`, `throttle.rs` | requests that a browser was tricked into; who asks, and how much |
//! | `routes.rs`, `inputs.rs` | which path is served by what, and with which inputs; rejects other inputs |
//! | `one_key.rs`, `many_keys.rs`, `txn.rs`, `bulk.rs` | keys, ranges, transactions, streams |
//! | `changes.rs` | the change feed of a bucket, as server-sent events |
//! | `spool.rs` | the temporary copy of an export that is being verified |
//! | `accounts.rs`, `buckets.rs` | whose keys they are |
//! | `request_body.rs`, `query.rs`, `etags.rs`, `text.rs` | bodies, queries, conditions, and bytes as text |
//! | `once.rs` | `Idempotency-Key` |
//! | `problem.rs` | errors, as `application/problem+json` |
//! | `status.rs` | what operators and tools read |
//! | `openapi.json` | all of it for programs, by hand; a test compares it with the routes |

mod accounts;
mod buckets;
mod bulk;
mod callers;
mod changes;
mod etags;
mod guard;
mod in_memory;
mod inputs;
mod linger;
mod many_keys;
mod once;
mod one_key;
mod problem;
mod query;
mod request_body;
mod routes;
mod serve;
mod spool;
mod status;
mod text;
mod throttle;
mod txn;
mod unsent;

#[doc(hidden)]
pub use in_memory::InMemoryHttp;
pub(crate) use one_key::TTL_MAX;
pub use serve::{HttpOptions, serve};
