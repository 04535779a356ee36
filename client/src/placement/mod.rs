//! The client's connection to placement, for clusters that host it. One address is enough: the other members and the
//! leader are discovered.
//!
//! | file | what |
//! | --- | --- |
//! | `link.rs` | chooses the cluster, finds placement's leader, and fails over |
//! | `directory.rs`, `oracle.rs` | regions and stores; timestamps |
//! | `version.rs` | the cluster version |

pub(crate) mod directory;
pub(crate) mod link;
pub(crate) mod oracle;
mod version;
