//! The gateway's protocols as a process serves them: their flags, their listeners, and their end. `nokv gateway` has
//! nothing else; `nokv serve` has them beside its store.

use std::io;
use std::time::Duration;

use clap::Args;
use nokv_client::Client;
use nokv_gateway::http::HttpOptions;
use nokv_gateway::{Gateway, LimitOptions, ListenError, PerSecond, http, listen, redis};
use slog::{Logger, info, warn};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;

/// Gateway protocols and their listen addresses.
#[derive(Clone, Debug, Args)]
pub struct ProtocolArgs {
    /// Address to listen on for the Redis protocol; port 0 selects a free port
    #[arg(long, value_name = "HOST:PORT")]
    redis: Option<String>,
    /// Address to listen on for HTTP; port 0 selects a free port
    #[arg(long, value_name = "HOST:PORT")]
    http: Option<String>,
    /// Allow --redis and --http to listen on non-loopback addresses; any client that connects can read and write all
    /// data
    #[arg(long)]
    open: bool,
    /// Time for which an HTTP request is remembered under its Idempotency-Key, in seconds
    #[arg(long, value_name = "SECONDS", default_value_t = 600,
          value_parser = clap::value_parser!(u64).range(1..=86_400))]
    replay_window: u64,
    /// Time between passes that delete expired Redis keys; buckets and spaces are swept every ten intervals
    #[arg(long, value_name = "SECONDS", default_value_t = 60,
          value_parser = clap::value_parser!(u64).range(1..=86_400))]
    expiry_interval: u64,
    /// Memory for the values and replies of one gateway request, in MiB (at least 32) [default: 128, or less in a node
    /// with a memory limit]
    #[arg(long, value_name = "MIB", value_parser = clap::value_parser!(u32).range(32..))]
    request_memory_mib: Option<u32>,
    /// Time from the first read of a gateway request to its last, in seconds [default: 60]
    #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(1..=86_400))]
    request_read_timeout: Option<u64>,
    #[command(flatten)]
    limits: LimitArgs,
}

/// Rate limits of this gateway per account and per address, across all protocols; 0 = no limit.
#[derive(Clone, Copy, Debug, Args)]
struct LimitArgs {
    /// Maximum requests (Redis: commands) per second for each account; 0 = no limit
    #[arg(long, value_name = "COUNT", default_value_t = 0)]
    account_requests: u64,
    /// Maximum request and response bytes per second for each account; 0 = no limit
    #[arg(long, value_name = "BYTES", default_value_t = 0)]
    account_bytes: u64,
    /// Maximum requests per second for each remote address; 0 = no limit
    #[arg(long, value_name = "COUNT", default_value_t = 0)]
    address_requests: u64,
    /// Maximum request and response bytes per second for each remote address; 0 = no limit
    #[arg(long, value_name = "BYTES", default_value_t = 0)]
    address_bytes: u64,
}

impl From<LimitArgs> for LimitOptions {
    fn from(args: LimitArgs) -> Self {
        Self {
            account: PerSecond { requests: args.account_requests, bytes: args.account_bytes },
            address: PerSecond { requests: args.address_requests, bytes: args.address_bytes },
        }
    }
}

/// Protocols whose ports are taken.
#[derive(Debug)]
pub struct Listeners {
    redis: Option<TcpListener>,
    http: Option<TcpListener>,
    options: HttpOptions,
    limits: LimitOptions,
    expiry_interval: Duration,
}

impl ProtocolArgs {
    /// True if none is asked for.
    pub fn is_empty(&self) -> bool {
        self.redis.is_none() && self.http.is_none()
    }

    pub(crate) fn expiry_interval(&self) -> Duration {
        Duration::from_secs(self.expiry_interval)
    }

    /// Applies the limits of one request to this process, including the gateway's services on a node's own port.
    pub(crate) fn limit_requests(&self) {
        let bytes_max = self.request_memory_mib.map(|mib| (mib as usize).saturating_mul(1 << 20));
        nokv_gateway::limit_requests(bytes_max, self.request_read_timeout.map(Duration::from_secs));
    }

    /// Takes the ports; also those that others reach, if that is asked for, or if everybody has to be known.
    ///
    /// # Errors
    /// [`ListenError`], for the first that cannot be had.
    pub async fn listen(&self, is_strict: bool) -> Result<Listeners, ListenError> {
        let of = async |address: &Option<String>| match address {
            Some(address) => listen(address, self.open || is_strict).await.map(Some),
            None => Ok(None),
        };
        let options = HttpOptions { open: self.open, replay_window: Duration::from_secs(self.replay_window) };
        Ok(Listeners {
            redis: of(&self.redis).await?,
            http: of(&self.http).await?,
            options,
            limits: self.limits.into(),
            expiry_interval: self.expiry_interval(),
        })
    }
}

/// Says in the log why nobody would be served: else only callers hear of it.
async fn warn_if_refused(client: Client, log: Logger) {
    // The first of these says what is wrong with a certificate.
    let answered =
        if client.knows_users() { client.who_am_i().await.map(drop) } else { client.timestamp().await.map(drop) };
    if let Err(error) = answered {
        warn!(log, "the gateway cannot use the cluster; check the flags for its node addresses and certificates";
                   "error" => %error);
    }
}

impl Listeners {
    /// A line for each protocol: its name, and where it listens.
    ///
    /// # Errors
    /// If the system has forgotten an address.
    pub fn lines(&self) -> io::Result<Vec<String>> {
        let all = [("redis", &self.redis), ("http", &self.http)];
        let listening = all.into_iter().filter_map(|(name, listener)| Some((name, listener.as_ref()?)));
        listening.map(|(name, listener)| Ok(format!("{name} listening on {}", listener.local_addr()?))).collect()
    }

    /// Serves until `stopped` shows true and all that was begun has ended.
    pub async fn serve(self, gateway: Gateway, stopped: watch::Receiver<bool>) {
        let gateway = gateway.with_limits(self.limits).with_expiry_interval(self.expiry_interval);
        tokio::spawn(warn_if_refused(gateway.client().clone(), gateway.log().clone()));
        let stopped = || {
            let mut stopped = stopped.clone();
            async move { drop(stopped.wait_for(|stopped| *stopped).await) }
        };
        let mut served = JoinSet::new();
        if let Some(listener) = self.redis {
            served.spawn(redis::serve(gateway.clone(), listener, stopped()));
        }
        if let Some(listener) = self.http {
            served.spawn(http::serve(gateway.clone(), listener, self.options, stopped()));
        }
        served.join_all().await;
        info!(gateway.log(), "gateway stopped");
    }
}
