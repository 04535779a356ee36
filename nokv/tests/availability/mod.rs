//! Availability of a cluster of real processes: it survives the loss of a zone, and its commands show a node that is
//! stopped, stalled or half-connected.

mod backup;
mod cluster;
mod consistency;
mod disks;
mod health;
mod members;
mod mutate;
mod proxy;
mod recovery;
mod settings;
mod upgrade;
