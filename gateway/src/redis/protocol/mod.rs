//! The wire format of Redis, without I/O. Its quirks and error texts are part of the contract, so they follow
//! Redis 7.0 exactly.
//!
//! | file | what |
//! | --- | --- |
//! | `decode.rs`, `reply.rs` | requests from bytes; replies as RESP2 or RESP3 |
//! | `number.rs`, `glob.rs` | numbers and key patterns |

pub(super) mod decode;
pub(super) mod glob;
pub(super) mod number;
pub(super) mod reply;
