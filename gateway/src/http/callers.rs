//! Who asks: whoever a token stands for (`Authorization: Bearer TOKEN`), else whoever has shown a certificate, else the
//! gateway itself, if it trusts those who reach it. The cluster decides what they may do, since each of them has a
//! client of its own, which shows who it is with every request.

use std::sync::Arc;

use axum::Router;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use hyper_util::service::TowerToHyperService;
use nokv_client::{BadToken, Client, Token};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::problem::{Problem, Result};
use super::routes::{Api, router};
use crate::callers as kept;
use crate::entrance::Identity;
use crate::waits::WAITS;

/// All paths, served as somebody.
pub(super) type Service = TowerToHyperService<Router>;

/// Paths that show nothing of the cluster's data, for those who look after gateways.
const PUBLIC: [&str; 3] = ["/healthz", "/metrics", "/openapi.json"];

/// What serves whom.
pub(super) struct Callers {
    api: Arc<Api>,
    own: Service,
    by_token: kept::Callers<HeaderValue, Arc<Known>>,
}

/// One who has said who it is.
struct Known {
    client: Client,
    service: Service,
    /// When the cluster knew it last, and as which user.
    seen: Mutex<Option<(Instant, Arc<str>)>>,
}

impl Callers {
    pub(super) fn new(api: Arc<Api>) -> Self {
        Self { own: TowerToHyperService::new(router(api.clone())), api, by_token: Default::default() }
    }

    /// What serves `path` if it is a probe, which is answered whoever asks, and however often.
    pub(super) fn probe(&self, path: &str) -> Option<&Service> {
        matches!(path, "/livez" | "/readyz").then_some(&self.own)
    }

    /// What serves a request for this path, of a connection's other end that has also shown `token`.
    pub(super) async fn service(&self, path: &str, token: Option<Token>, identity: &Identity) -> Result<Service> {
        match (token, identity) {
            (None, _) if PUBLIC.contains(&path) => Ok(self.own.clone()),
            (_, Identity::Plain) => {
                let text = "authentication is required, and is accepted only over TLS: use https://".to_owned();
                Err(Problem::new(StatusCode::FORBIDDEN, "tls", text))
            }
            (None, Identity::Gateway) => Ok(self.own.clone()),
            (None, Identity::User(_, token)) => Ok(self.known(token.clone())?.service.clone()),
            (None, Identity::Unknown) => {
                let text = "authentication is required: send `Authorization: Bearer TOKEN`, with a token that \
                            `nokv token create` printed, or show a certificate";
                Err(refused(text.to_owned()))
            }
            (Some(token), _) => {
                let known = self.known(token)?;
                if self.api.gateway.is_strict() {
                    known.user().await?;
                }
                Ok(known.service.clone())
            }
        }
    }

    /// The user whom a token stands for, as far as the cluster says so.
    pub(super) async fn user_of(&self, token: &Token) -> Option<Arc<str>> {
        self.known(token.clone()).ok()?.user().await.ok()
    }

    /// Keeps nothing for a token that the cluster has refused.
    pub(super) fn forget(&self, token: &Token) {
        self.by_token.forget(&token.shown());
    }

    /// Keeps nothing for those who have not been there for long.
    pub(super) fn forget_idle(&self) {
        self.by_token.forget_idle();
    }

    fn known(&self, token: Token) -> Result<Arc<Known>> {
        self.by_token.find(token.shown(), || {
            let client = self.api.client().with_token(token).map_err(|error| refused(error.to_string()))?;
            let service = TowerToHyperService::new(router(Arc::new(Api {
                gateway: self.api.gateway.of_client(client.clone()),
                options: self.api.options,
                buckets: Default::default(),
            })));
            Ok(Arc::new(Known { client, service, seen: Mutex::default() }))
        })
    }
}

impl Known {
    /// The user. Refuses a token that does not count: where nobody needs permissions, the cluster would not.
    async fn user(&self) -> Result<Arc<str>> {
        if let Some((_, user)) = self.seen.lock().as_ref().filter(|(seen, _)| seen.elapsed() < WAITS.trusted) {
            return Ok(user.clone());
        }
        let user: Arc<str> = self.client.who_am_i().await?.user.into();
        if user.is_empty() {
            return Err(refused("invalid token: check the token that was sent, or create a new one".to_owned()));
        }
        *self.seen.lock() = Some((Instant::now(), user.clone()));
        Ok(user)
    }
}

fn refused(reason: String) -> Problem {
    Problem::new(StatusCode::UNAUTHORIZED, "token", reason)
}

/// The token that a request shows; `None` if it shows nothing.
pub(super) fn token_in(headers: &HeaderMap) -> Result<Option<Token>> {
    let Some(text) = headers.get(header::AUTHORIZATION) else { return Ok(None) };
    let text = text.to_str().ok().and_then(|text| text.split_once(' '));
    let Some((_, text)) = text.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer")) else {
        let text = "Authorization must be `Bearer TOKEN`, with a token from `nokv token create`";
        return Err(refused(text.to_owned()));
    };
    text.parse().map(Some).map_err(|error: BadToken| refused(error.to_string()))
}

#[cfg(test)]
mod tests {
    use nokv_client::Options;
    use slog::{Discard, Logger, o};

    use super::*;
    use crate::Gateway;
    use crate::http::HttpOptions;

    #[test]
    fn a_token_that_cannot_be_shown_is_refused_and_never_taken_for_nobody() {
        assert!(token_in(&HeaderMap::new()).unwrap().is_none());
        for text in ["Bearer", "Basic YTpi", "nokv_abc", ""] {
            let headers = [(header::AUTHORIZATION, HeaderValue::from_static(text))].into_iter().collect();
            let refused = token_in(&headers).expect_err(text);
            assert_eq!(refused.status, StatusCode::UNAUTHORIZED, "{text}");
        }
    }

    #[tokio::test]
    async fn who_is_not_known_sees_nothing_of_the_data() {
        let client = Client::connect_to_cluster(["127.0.0.1:1".to_owned()], Options::default());
        let gateway = Gateway::new(client, Logger::root(Discard, o!()));
        let api = Api { gateway, options: HttpOptions::default(), buckets: Default::default() };
        let callers = Callers::new(Arc::new(api));
        for (path, identity, status) in [
            ("/kv/a", Identity::Gateway, None),
            ("/kv/a", Identity::Unknown, Some(StatusCode::UNAUTHORIZED)),
            ("/kv/a", Identity::Plain, Some(StatusCode::FORBIDDEN)),
            ("/healthz/../kv/a", Identity::Unknown, Some(StatusCode::UNAUTHORIZED)),
            ("/healthz", Identity::Unknown, None),
            ("/metrics", Identity::Plain, None),
        ] {
            let served = callers.service(path, None, &identity).await;
            assert_eq!(served.err().map(|refused| refused.status), status, "{path} {identity:?}");
        }
        let token = "nokv_abc".parse().ok();
        let refused = callers.service("/kv/a", token, &Identity::Gateway).await.err().unwrap();
        assert_eq!(
            refused.status,
            StatusCode::UNAUTHORIZED,
            "this cluster knows no token, and nobody becomes its user"
        );
    }
}
