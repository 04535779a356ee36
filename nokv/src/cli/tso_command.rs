//! `nokv tso`: flags to options, logging, signals, and the runtime that serves.
//!
//! The address comes from `--listen`, else from the topology file's `tso.listen_addr`.

use std::path::PathBuf;

use clap::Args;
use nokv_client::PlacementLink;
use nokv_server::tso::{self, TsoOptions};
use nokv_topology::Topology;

use super::exit::{Answer, Failure};
use super::open_files::{limit_connections, raise_limit};
use super::signals::until_stopped;
use crate::log_file::LogFileArgs;
use crate::logging::LogArgs;
use crate::node::certificates::keep_current;
use crate::tls_args::ServerTlsArgs;

/// Worker threads: one request costs microseconds, and the disk has threads of its own.
const WORKER_THREADS: usize = 2;

/// Serves unique, increasing timestamps: GET /tso?batch=N returns {"timestamp":first,"count":N}, for N from 1 to 65536.
/// They are allocated locally (--workdir) or by the placement service of a cluster (--addr). Prints "ready: tso
/// listening on http://HOST:PORT" on standard output when it is ready.
#[derive(Clone, Debug, Args)]
pub(super) struct TsoArgs {
    /// Address to listen on; port 0 selects a free port [default: tso.listen_addr in the topology file]
    #[arg(long, value_name = "HOST:PORT", required_unless_present = "config")]
    listen: Option<String>,
    /// Topology file whose tso.listen_addr is used if --listen is not given
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Directory that stores the timestamp upper bound; created if missing, and used by one process at a time
    #[arg(long, value_name = "DIR", required_unless_present = "addr")]
    workdir: Option<PathBuf>,
    /// Nodes of a cluster whose placement service allocates the timestamps; nothing is stored locally
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',', conflicts_with_all = ["workdir", "recover_bound_ms"])]
    addr: Vec<String>,
    /// Use only a cluster whose nodes were started with this --cluster-name
    #[arg(long, value_name = "NAME", conflicts_with = "workdir", value_parser = crate::node::formation::parse_name)]
    cluster_name: Option<String>,
    /// Time above which to resume after the stored bound was damaged, in milliseconds since 1970. Must be later than
    /// every timestamp ever allocated
    #[arg(long, value_name = "UNIX_MS")]
    recover_bound_ms: Option<u64>,
    #[command(flatten)]
    tls: ServerTlsArgs,
    #[command(flatten)]
    log: LogArgs,
    #[command(flatten)]
    log_file: LogFileArgs,
}

pub(super) fn run(args: TsoArgs) -> Result<Answer, Failure> {
    let listen = listen_address(&args)?;
    let tls = args.tls.load().map_err(Failure::usage)?;
    let TsoArgs { workdir, recover_bound_ms, log, log_file, addr, cluster_name, .. } = args;
    let (logger, log_guard) = log.start_with(&log_file).map_err(Failure::error)?;
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(WORKER_THREADS).enable_all().build();
    let runtime = runtime.map_err(|error| Failure::error(format!("cannot start threads: {error}")))?;
    let files = raise_limit();
    // A forwarded connection takes two files.
    limit_connections(files, files / 3, &logger);
    let served = runtime.block_on(async {
        let stop = until_stopped(&logger)?;
        log_guard.reopen_on_hangup(&logger).map_err(Failure::error)?;
        tls.iter().for_each(|tls| drop(tokio::spawn(keep_current(tls.clone(), logger.clone()))));
        let served = match workdir {
            Some(workdir) => tso::serve(TsoOptions { listen, workdir, recover_bound_ms, tls }, logger, stop).await,
            None => {
                let link = PlacementLink::new(addr).with_tls(tls).with_cluster_name(cluster_name.as_deref());
                tso::forward(listen, link, logger, stop).await
            }
        };
        served.map_err(Failure::from)
    });
    drop(runtime);
    drop(log_guard);
    served.map(|()| Answer::ok(String::new()))
}

fn listen_address(args: &TsoArgs) -> Result<String, Failure> {
    let from_file = match &args.config {
        Some(path) => Topology::load(path)?.tso.map(|tso| tso.listen_addr),
        None => None,
    };
    args.listen.clone().or(from_file).ok_or_else(|| {
        Failure::usage("the topology file has no tso section; add \"tso\": {\"listen_addr\": …} or give --listen")
    })
}
