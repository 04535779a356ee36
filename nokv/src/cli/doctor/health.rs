//! `nokv health`: whether nodes serve, for the probes of containers and load balancers.
//! It asks only the nodes that it is given, so that the failure of one node does not fail the probes of the others.

use std::time::Duration;

use clap::Args;
use futures_util::future::join_all;
use nokv_client::PlacementLink;
use nokv_proto::errors::released::requires_tls;
use nokv_proto::nokvpb::diagnostics_client::DiagnosticsClient;
use nokv_proto::nokvpb::{PingRequest, PingResponse};
use nokv_server::doctor::facts::is_unsupported;
use nokv_server::doctor::words::{counted, duration};
use serde_json::json;
use tokio::time::{sleep, timeout};
use tonic::Status;

use super::gather::Caller;
use crate::cli::args::OutputArgs;
use crate::cli::connect::block_on;
use crate::cli::connection_advice::USE_TLS;
use crate::cli::conventions::parse_timeout;
use crate::cli::exit::{Answer, Exit, Failure};
use crate::cli::find_args::default_addr;
use crate::tls_args::TlsArgs;

/// The interval between two requests to a node that is starting.
const PAUSE: Duration = Duration::from_millis(100);

#[derive(Clone, Debug, Args)]
pub(crate) struct HealthArgs {
    /// Address of a node to check; may be repeated [default: NOKV_ADDR, else 127.0.0.1:20160]
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',', default_value = default_addr())]
    #[arg(hide_default_value = true)]
    addr: Vec<String>,
    /// Also require that the node is a member of its cluster, and that its replicas have caught up
    #[arg(long)]
    ready: bool,
    /// Time to wait for each node to respond and to finish starting
    #[arg(long, default_value = "3s", value_name = "DURATION", value_parser = parse_timeout)]
    timeout: Duration,
    #[command(flatten)]
    tls: TlsArgs,
    #[command(flatten)]
    pub(crate) output: OutputArgs,
}

pub(crate) fn run(args: &HealthArgs) -> Result<Answer, Failure> {
    let addresses: Vec<&str> = args.addr.iter().map(|it| it.trim()).filter(|it| !it.is_empty()).collect();
    if addresses.is_empty() {
        return Err(Failure::usage("specify a node with --addr HOST:PORT or NOKV_ADDR"));
    }
    let caller =
        Caller { cluster: Default::default(), tls: args.tls.load().map_err(Failure::usage)?, timeout: args.timeout };
    let check = async |address: &&str| status(ping_after_start(&caller, address).await, args.ready);
    let nodes: Vec<_> = addresses.iter().zip(block_on(join_all(addresses.iter().map(check)))?).collect();
    let is_healthy = nodes.iter().all(|(_, (status, _))| *status == "ok");
    let answer = if args.output.json {
        let nodes = nodes.iter().map(|(at, (status, why))| json!({ "address": at, "status": status, "reason": why }));
        Answer::json(&json!({ "healthy": is_healthy, "nodes": nodes.collect::<Vec<_>>() }))
    } else {
        let lines = nodes.iter().map(|(address, (status, why))| match why {
            Some(why) => format!("{address}: {status}: {why}\n"),
            None => format!("{address}: {status}\n"),
        });
        Answer::ok(lines.collect::<String>())
    };
    Ok(if is_healthy { answer } else { answer.with_exit(Exit::Error) })
}

/// Pings a node until it has started or the timeout expires. Returns the last response.
async fn ping_after_start(caller: &Caller, address: &str) -> Result<PingResponse, Status> {
    let mut last = Err(Status::deadline_exceeded("request timed out"));
    let mut client = DiagnosticsClient::new(caller.channel(address)?);
    let poll = async {
        last = caller.call(client.ping(PingRequest {})).await;
        while last.as_ref().is_ok_and(|ping| ping.starting) {
            sleep(PAUSE).await;
            // At the end of its start, the node closes the connection. A failed request is therefore repeated.
            if let Ok(ping) = caller.call(client.ping(PingRequest {})).await {
                last = Ok(ping);
            }
        }
    };
    let _ = timeout(caller.timeout, poll).await;
    last
}

/// One word, and the reason unless it is "ok".
fn status(answer: Result<PingResponse, Status>, must_be_ready: bool) -> (&'static str, Option<String>) {
    let (word, reason) = match answer {
        Err(status) if is_unsupported(&status) => ("unsupported", "use /health on this node's status port".to_owned()),
        Err(status) if requires_tls(&format!("{status:?}")) => {
            ("denied", format!("{USE_TLS}, or use /livez and /readyz on the status port, which need none"))
        }
        Err(status) if PlacementLink::is_refused(&status) => {
            ("denied", format!("{}; check --certs-dir and --token-file", PlacementLink::reason(&status)))
        }
        Err(status) => ("unreachable", PlacementLink::reason(&status)),
        Ok(ping) if ping.stopping => ("stopping", "the node is shutting down".to_owned()),
        Ok(ping) if ping.stalled_ms > 0 => {
            ("stalled", format!("the Raft log has not been written for {}", duration(ping.stalled_ms)))
        }
        Ok(PingResponse { unready_reason: Some(why), .. }) if must_be_ready && !why.is_empty() => ("unready", why),
        Ok(ping) if ping.starting => ("starting", ping.unready_reason.unwrap_or_default()),
        // Release 0.3 has no verdict of its own.
        Ok(ping) if must_be_ready && ping.unready_reason.is_none() && ping.regions_without_leader > 0 => {
            ("unready", format!("no leader is known for {}", counted(ping.regions_without_leader, "region")))
        }
        Ok(_) => return ("ok", None),
    };
    (word, Some(reason))
}
