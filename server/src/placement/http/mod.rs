//! Placement's HTTP pages, served on the gRPC port: `/tso`, and the parts of PD's HTTP API that its clients call.
//! Every node answers them.
//!
//! | file | what |
//! | --- | --- |
//! | `pages.rs` | routes |
//! | `stores_page.rs`, `keyspace_pages.rs` | `/pd/api/v1/stores`; `/pd/api/v2/keyspaces` |
//! | `through_leader.rs` | forwards a request to the leader |

pub(super) mod keyspace_pages;
pub(super) mod pages;
pub(super) mod stores_page;
pub(super) mod through_leader;
