//! Backups: their file format, and the targets that store them.
//! Nothing here knows of regions or of a cluster.
