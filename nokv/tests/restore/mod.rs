//! `nokv restore`, by the built binary: a whole cluster with all its interfaces, parts of one, damaged files, and
//! points in time. `jobs` has backups and restores as jobs, and `s3` a server for them.

mod accounts;
mod cluster;
mod jobs;
mod made_backups;
mod real_backups;
mod s3;
mod sharded;
mod whole;
