//! Certificates that are replaced while a node runs: their files are looked at every few seconds, and after SIGHUP.
//! Connections stay, but for those whose certificates are not valid any more.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use nokv_transport::tls::{Tls, TlsMode};
use slog::{Logger, error, info, warn};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::task::spawn_blocking;
use tokio::time::Instant;

use super::{NodeOptions, advertise};

/// Interval between two looks.
const LOOK_INTERVAL: Duration = Duration::from_secs(10);
/// Interval between two warnings that plain text is served.
const WARNING_INTERVAL: Duration = Duration::from_secs(3600);

/// Time that is left when a certificate should be replaced, and interval between two warnings of it.
const EXPIRES_SOON: Duration = Duration::from_secs(30 * 86_400);
const EXPIRY_WARNING_INTERVAL: Duration = Duration::from_secs(86_400);

/// Warns if others cannot dial this node at the address that they are given: to them it would be down, while it reaches
/// all of them.
pub(super) fn check_address(options: &NodeOptions, bound: SocketAddr, log: &Logger) {
    let Some(tls) = &options.tls else { return };
    let address = advertise::addresses(options, bound, None).address;
    tls.advertise(&address);
    if !tls.is_for(&address) {
        warn!(log, "the node certificate does not include the advertised address, so clients and other nodes cannot \
                    connect; create a new one with `nokv cert create-node`"; "address" => address);
    }
}

/// Warns if the certificate expires within a month; true if it does.
fn warn_of_expiry(tls: &Tls, log: &Logger) -> bool {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let left = Duration::from_secs(tls.expires().unwrap_or(u64::MAX)).saturating_sub(now);
    let is_soon = left < EXPIRES_SOON;
    if is_soon {
        warn!(log, "certificate expires soon, after which connections will fail; create a new one with `nokv cert` and \
                    replace it"; "days_left" => left.as_secs() / 86_400);
    }
    is_soon
}

/// Takes new certificates as soon as they are whole; until then the old ones stay. Runs until it is aborted.
pub(crate) async fn keep_current(tls: Tls, log: Logger) {
    let mut files = Files::default();
    let (mut warned, mut warned_of_expiry): (Option<Instant>, Option<Instant>) = (None, None);
    loop {
        if tls.mode() == TlsMode::Accept && warned.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
            warned = Some(Instant::now());
            let plain: usize =
                tls.accepted_connections().iter().filter(|((_, tls), _)| !tls).map(|(_, open)| open).sum();
            warn!(log, "plaintext connections are accepted (--tls accept) and can be read or modified in transit; \
                        switch to --tls require once nokv_connections shows none without \
                        TLS"; "open_without_tls" => plain);
        }
        if warned_of_expiry.is_none_or(|at| at.elapsed() >= EXPIRY_WARNING_INTERVAL) {
            warned_of_expiry = warn_of_expiry(&tls, &log).then(Instant::now);
        }
        files.look(&tls, &log).await;
    }
}

/// The same for further ports of a process in which somebody else warns.
pub(crate) async fn follow_files(tls: Tls, log: Logger) {
    let mut files = Files::default();
    loop {
        files.look(&tls, &log).await;
    }
}

/// The files as they were at the last look.
struct Files {
    hang_ups: Option<Signal>,
    /// Whether they were new then: handshakes that were under way during a change are looked at after the next look.
    is_new: bool,
}

impl Default for Files {
    fn default() -> Self {
        Self { hang_ups: signal(SignalKind::hangup()).ok(), is_new: false }
    }
}

impl Files {
    /// Waits until it is time to look, takes what is new, and ends connections that are not valid any more.
    async fn look(&mut self, tls: &Tls, log: &Logger) {
        let asked = async {
            match &mut self.hang_ups {
                Some(hang_ups) => hang_ups.recv().await,
                None => std::future::pending().await,
            }
        };
        let is_asked = tokio::select! {
            _ = asked => true,
            () = tokio::time::sleep(LOOK_INTERVAL) => false,
        };
        let was_new = std::mem::take(&mut self.is_new);
        let revoked = tls.revocations().count;
        match tls.reload(is_asked) {
            Ok(true) => {
                self.is_new = true;
                info!(log, "reloaded the certificates; new connections use them");
                let left = tls.revocations().count;
                if left < revoked {
                    warn!(log, "fewer certificates are revoked than before; check that ca.crl is present and current";
                          "before" => revoked, "now" => left);
                }
            }
            Ok(false) => {}
            Err(why) => error!(log, "failed to reload the certificates; keeping the previous ones"; "why" => %why),
        }
        let (open, all) = (tls.clone(), self.is_new || was_new);
        let mut ended: BTreeMap<String, usize> = BTreeMap::new();
        for whose in spawn_blocking(move || open.end_invalid(all)).await.unwrap_or_default() {
            *ended.entry(whose).or_default() += 1;
        }
        for (whose, connections) in ended {
            info!(log, "closing connections whose certificate is no longer valid"; "whose" => whose,
                       "connections" => connections);
        }
    }
}
