//! The task that drives one stream to a store. It connects when a request is queued, dispatches the replies, and backs
//! off before it reconnects after a failure.

use std::sync::Arc;
use std::time::Duration;

use nokv_proto::tikvpb::tikv_client::TikvClient;
use nokv_transport::tls::Tls;
use nokv_transport::{DRAINED_TRAILER, Recipient, buffered};
use tonic::Code;
use tonic::transport::Endpoint;

use super::grpc::{failure, innermost};
use super::stream_link::{Link, Lost};
use crate::rpc::RpcError;

/// How long unary calls are used for a store that does not support streams. Streams are then tried again, because the
/// store may have been upgraded.
const UNSERVED_PAUSE: Duration = Duration::from_secs(60);
/// The number of bytes by which a frame may exceed the size limit of its contents.
const FRAME_ROOM_BYTES: usize = 2 << 20;

const CLOSED: &str = "the store closed the stream";

/// Driver of a stream.
#[derive(Clone, Debug)]
pub(crate) struct Driver {
    pub(crate) endpoint: Endpoint,
    pub(crate) recipient: Recipient,
    pub(crate) tls: Option<Tls>,
    pub(crate) connect_timeout: Duration,
    /// Maximum size of a response in bytes.
    pub(crate) answer_bytes_max: usize,
    /// Maximum size of a sent frame in bytes.
    pub(crate) frame_bytes_max: usize,
    /// The initial backoff after a failure. It doubles with each consecutive failure.
    pub(crate) pause_min: Duration,
    /// The maximum backoff.
    pub(crate) pause_max: Duration,
}

/// Reason for the end of a stream.
enum End {
    /// The stream could not be opened. No request was executed.
    Unreachable(String),
    /// The store does not support `BatchCommands`.
    Unserved,
    /// The stream broke, and requests may have been sent. `answered` is true if any reply had arrived.
    Lost { reason: String, answered: bool },
    /// The store closed the stream after responding to every request that it had read.
    Drained { answered: bool },
}

impl Driver {
    /// Drives the stream until the task is aborted.
    pub(crate) async fn run(self, link: Arc<Link>) {
        let mut failures = 0;
        loop {
            link.wanted().await;
            let (why, pause) = match self.one_stream(&link).await {
                End::Unreachable(reason) => (Lost::Failed(RpcError::Unreachable(reason)), self.pause(failures)),
                End::Unserved => (Lost::Unserved, UNSERVED_PAUSE),
                End::Drained { answered } => {
                    let unread = RpcError::Unreachable(CLOSED.to_owned());
                    link.lose(unread.clone());
                    if answered {
                        failures = 0;
                        continue;
                    }
                    (Lost::Failed(unread), self.pause(failures))
                }
                End::Lost { reason, answered } => {
                    link.lose(RpcError::Disconnected(reason.clone()));
                    if answered {
                        failures = 0;
                        continue;
                    }
                    (Lost::Failed(RpcError::Unreachable(reason)), self.pause(failures))
                }
            };
            failures += 1;
            link.refuse(&why);
            tokio::time::sleep(pause).await;
            link.admit();
        }
    }

    fn pause(&self, failures: u32) -> Duration {
        self.pause_min.saturating_mul(1 << failures.min(16)).min(self.pause_max)
    }

    async fn one_stream(&self, link: &Arc<Link>) -> End {
        let channel = match buffered::connect_by(&self.endpoint, self.connect_timeout, self.tls.as_ref()).await {
            Ok(channel) => channel.to(self.recipient),
            Err(error) => return End::Unreachable(innermost(&error)),
        };
        let mut client = TikvClient::new(channel)
            .max_decoding_message_size(self.answer_bytes_max + FRAME_ROOM_BYTES)
            .max_encoding_message_size(self.frame_bytes_max + FRAME_ROOM_BYTES);
        let mut answered = false;
        let mut answers = match client.batch_commands(link.begin()).await {
            Ok(answers) => answers.into_inner(),
            Err(status) if status.code() == Code::Unimplemented => return End::Unserved,
            Err(status) if Recipient::is_refusal(&status) => return End::Unreachable(failure(&status)),
            Err(status) => return End::Lost { reason: failure(&status), answered },
        };
        link.taken();
        loop {
            let handed = match answers.message().await {
                Ok(Some(frame)) => link.answer(frame),
                Ok(None) => match answers.trailers().await {
                    Ok(Some(trailers)) if trailers.contains_key(DRAINED_TRAILER) => return End::Drained { answered },
                    _ => Err(CLOSED.to_owned()),
                },
                Err(status) => Err(failure(&status)),
            };
            match handed {
                Ok(()) => answered = true,
                Err(reason) => return End::Lost { reason, answered },
            }
        }
    }
}
