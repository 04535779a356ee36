//! `nokv restore`, by the built binary: a whole cluster with all its interfaces, parts of one, damaged files, and
//! points in time.

mod cluster;
mod made_backups;
mod real_backups;
mod sharded;
mod whole;
