//! `nokv restore`, by the built binary: a whole cluster with all its interfaces, parts of one, damaged files, and
//! points in time. `jobs` has backups and restores as jobs, and `s3` a server for them.

mod accounts;
mod checks;
mod cluster;
mod growth;
mod jobs;
mod made_backups;
mod metadata;
mod real_backups;
mod released;
mod s3;
mod sharded;
mod storage;
mod whole;
