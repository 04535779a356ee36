//! `--scope`: which addresses of the topology file are meant, as a flag has it. The library that reads the file knows
//! of no flags.

use nokv_topology::AddressScope;

/// A value of `--scope`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum ScopeArg {
    /// Use `addr` and `listen_addr`, for processes on this machine or network.
    #[default]
    Host,
    /// Use `docker_addr` and `docker_listen_addr`, else the host addresses, for processes in containers.
    Docker,
}

impl From<ScopeArg> for AddressScope {
    fn from(scope: ScopeArg) -> Self {
        match scope {
            ScopeArg::Host => Self::Host,
            ScopeArg::Docker => Self::Docker,
        }
    }
}
