//! HTTP on accepted connections: HTTP/1.1, and HTTP/2 for clients that begin with it.
//! Each request is attributed to its caller, rate limited and routed.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::body::Body;
use axum::http::{Request, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use hyper::body::Incoming;
use hyper::service::{Service as _, service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use nokv_transport::tls::Peer;
use slog::debug;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::Instant;

use super::callers::{Callers, token_in};
use super::changes::Stopping;
use super::guard::check_host;
use super::linger::lingering;
use super::problem::Problem;
use super::routes::Api;
use super::throttle::{counted, share, too_many};
use super::unsent::until_sent;
use crate::accept::{Accepted, CONNECTIONS_MAX, Protocol, accept};
use crate::entrance::Identity;
use crate::limits::Share;
use crate::metrics::Metrics;
use crate::{Denial, Gateway};

/// Time for the head of a request, and between two of them.
const IDLE_TIME_MAX: Duration = Duration::from_secs(75);
/// Bytes of a head. Keys have up to 64 KiB, which a path writes as three times as many.
const HEAD_BYTES_MAX: usize = 256 << 10;
/// Headers of a request.
const HEADERS_MAX: usize = 64;
/// Requests at once on a connection of HTTP/2.
const STREAMS_MAX: u32 = 256;

/// Options of HTTP.
#[derive(Clone, Copy, Debug)]
pub struct HttpOptions {
    /// Accept requests from other machines, with any `Host` header.
    pub open: bool,
    /// How long the result of a request is kept under its `Idempotency-Key`.
    pub replay_window: Duration,
}

impl Default for HttpOptions {
    fn default() -> Self {
        Self { open: false, replay_window: Duration::from_secs(600) }
    }
}

/// Serves HTTP on `listener`, and deletes expired entries, until `stop` resolves and open requests have finished.
pub async fn serve(gateway: Gateway, listener: TcpListener, options: HttpOptions, stop: impl Future<Output = ()>) {
    let expiry = gateway.start_expiry();
    let api = Arc::new(Api { gateway, options, buckets: Arc::default() });
    let callers = Arc::new(Callers::new(api.clone()));
    accept(Arc::new(Http { api, callers }), listener, CONNECTIONS_MAX, stop).await;
    expiry.stop().await;
}

struct Http {
    api: Arc<Api>,
    callers: Arc<Callers>,
}

impl Protocol for Http {
    const NAME: &'static str = "http";
    const HAS_PROBES: bool = true;

    fn gateway(&self) -> &Gateway {
        &self.api.gateway
    }

    async fn serve(self: Arc<Self>, accepted: Accepted) {
        connection(accepted, self.api.clone(), self.callers.clone()).await;
    }

    /// Probes are answered all the same: a gateway that is merely full must not be restarted.
    async fn refuse(self: Arc<Self>, socket: TcpStream) {
        let Ok(stream) = self.api.gateway.receive(socket, Self::NAME).await else { return };
        let callers = self.callers.clone();
        let answer = service_fn(move |request: Request<Incoming>| only_probes(callers.clone(), request.map(Body::new)));
        let mut builder = builder();
        builder.http1().keep_alive(false);
        // An error is the other side's going away.
        let _ = builder.serve_connection(TokioIo::new(stream), answer).await;
    }

    fn forget_idle(&self) {
        self.callers.forget_idle();
    }
}

async fn only_probes(callers: Arc<Callers>, request: Request<Body>) -> Result<Response, Infallible> {
    if let Some(service) = callers.probe(request.uri().path()) {
        return service.call(request).await;
    }
    Ok((StatusCode::SERVICE_UNAVAILABLE, "too many connections\n").into_response())
}

fn builder() -> Builder<TokioExecutor> {
    let mut builder = Builder::new(TokioExecutor::new());
    builder
        .http1()
        .timer(TokioTimer::new())
        .header_read_timeout(IDLE_TIME_MAX)
        .max_headers(HEADERS_MAX)
        .max_buf_size(HEAD_BYTES_MAX);
    builder
        .http2()
        .timer(TokioTimer::new())
        .keep_alive_interval(IDLE_TIME_MAX)
        .max_concurrent_streams(STREAMS_MAX)
        .max_header_list_size(u32::try_from(HEAD_BYTES_MAX).unwrap_or(u32::MAX));
    builder
}

async fn connection(Accepted { stream, remote, mut stopped, .. }: Accepted, api: Arc<Api>, callers: Arc<Callers>) {
    let (log, builder) = (api.gateway.log().clone(), builder());
    let from = Arc::new(From { address: remote, peer: stream.peer().cloned() });
    let stopping = Stopping(stopped.clone());
    let has_request = Arc::new(AtomicBool::new(false));
    let was_used = has_request.clone();
    let silent = async move {
        // hyper's own timer starts only when the first bytes have told it the version of HTTP.
        tokio::time::sleep(IDLE_TIME_MAX).await;
        if was_used.load(Ordering::Relaxed) {
            std::future::pending::<()>().await;
        }
    };
    let requests = stream.requests();
    let answer = service_fn(move |mut request: Request<Incoming>| {
        has_request.store(true, Ordering::Relaxed);
        request.extensions_mut().insert(stopping.clone());
        let (api, callers, from, in_progress) = (api.clone(), callers.clone(), from.clone(), requests.begin());
        async move {
            let in_progress = in_progress.ok_or(io::ErrorKind::ConnectionAborted)?;
            let Ok(response) = answer(api, callers, from, lingering(request)).await;
            Ok::<_, io::Error>(until_sent(response, in_progress))
        }
    });
    let connection = builder.serve_connection(TokioIo::new(stream), answer);
    let mut connection = std::pin::pin!(connection);
    let ended = tokio::select! {
        ended = &mut connection => ended,
        () = silent => Ok(()),
        () = async { drop(stopped.wait_for(|stopped| *stopped).await) } => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    if let Err(error) = ended {
        debug!(log, "connection closed with an error"; "reason" => %error);
    }
}

/// The other end of a connection.
pub(super) struct From {
    pub(super) address: SocketAddr,
    pub(super) peer: Option<Arc<Peer>>,
}

pub(super) async fn answer(
    api: Arc<Api>,
    callers: Arc<Callers>,
    from: Arc<From>,
    request: Request<Body>,
) -> Result<Response, Infallible> {
    if let Some(service) = callers.probe(request.uri().path()) {
        return service.call(request).await;
    }
    let began = Instant::now();
    let operation = Metrics::operation(request.method(), request.uri().path());
    let (identity, shown) = (api.gateway.identity_of(from.peer.as_ref()), token_in(request.headers()));
    let known = match (&shown, &identity) {
        (Ok(Some(token)), _) | (Ok(None), Identity::User(_, token)) => Some(token.clone()),
        _ => None,
    };
    let user = match &known {
        Some(token) if api.gateway.limits().are_for_accounts() => callers.user_of(token).await,
        _ => None,
    };
    let share = share(&api, &request, (user.as_deref(), known.as_ref()), Some(from.address.ip()));
    // A page whose name was pointed at this machine has no certificate for that name.
    let is_local = !api.options.open && !from.peer.as_ref().is_some_and(|peer| peer.is_encrypted());
    let allowed = if is_local { check_host(request.uri(), request.headers()) } else { Ok(()) };
    let has_token = request.headers().contains_key(header::AUTHORIZATION);
    let refuse = |problem: Problem| {
        if matches!(problem.status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) {
            let user = from.peer.as_ref().and_then(|peer| peer.common_name()).unwrap_or_default();
            let call = format!("HTTP {operation}");
            let denial = Denial { user, address: Some(from.address), call: &call, reason: &problem.detail };
            api.gateway.note_denial(denial, has_token);
        }
        problem
    };
    let event_source = super::changes::event_source(request.uri(), request.headers());
    let service = match (share.as_ref().map(Share::take), allowed.and(shown)) {
        (Some(Err(wait)), _) => Err(too_many(request.headers(), wait)),
        (_, Err(problem)) => Err(refuse(problem).answer(request.headers())),
        (_, Ok(token)) => {
            let service = callers.service(request.uri().path(), token, &identity).await;
            service.map_err(|problem| refuse(problem).answer(request.headers()))
        }
    };
    let response = match service {
        Err(refusal) => refusal,
        Ok(service) => {
            let count = |body: Body| match &share {
                Some(share) => counted(body, share.clone()),
                None => body,
            };
            service.call(request.map(count)).await?.map(count)
        }
    };
    if let Some(token) = known.filter(|_| response.status() == StatusCode::UNAUTHORIZED) {
        callers.forget(&token);
    }
    api.gateway.metrics().answered(operation, response.status(), began.elapsed());
    Ok(match event_source {
        Some(last_id) => super::changes::keep_reconnecting(response, &last_id),
        None => response,
    })
}

#[cfg(test)]
mod tests {
    use nokv_client::{Client, Options};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_connection_without_a_request_is_closed() {
        let client = Client::connect_to_cluster([], Options::default());
        let gateway = Gateway::new(client, slog::Logger::root(slog::Discard, slog::o!()));
        let options = HttpOptions::default();
        let api = Arc::new(Api { gateway, options, buckets: Arc::default() });
        let http = Arc::new(Http { callers: Arc::new(Callers::new(api.clone())), api });
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(accept(http, listener, 1, std::future::pending()));
        // Nothing, and a part of HTTP/2's preface.
        for sent in ["", "PRI * HT"] {
            let began = Instant::now();
            let mut stream = TcpStream::connect(address).await.unwrap();
            stream.write_all(sent.as_bytes()).await.unwrap();
            let closed = tokio::time::timeout(IDLE_TIME_MAX * 10_000, stream.read_u8()).await;
            assert!(matches!(closed, Ok(Err(_))), "{sent:?}: {closed:?}");
            assert!(began.elapsed() >= IDLE_TIME_MAX);
        }
    }
}
