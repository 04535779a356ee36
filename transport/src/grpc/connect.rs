//! Setup of gRPC for snapshots: the channel to an address, and a server's HTTP/2 side. Raft messages have connections
//! of their own (`wire`).

use std::error::Error;
use std::time::Duration;

use crate::Channel;
use tonic::transport::{Endpoint, Server};

use super::options::GrpcOptions;
use crate::buffered;
use crate::tls::Tls;

/// Flow-control window of a stream, and of a connection. Receivers read at once, so this bounds memory without slowing
/// a stream down on a line with a round trip of some milliseconds.
const STREAM_WINDOW_BYTES: u32 = 2 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 8 << 20;
/// Interval of the kernel's probes of a connection: only a second line behind the keep-alive of HTTP/2.
const TCP_KEEPALIVE: Duration = Duration::from_secs(30);

/// Connects to `address` (`host:port`).
pub(super) async fn connect(address: &str, options: &GrpcOptions, tls: Option<&Tls>) -> Result<Channel, String> {
    let endpoint = endpoint(address, options).map_err(|error| whole_story(&error))?;
    let connected = buffered::connect_by(&endpoint, options.connect_timeout, tls);
    match tokio::time::timeout(options.connect_timeout, connected).await {
        Ok(connected) => connected.map_err(|error| whole_story(&error)),
        Err(_) => Err(format!("connection timed out after {:?}", options.connect_timeout)),
    }
}

fn endpoint(address: &str, options: &GrpcOptions) -> Result<Endpoint, tonic::transport::Error> {
    Ok(Endpoint::from_shared(format!("http://{address}"))?
        .tcp_keepalive(Some(TCP_KEEPALIVE))
        .http2_keep_alive_interval(options.keepalive_interval)
        .keep_alive_timeout(options.keepalive_timeout)
        .keep_alive_while_idle(true))
}

/// A gRPC server as snapshots need it: wide windows, and dead senders are found as dead receivers are. Services,
/// limits of other kinds and the listener are the caller's.
#[must_use]
pub fn server(options: &GrpcOptions) -> Server {
    Server::builder()
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .http2_keepalive_interval(Some(options.keepalive_interval))
        .http2_keepalive_timeout(Some(options.keepalive_timeout))
        .tcp_nodelay(true)
        .tcp_keepalive(Some(TCP_KEEPALIVE))
}

/// An error with its causes: the outermost text alone is often only "transport error".
pub(super) fn whole_story(error: &dyn Error) -> String {
    let mut story = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        let text = error.to_string();
        if !story.ends_with(&text) {
            story.push_str(": ");
            story.push_str(&text);
        }
        cause = error.source();
    }
    story
}
