//! The subcommands of `nokv replication`, and their errors.
//! Each can be repeated: an interrupted one continues from the phase that the clusters have stored.

use clap::{Args, Subcommand};
use nokv_client::ErrorCode;
use nokv_proto::errors::{self, released};
use nokv_replication::Error;

use super::mode::{self, ModeArgs};
use super::peer::LinkArgs;
use super::rejoin::{self, RejoinArgs, ReplayArgs};
use super::roles::{self, PromoteArgs, StopArgs, SwitchoverArgs};
use super::run::{self, StartArgs};
use super::status;
use super::verify::{self, VerifyArgs};
use crate::cli::connect::block_on;
use crate::cli::exit::{Answer, Failure};
use crate::cli::region::args::ClusterArgs;

#[derive(Clone, Debug, Args)]
pub(crate) struct ReplicationArgs {
    #[command(subcommand)]
    command: ReplicationCommand,
}

#[derive(Clone, Debug, Subcommand)]
enum ReplicationCommand {
    /// Make the empty cluster at --peer-addr a standby of the one at --addr, and run the replicator
    ///
    /// Copies the data, then applies changes until SIGINT or SIGTERM. Raw keys and settings are not replicated.
    Start(StartArgs),
    /// Run a replicator for two clusters that are set up, in whichever direction they replicate
    ///
    /// Several may run at once. It exits when replication is stopped, or after a promotion once it has fenced the
    /// former primary.
    Run(LinkArgs),
    /// Show a cluster's role, state and lag
    Status(ClusterArgs),
    /// Compare a primary with its standby, or the two sites of a two-way space
    ///
    /// Writes may go on. Exits with 1 if the clusters differ, or if a key cannot be read.
    Verify(VerifyArgs),
    /// Set whether commits on the primary wait for the standby
    ///
    /// With semi-sync, no acknowledged commit is lost in a failover, and commits fail while the standby is unreachable.
    /// The semi-sync mode is experimental.
    Mode(ModeArgs),
    /// Make the standby at --peer-addr the primary, and the primary at --addr its standby, without data loss
    ///
    /// Writes are refused for a few seconds. A replicator must be running.
    Switchover(SwitchoverArgs),
    /// Make the primary accept writes again after an interrupted switchover
    AbortSwitchover(ClusterArgs),
    /// Make a standby writable without its primary (failover)
    ///
    /// Transactions that were not replicated are lost. Prints the timestamp up to which the data is complete.
    /// The former primary is fenced if it can be reached: at --peer-addr, or else at its last known address.
    Promote(PromoteArgs),
    /// Make the former primary a standby of the promoted cluster
    ///
    /// Its changes that were not replicated are saved in a file, and then discarded.
    Rejoin(RejoinArgs),
    /// Write the changes that `rejoin` has saved to the new primary
    ///
    /// A key that has changed there since the promotion is a conflict, and is never overwritten.
    Replay(ReplayArgs),
    /// Stop replication on a primary and lift its fence, or give up an incomplete copy on a standby
    Stop(StopArgs),
}

impl ReplicationArgs {
    pub(crate) fn json(&self) -> bool {
        use ReplicationCommand as Command;
        let cluster = match &self.command {
            Command::Start(StartArgs { link, .. })
            | Command::Run(link)
            | Command::Verify(VerifyArgs { link, .. })
            | Command::Switchover(SwitchoverArgs { link, .. })
            | Command::Rejoin(RejoinArgs { link, .. }) => &link.cluster,
            Command::Status(cluster)
            | Command::Mode(ModeArgs { cluster, .. })
            | Command::AbortSwitchover(cluster)
            | Command::Promote(PromoteArgs { cluster, .. })
            | Command::Replay(ReplayArgs { cluster, .. })
            | Command::Stop(StopArgs { cluster, .. }) => cluster,
        };
        cluster.output.json
    }
}

pub(crate) fn run(args: &ReplicationArgs) -> Result<Answer, Failure> {
    block_on(async {
        match &args.command {
            ReplicationCommand::Start(args) => run::start(args).await,
            ReplicationCommand::Run(args) => run::run(args).await,
            ReplicationCommand::Status(cluster) => status::status(cluster).await,
            ReplicationCommand::Verify(args) => verify::run(args).await,
            ReplicationCommand::Mode(args) => mode::mode(args).await,
            ReplicationCommand::Switchover(args) => roles::switchover(args).await,
            ReplicationCommand::AbortSwitchover(cluster) => roles::abort_switchover(cluster).await,
            ReplicationCommand::Promote(args) => roles::promote(args).await,
            ReplicationCommand::Rejoin(args) => rejoin::rejoin(args).await,
            ReplicationCommand::Replay(args) => rejoin::replay(args).await,
            ReplicationCommand::Stop(args) => roles::stop(args).await,
        }
    })?
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let text = errors::tag(error.code(), &error);
        let (reason, advice) = match (&error, error.code()) {
            (Error::Refused(_), _) => return Failure::refused(text),
            (Error::Lagging { .. }, _) => ("unavailable", "check that `nokv replication run` is running"),
            (_, ErrorCode::PermissionDenied) => (
                "not_permitted",
                "replication needs the permissions `admin` and `readwrite` on all keys, in both clusters",
            ),
            (_, ErrorCode::Unauthenticated | ErrorCode::CertificateRejected) => {
                ("not_permitted", "check that cluster's credentials: --certs-dir, --user and --token-file, or --peer-*")
            }
            (Error::Cluster { source: nokv_client::Error::Unavailable { last, .. }, .. }, _)
                if released::requires_tls(last) =>
            {
                ("unavailable", "that cluster requires TLS; specify --certs-dir or --peer-certs-dir")
            }
            _ if released::lacks_tls(&text) => {
                ("unavailable", "that cluster does not use TLS; omit --certs-dir or --peer-certs-dir")
            }
            _ if error.is_retryable() => ("unavailable", "run the command again; it continues where it stopped"),
            _ => ("refused", "follow the error message, then run the command again"),
        };
        Failure { reason: Some(reason), ..Failure::error(text).with_advice(advice) }
    }
}
