//! Availability of a cluster of real processes: it survives the loss of a zone, and its commands show a node that is
//! stopped, stalled or half-connected.

mod addresses;
mod backup;
mod blocking_pop;
mod cluster;
mod consistency;
mod disks;
mod go_client;
mod health;
mod leaks;
mod members;
mod mutate;
mod proxy;
mod readiness;
mod readiness_model;
mod recovery;
mod settings;
mod shutdown;
mod unanswered;
mod upgrade;
