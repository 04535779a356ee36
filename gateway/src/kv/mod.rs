//! Keys and values as HTTP and gRPC offer them: conditions, small transactions, ranges, requests that may come again.
//! No protocol here: each turns its requests into these, and these answers and errors into its own.
//!
//! | file | what |
//! | --- | --- |
//! | `accounts.rs`, `users.rs` | parts of the key space by name, and who may use them |
//! | `area.rs` | whose keys a request is about, and how its entries are stored |
//! | `bucket.rs`, `buckets.rs` | a bucket as it is known; names of buckets |
//! | `distribution.rs` | whether a bucket is sharded, as requests state it |
//! | `new_name.rs` | the wait before a deleted name is used again |
//! | `indexes.rs`, `make_indexes.rs` | entries of indexes, changed with each write; new indexes |
//! | `find.rs` | keys by what their values say |
//! | `long_numbers.rs` | indexed numbers beyond 64 bits |
//! | `error.rs` | what can go wrong, by what the caller must do |
//! | `request.rs` | a transaction in one request: conditions, operations, and their results |
//! | `transact.rs` | its execution; `replay.rs`: so that it may be sent twice |
//! | `sweep.rs` | removal of what has expired; resumption of index builds |
//! | `read.rs` | one key, many keys |
//! | `range.rs` | keys in order, a page at a time |
//! | `json_text.rs` | JSON as people save it |
//! | `load.rs`, `export.rs` | many pairs at once, in and out |
//! | `hold.rs` | keeps the old versions that an export needs |

pub(crate) mod accounts;
pub(crate) mod area;
pub(crate) mod bucket;
pub(crate) mod buckets;
pub(crate) mod distribution;
pub(crate) mod error;
pub(crate) mod export;
pub(crate) mod find;
pub(crate) mod hold;
pub(crate) mod indexes;
pub(crate) mod json_text;
pub(crate) mod load;
mod long_numbers;
pub(crate) mod make_indexes;
mod new_name;
pub(crate) mod range;
pub(crate) mod read;
pub(crate) mod replay;
pub(crate) mod request;
pub(crate) mod sweep;
pub(crate) mod transact;
pub(crate) mod users;
