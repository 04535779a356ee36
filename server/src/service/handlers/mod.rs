//! The handlers of all three store protocols. Each validates a kvproto request, runs it on the executor and builds the
//! response. A handler that accesses keys takes an `Authorized` executor, which only a permission check produces.

pub(super) mod answer;
pub(super) mod context;
pub(super) mod delete_range;
pub(super) mod gc;
pub(super) mod key_error;
pub(super) mod prewrite;
pub(super) mod raw;
pub(super) mod raw_api;
pub(super) mod raw_range;
pub(super) mod read_index;
pub(super) mod region_error;
pub(super) mod split_region;
pub(super) mod txn_lock;
pub(super) mod txn_read;
pub(super) mod txn_write;
