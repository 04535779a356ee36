//! A hold on old versions, for readers that may take longer than the cluster keeps them. It is renewed as they go on,
//! and ends by itself when they do not.

use std::time::Duration;

use nokv_client::{Client, Timestamp};
use tokio::time::Instant;

/// Time for which versions are held after each renewal.
const HELD: Duration = Duration::from_secs(120);
const RENEWED_AFTER: Duration = Duration::from_secs(30);

/// A reader's hold.
pub(crate) struct Hold {
    client: Client,
    name: String,
    at: Timestamp,
    renewed: Option<Instant>,
}

impl Hold {
    /// A hold on what can be read at `at`. It begins when it is renewed. `drawn` is a timestamp that nobody else has.
    pub(crate) fn new(client: Client, at: Timestamp, drawn: Timestamp) -> Self {
        Self { client, name: format!("gateway-reader-{drawn}"), at, renewed: None }
    }

    /// To be called now and then. Without a hold, whoever reads for too long gets an error: that is no reason to stop.
    pub(crate) async fn renew(&mut self) {
        if self.renewed.is_none_or(|renewed| renewed.elapsed() >= RENEWED_AFTER) {
            let _ = self.client.hold_versions(&self.name, self.at, HELD).await;
            self.renewed = Some(Instant::now());
        }
    }

    /// Keeps it for as long as `work` runs.
    pub(crate) async fn during<T>(mut self, work: impl Future<Output = T>) -> T {
        self.renew().await;
        let renewals = async {
            loop {
                tokio::time::sleep(RENEWED_AFTER).await;
                self.renew().await;
            }
        };
        let outcome = tokio::select! {
            biased;
            outcome = work => outcome,
            never = renewals => never,
        };
        self.end().await;
        outcome
    }

    /// Ends it early.
    pub(crate) async fn end(&mut self) {
        if self.renewed.take().is_some() {
            let _ = self.client.hold_versions(&self.name, self.at, Duration::ZERO).await;
        }
    }
}
