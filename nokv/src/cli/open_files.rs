//! The open file limit of a server: it is raised as far as allowed, and accepted connections get only a part of it.
//! The rest is for the Raft log, placement's database, backups, and the connections to and between nodes.

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nokv_transport::{Seldom, connections};
use slog::{Logger, warn};

/// The limit that is assumed if the system does not report one.
const FILES_USUAL: u64 = 1_024;
/// Below this limit a node has room for fewer than 1,024 connections.
const FILES_MIN: u64 = 4_096;

/// Shells and service managers let a process open 1,024 files unless it asks for more. Returns how many it may open.
pub(super) fn raise_limit() -> u64 {
    let Ok((soft, hard)) = getrlimit(Resource::RLIMIT_NOFILE) else { return FILES_USUAL };
    setrlimit(Resource::RLIMIT_NOFILE, hard, hard).map_or(soft, |()| hard)
}

/// Limits the accepted connections of a process that may open `files`.
pub(super) fn limit_connections(files: u64, connections_max: u64, log: &Logger) {
    if files < FILES_MIN {
        warn!(log, "the open file limit is too low; raise the hard limit (ulimit -n, LimitNOFILE)";
              "limit" => files, "needed" => FILES_MIN, "connections_max" => connections_max);
    }
    let (log, said) = (log.clone(), Seldom::default());
    connections::limit(usize::try_from(connections_max).unwrap_or(usize::MAX), move |port, address| {
        if said.is_due(port) {
            warn!(log, "too many connections; closing idle ones and refusing others; check the client for a leak, or \
                        raise the open file limit"; "port" => port, "client" => %address);
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_may_open_as_many_files_as_it_is_allowed_to() {
        let (_, allowed) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
        setrlimit(Resource::RLIMIT_NOFILE, allowed / 2, allowed).unwrap();
        assert_eq!(raise_limit(), allowed);
        assert_eq!(getrlimit(Resource::RLIMIT_NOFILE), Ok((allowed, allowed)));
    }
}
