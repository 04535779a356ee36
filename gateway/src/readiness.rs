//! Whether the gateway can read. Anybody may ask, so one read answers all who ask within a second, and the reason for a
//! failure goes only to the log.

use std::time::Duration;

use futures_util::future::select_ok;
use nokv_client::{Client, Error, ErrorCode, Timestamp};
use nokv_spaces::{RESERVED, RESERVED_END};
use slog::{info, warn};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};

use crate::Gateway;

const READ_TIME_MAX: Duration = Duration::from_secs(2);
/// Any of these will do: one region without a quorum must not take all gateways out of service.
const KEYS: [&[u8]; 5] = [RESERVED, RESERVED_END, b"\0", b"a", b"n"];
/// Time after which the other keys are read beside the first.
const LATE: Duration = Duration::from_millis(500);
/// How long a result is reused.
const REUSED_FOR: Duration = Duration::from_secs(1);
/// Time between two log lines about a gateway that stays unready.
const LOGGED_EVERY: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub(crate) struct Readiness(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    checked: Option<Instant>,
    /// Set while it is not ready: when that was last logged.
    failure_logged: Option<Instant>,
}

impl Gateway {
    /// Waits until a read succeeds, and logs why none does. From then on the gateway stays with that cluster.
    #[doc(hidden)]
    pub async fn until_ready(self) {
        while !self.is_ready().await {
            sleep(REUSED_FOR).await;
        }
    }

    pub(crate) async fn is_ready(&self) -> bool {
        let mut state = self.readiness().0.lock().await;
        if state.checked.is_none_or(|at| at.elapsed() >= REUSED_FOR) {
            match read(self.client()).await {
                Ok(()) if state.failure_logged.take().is_some() => info!(self.log(), "the gateway is ready"),
                Err(why) if state.failure_logged.is_none_or(|at| at.elapsed() >= LOGGED_EVERY) => {
                    warn!(self.log(), "the gateway is not ready: it cannot read from the cluster"; "why" => why);
                    state.failure_logged = Some(Instant::now());
                }
                _ => {}
            }
            state.checked = Some(Instant::now());
        }
        state.failure_logged.is_none()
    }
}

/// Takes a timestamp, and reads a key.
async fn read(client: &Client) -> Result<(), String> {
    let client = client.with_deadline(READ_TIME_MAX);
    let reading = async {
        let now = client.timestamp().await?;
        select_ok(KEYS.map(|key| Box::pin(read_key(&client, key, now)))).await.map(drop)
    };
    let read = timeout(READ_TIME_MAX + LATE, reading).await.map_err(|_| "the read timed out")?;
    read.map_err(|error| error.to_string())
}

async fn read_key(client: &Client, key: &[u8], now: Timestamp) -> Result<(), Error> {
    if key != RESERVED {
        sleep(LATE).await;
    }
    match client.with_deadline(READ_TIME_MAX - LATE).get_at(key, now).await {
        // A store has answered. Callers read with their own permissions, and the gateway's user needs none.
        Err(error) if error.code() == ErrorCode::PermissionDenied => Ok(()),
        read => read.map(drop),
    }
}
