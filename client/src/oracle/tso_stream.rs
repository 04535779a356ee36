//! One open `pdpb.PD/Tso` stream, with one request in flight at a time.
//! The owner of the stream decides when to reconnect.

use futures_util::stream::unfold;
use nokv_percolator::Timestamp;
use nokv_proto::pdpb::pd_client::PdClient;
use nokv_proto::pdpb::{RequestHeader, TsoRequest, TsoResponse};
use nokv_transport::Channel;
use tokio::sync::mpsc;
use tonic::{Status, Streaming};

use crate::oracle::OracleError;

/// A stream of timestamp requests. It cannot be used after an error.
#[derive(Debug)]
pub(crate) struct TsoStream {
    requests: mpsc::Sender<TsoRequest>,
    answers: Streaming<TsoResponse>,
}

impl TsoStream {
    /// Opens a stream over `channel`.
    ///
    /// # Errors
    /// Fails if the server rejects the stream or the connection breaks.
    pub(crate) async fn open(channel: Channel) -> Result<Self, Status> {
        // One request is in flight at a time.
        let (requests, queued) = mpsc::channel(1);
        let queued = unfold(queued, async |mut queued| queued.recv().await.map(|request| (request, queued)));
        let answers = PdClient::new(channel).tso(queued).await?.into_inner();
        Ok(TsoStream { requests, answers })
    }

    /// Requests `count` timestamps from the cluster `cluster_id`. Zero matches any cluster.
    ///
    /// # Errors
    /// Fails if the stream has ended. The status includes the server's reason, if it sent one.
    pub(crate) async fn ask(
        &mut self,
        cluster_id: u64,
        count: u32,
        accepts_repeat: bool,
    ) -> Result<TsoResponse, Status> {
        let header = Some(RequestHeader { cluster_id, ..Default::default() });
        let request = TsoRequest { header, count, accepts_repeat, ..Default::default() };
        self.requests.send(request).await.map_err(|_| Status::unavailable("the stream has ended"))?;
        self.answers.message().await?.ok_or_else(|| Status::unavailable("the server closed the stream"))
    }
}

/// Computes the first timestamp of a batch from the response, which contains the last timestamp.
pub(crate) fn first_of(answer: &TsoResponse, count: u32) -> Result<Timestamp, OracleError> {
    if let Some(error) = answer.header.as_ref().and_then(|header| header.error.as_ref()) {
        return Err(OracleError::Unavailable(error.message.clone()));
    }
    if answer.count != count {
        return Err(OracleError::Protocol(format!("requested {count} timestamps, received {}", answer.count)));
    }
    let broken = || OracleError::Protocol(format!("invalid timestamp in the response: {answer:?}"));
    let last = answer.timestamp.as_ref().ok_or_else(broken)?;
    let (physical, logical) = (u64::try_from(last.physical), u64::try_from(last.logical));
    let (Ok(physical), Ok(logical)) = (physical, logical) else { return Err(broken()) };
    let count = if answer.repeated { 1 } else { count };
    let first = (physical << Timestamp::LOGICAL_BITS).saturating_add(logical).checked_sub(u64::from(count) - 1);
    first.map(Timestamp).ok_or_else(broken)
}
