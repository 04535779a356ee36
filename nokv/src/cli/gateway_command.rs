//! `nokv gateway`: the protocols of other databases, served from a cluster that is elsewhere.
//! Flags to listeners and a client; everything about the protocols is in the crate `gateway`.

use std::io::Write as _;

use clap::{ArgGroup, Args};
use nokv_client::Client;
use nokv_gateway::{Gateway, ListenError};
use nokv_transport::tls::{Tls, TlsMode};
use slog::{Logger, info, warn};
use tokio::sync::watch;

use super::connect::{ConnectArgs, Timestamps};
use super::exit::{Answer, Failure};
use super::open_files::{limit_connections, raise_limit};
use super::runtime::runtime;
use super::signals::until_stopped;
use crate::log_file::LogFileArgs;
use crate::logging::LogArgs;
use crate::node::certificates::keep_current;
use crate::protocols::ProtocolArgs;
use crate::tls_args::TlsChoice;

/// Serves a cluster to applications that do not use a cluster client. --cluster HOST:PORT is an alias of --addr. Prints
/// "ready: PROTOCOL listening on HOST:PORT" on standard output for each protocol.
#[derive(Clone, Debug, Args)]
#[command(group(ArgGroup::new("protocols").args(["redis", "http"]).required(true).multiple(true)))]
pub(super) struct GatewayArgs {
    #[command(flatten)]
    protocols: ProtocolArgs,
    /// TLS mode of --redis and --http, using --cert-path, or gateway.crt or tls.crt in --certs-dir.
    /// With require, clients must present a certificate or a token, and may connect from other machines [default:
    /// require if there is such a certificate, else off]
    #[arg(long, value_enum, value_name = "MODE")]
    tls: Option<TlsChoice>,
    /// Number of threads that serve connections [default: NOKV_CORES, else one per core]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..=256))]
    threads: Option<u16>,
    #[command(flatten)]
    pub(super) connect: ConnectArgs,
    #[command(flatten)]
    log: LogArgs,
    #[command(flatten)]
    log_file: LogFileArgs,
}

pub(super) fn run(args: &GatewayArgs) -> Result<Answer, Failure> {
    let threads = args.threads.map_or_else(crate::node::parallelism::cores, Ok).map_err(Failure::usage)?;
    let runtime = runtime(threads.into())?;
    let (logger, log_guard) = args.log.start_with(&args.log_file).map_err(Failure::error)?;
    let files = raise_limit();
    limit_connections(files, files / 2, &logger);
    let served = runtime.block_on(async {
        let stop = until_stopped(&logger)?;
        log_guard.reopen_on_hangup(&logger).map_err(Failure::error)?;
        let mut connect = args.connect.clone();
        let tls;
        (connect.find, tls) = connect.find.for_gateway(args.tls)?;
        let client = connect.client(Timestamps::Needed)?;
        serve(&args.protocols, client, (tls, logger), stop).await
    });
    drop(runtime);
    drop(log_guard);
    served.map(|()| Answer::ok(""))
}

async fn serve(
    protocols: &ProtocolArgs,
    client: Client,
    (tls, logger): (Option<Tls>, Logger),
    stop: impl Future<Output = ()> + Send + 'static,
) -> Result<(), Failure> {
    let is_strict = tls.as_ref().is_some_and(|tls| tls.mode() == TlsMode::Require);
    protocols.limit_requests();
    let listeners = protocols.listen(is_strict).await?;
    let mut gateway = Gateway::new(client.clone(), logger.clone());
    if let Some(tls) = tls {
        tokio::spawn(keep_current(tls.clone(), logger.clone()));
        gateway = gateway.with_tls(tls, move || is_strict);
    } else if client.knows_users() {
        warn!(
            logger,
            "the cluster uses TLS but the gateway's ports do not: any client that connects has the permissions of the \
             gateway's own user; create a certificate with `nokv cert create-gateway`"
        );
    }
    for line in listeners.lines().map_err(|error| Failure::error(error.to_string()))? {
        info!(logger, "gateway started"; "protocol" => &line);
        let mut out = std::io::stdout().lock();
        // Whoever started us may have closed standard output; that is no reason not to serve.
        let _ = writeln!(out, "ready: {line}").and_then(|()| out.flush());
    }
    let (stopping, stopped) = watch::channel(false);
    tokio::spawn(async move {
        stop.await;
        stopping.send_replace(true);
    });
    tokio::spawn(gateway.clone().until_ready());
    listeners.serve(gateway, stopped).await;
    // Locks that stay behind would be waited for by others.
    client.drain().await;
    Ok(())
}

impl From<ListenError> for Failure {
    fn from(error: ListenError) -> Self {
        match error {
            ListenError::Open { .. } => Failure::usage(error.to_string()),
            ListenError::System { .. } => Failure::error(error.to_string()),
        }
    }
}
