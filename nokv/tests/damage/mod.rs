//! Damaged files in the directory of a node, with the built binary, or with the one that `NOKV_DAMAGE_BINARY` names.
//!
//! | file | what |
//! | --- | --- |
//! | `embedded/tests/damage/` | the cases of the damage suite, the variables that choose them, and what is allowed |
//! | `node.rs` | a node with certificates, and commands for it |
//! | `suite.rs` | the suite on a node that hosts placement and has permissions on |
//! | `recovery.rs` | saving the data of a node that does not start; directories of released versions; open files |
//! | `salvage.rs` | salvage when several files are lost, which the suite does not try |
//! | `saved_changes.rs` | the suite on the file that `replication rejoin` saves |
//! | `permissions.rs` | permissions stay on when the table or placement's data is lost |

#[path = "../../../embedded/tests/damage/files.rs"]
mod files;
#[path = "../../../embedded/tests/damage/judge.rs"]
mod judge;
#[path = "../../../embedded/tests/damage/matrix.rs"]
mod matrix;
mod node;
mod permissions;
mod recovery;
mod salvage;
mod saved_changes;
mod suite;
