//! Timestamps from placement, over a stream to its current leader. The client leaves a failed leader immediately, and
//! leaves a slow leader when the other members report a new leader.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use nokv_percolator::Timestamp;
use nokv_proto::nokvpb::confirmation_client::ConfirmationClient;
use nokv_proto::nokvpb::confirmation_request::Wait;
use nokv_proto::nokvpb::{ConfirmationRequest, ConfirmationResponse};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};
use tonic::{Code, Status};

use super::link::{PlacementLeader, PlacementLink};
use crate::oracle::confirmations::{ConfirmationSource, MODE_LEASE_MS};
use crate::oracle::queue::{OracleQueue, OracleTransport};
use crate::oracle::tso_stream::{TsoStream, first_of};
use crate::oracle::{OracleError, TimestampOracle};
use crate::rpc::grpc::failure;

/// The total timeout of a request, including retries with other leaders.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for the response of one leader.
const ANSWER_MAX: Duration = Duration::from_secs(1);
/// The backoff between attempts.
const PAUSE: Duration = Duration::from_millis(25);

/// A client of placement's timestamp oracle. Calls that arrive while a request is in flight are batched into the next
/// one.
#[derive(Debug)]
pub struct PlacementOracle {
    queue: OracleQueue<LeaderTransport>,
    link: PlacementLink,
    is_standby: Arc<AtomicBool>,
    history: Arc<AtomicU64>,
    last_failure: Arc<Mutex<Option<OracleError>>>,
}

impl PlacementOracle {
    /// An oracle over the leader that `link` finds.
    pub fn new(link: PlacementLink) -> Self {
        Self::over(link, true)
    }

    /// As [`PlacementOracle::new`], but timestamps never repeat. While replication is stalled, a standby can allocate
    /// only a limited number of distinct timestamps.
    pub fn distinct(link: PlacementLink) -> Self {
        Self::over(link, false)
    }

    fn over(link: PlacementLink, accepts_repeat: bool) -> Self {
        let transport = LeaderTransport {
            link,
            open: None,
            last_failure: Arc::default(),
            accepts_repeat,
            has_repeated: false,
            is_standby: Arc::default(),
            history: Arc::default(),
        };
        Self {
            link: transport.link.clone(),
            last_failure: transport.last_failure.clone(),
            is_standby: transport.is_standby.clone(),
            history: transport.history.clone(),
            queue: OracleQueue::new(transport),
        }
    }
}

impl TimestampOracle for PlacementOracle {
    fn timestamps(&self, count: u32) -> BoxFuture<'_, Result<Timestamp, OracleError>> {
        Box::pin(self.queue.timestamps(count))
    }

    fn is_standby(&self) -> bool {
        self.is_standby.load(Ordering::Relaxed)
    }

    fn history(&self) -> u64 {
        self.history.load(Ordering::Relaxed)
    }

    fn last_failure(&self) -> Option<OracleError> {
        self.last_failure.lock().clone()
    }

    fn confirmation_source(&self) -> Option<Arc<dyn ConfirmationSource>> {
        Some(Arc::new(PlacementOracle::new(self.link.clone())))
    }
}

impl ConfirmationSource for PlacementOracle {
    fn ask(&self, request: ConfirmationRequest) -> BoxFuture<'_, Result<ConfirmationResponse, OracleError>> {
        let call = move |leader: PlacementLeader| async move {
            ConfirmationClient::new(leader.channel()).get_confirmation(request).await
        };
        Box::pin(async move {
            let mut now: Option<Timestamp> = None;
            loop {
                let status = match self.link.ask(call).await {
                    Ok(response) => return Ok(response),
                    Err(status) => status,
                };
                if status.code() != Code::Unimplemented || request.wait() == Wait::Demand {
                    return Err(OracleError::Unavailable(format!("placement: {}", PlacementLink::reason(&status))));
                }
                // Placement runs an earlier release, which supports no standby. Compute the lease as placement would,
                // from a timestamp that was allocated before this response.
                if let Some(now) = now {
                    let acknowledge_ts = now.later(MODE_LEASE_MS).0;
                    return Ok(ConfirmationResponse { acknowledge_ts, ..ConfirmationResponse::default() });
                }
                now = Some(self.timestamps(1).await?);
            }
        })
    }
}

/// Sends timestamp requests over one stream to the leader. A clone opens its own stream.
#[derive(Debug)]
struct LeaderTransport {
    link: PlacementLink,
    open: Option<(PlacementLeader, TsoStream)>,
    last_failure: Arc<Mutex<Option<OracleError>>>,
    accepts_repeat: bool,
    history: Arc<AtomicU64>,
    /// Describes this transport's last response. A clone receives other responses, and must not change the flag.
    has_repeated: bool,
    /// Describes the last response of any clone.
    is_standby: Arc<AtomicBool>,
}

impl Clone for LeaderTransport {
    fn clone(&self) -> Self {
        LeaderTransport {
            link: self.link.clone(),
            open: None,
            last_failure: self.last_failure.clone(),
            is_standby: self.is_standby.clone(),
            history: self.history.clone(),
            ..*self
        }
    }
}

impl OracleTransport for LeaderTransport {
    async fn reserve(&mut self, count: u32) -> Result<Timestamp, OracleError> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let failed = match self.once(count).await {
                Ok(first) => {
                    *self.last_failure.lock() = None;
                    return first;
                }
                Err(status) => status,
            };
            let is_refused = PlacementLink::is_refused(&failed);
            let error = OracleError::Unavailable(format!("placement: {}", failure(&failed)));
            // A rejection is returned immediately and not recorded, so that a later timeout is not reported as a
            // rejection.
            *self.last_failure.lock() = (!is_refused).then(|| error.clone());
            if Instant::now() + PAUSE >= deadline || is_refused {
                return Err(error);
            }
            sleep(PAUSE).await;
        }
    }

    fn has_repeated(&self) -> bool {
        self.has_repeated
    }
}

impl LeaderTransport {
    /// Sends one request. An inner error is final. After an outer error, another leader may succeed.
    async fn once(&mut self, count: u32) -> Result<Result<Timestamp, OracleError>, Status> {
        let late = |_| Status::deadline_exceeded("timestamp request timed out");
        let (leader, mut stream) = match self.open.take() {
            Some(open) => open,
            None => {
                let leader = self.link.leader().await?;
                let opened =
                    timeout(ANSWER_MAX, self.link.unless_replaced(&leader, TsoStream::open(leader.channel()))).await;
                match opened.map_err(late).and_then(|opened| opened) {
                    Ok(stream) => (leader, stream),
                    Err(status) => {
                        self.link.failed(&leader, &status);
                        return Err(self.link.explain(&leader, status));
                    }
                }
            }
        };
        let asked = stream.ask(leader.cluster_id, count, self.accepts_repeat);
        let asked = timeout(ANSWER_MAX, self.link.unless_replaced(&leader, asked)).await;
        match asked.map_err(late).and_then(|answer| answer) {
            Ok(answer) => {
                self.open = Some((leader, stream));
                // A standby that has no timestamp yet reports an error in the header.
                let has_none = self.accepts_repeat && answer.header.as_ref().is_some_and(|it| it.error.is_some());
                self.has_repeated = answer.repeated || has_none;
                self.is_standby.store(self.has_repeated, Ordering::Relaxed);
                Ok(first_of(&answer, count).inspect(|_| self.history.store(answer.nokv_history, Ordering::Relaxed)))
            }
            Err(status) => {
                self.link.failed(&leader, &status);
                Err(self.link.explain(&leader, status))
            }
        }
    }
}
