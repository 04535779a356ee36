//! The handlers behind all three store protocols. Each validates a kvproto request, runs it on the executor and builds
//! the response. Those that reach keys take an `Authorized` executor, which only a permission check produces.
//!
//! | file | what |
//! | --- | --- |
//! | `context.rs` | what every request must carry; limits of keys |
//! | `txn_read.rs`, `txn_write.rs`, `txn_lock.rs` | transactional keys |
//! | `raw.rs`, `raw_range.rs`, `raw_api.rs` | raw keys; where each API version stores them |
//! | `gc.rs`, `delete_range.rs` | the safe point; deletion of ranges |
//! | `split_region.rs`, `read_index.rs` | calls about regions |
//! | `answer.rs`, `key_error.rs`, `region_error.rs` | what responses share; errors as kvproto has them |

pub(super) mod answer;
pub(super) mod context;
pub(super) mod delete_range;
pub(super) mod gc;
pub(super) mod key_error;
pub(super) mod raw;
pub(super) mod raw_api;
pub(super) mod raw_range;
pub(super) mod read_index;
pub(super) mod region_error;
pub(super) mod split_region;
pub(super) mod txn_lock;
pub(super) mod txn_read;
pub(super) mod txn_write;
