//! Runs the built binary for every suite. Processes listen on loopback, and are killed when they are dropped.
//!
//! | file | what |
//! | --- | --- |
//! | `process.rs` | commands, and a running process: its output, its log, signals, its end |
//! | `node.rs`, `gateway.rs`, `tso.rs` | the three servers, started and ready |
//! | `certificates.rs` | a directory of certificates |
//! | `doubles.rs` | numbers in JSON that JavaScript would round |
//! | `http.rs` | one HTTP request |
//! | `ports.rs` | addresses that no other test gets |
//! | `regions.rs` | the region of a key |
//! | `wait.rs` | waiting for a condition |

mod certificates;
mod doubles;
mod gateway;
mod http;
mod node;
mod ports;
mod process;
mod regions;
mod tso;
mod wait;

pub use self::certificates::Certificates;
pub use self::doubles::rounded_fields;
pub use self::gateway::Gateway;
pub use self::http::{Answer, get, request, try_request};
pub use self::node::{ACCESS_POLL, Node, serve};
pub use self::ports::{ANY_PORT, reserved_address, reserved_addresses};
pub use self::process::{BINARY, Process, finish, nokv, run};
pub use self::regions::region_of;
pub use self::tso::Tso;
pub use self::wait::{PATIENCE, until, until_async};
