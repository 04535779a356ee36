//! This process as the coordinator of a recovery.
//! It supplies what needs a real network, and turns errors into the command's failures.

use std::time::Duration;

use nokv_client::PlacementLink;
use nokv_server::maintenance::{Cause, Coordinator, Error};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::plan::range_text;
use crate::cli::exit::Failure;
use crate::cli::find_args::unreached;
use crate::cli::region::args::ClusterArgs;

const CONNECT_MAX: Duration = Duration::from_secs(3);
/// The first bytes of an HTTP/2 connection. A node responds to them whether it requires TLS or not.
const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// True if a program responds at `address`, or keeps the connection open. A proxy without a backend closes it.
async fn is_occupied(address: String) -> bool {
    let Ok(Ok(mut stream)) = timeout(CONNECT_MAX, TcpStream::connect(address)).await else { return false };
    let response = async { stream.write_all(HTTP2_PREFACE).await.is_ok() && stream.read_u8().await.is_ok() };
    timeout(CONNECT_MAX, response).await.unwrap_or(true)
}

pub(super) fn coordinator(link: PlacementLink, timeout: Duration) -> Coordinator {
    let named_addresses = Vec::from_iter(link.addresses());
    Coordinator { link, named_addresses, timeout, is_occupied: |address| Box::pin(is_occupied(address)), range_text }
}

impl ClusterArgs {
    pub(super) fn coordinator(&self) -> Result<Coordinator, Failure> {
        Ok(coordinator(self.find.link(self.stores.scope.into())?, self.stores.timeout))
    }
}

impl From<Error> for Failure {
    fn from(Error { cause, advice }: Error) -> Self {
        let failure = match cause {
            Cause::Usage(text) => Failure::usage(text),
            Cause::Refused(text) => Failure::refused(text),
            Cause::Unreached(status) => unreached(&status),
            Cause::Failed(_) | Cause::RangesLost(_) => Failure::error(cause.to_string()),
        };
        Failure { advice: advice.or(failure.advice), ..failure }
    }
}
