//! `nokv restore`, by the built binary: a whole cluster with all its interfaces, parts of one, damaged files, and
//! points in time. `jobs` has backups and restores as jobs, `policy` has `nokv backup enable`, and `s3` a server.

mod accounts;
mod checks;
mod cluster;
mod growth;
mod jobs;
mod made_backups;
mod metadata;
mod policy;
mod real_backups;
mod released;
mod s3;
mod sharded;
mod storage;
mod whole;
