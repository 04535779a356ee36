//! The inputs that a route understands, and the one check that rejects all others before the route runs.
//! A request that is served without one of its conditions may destroy data, so a route that declares nothing accepts
//! nothing. Headers that are unknown here pass, as HTTP requires.

use axum::extract::{Request, State};
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, Uri, header};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};

use super::bulk;
use super::problem::{Problem, Result};
use super::query::{CACHE_BUSTER, members};
use super::routes::ROUTES;

pub(super) const IF_MATCH: &str = "If-Match";
pub(super) const IF_NONE_MATCH: &str = "If-None-Match";
pub(super) const IDEMPOTENCY_KEY: &str = "Idempotency-Key";
const IF_UNMODIFIED_SINCE: &str = "If-Unmodified-Since";
/// Bytes of a parameter's name that a warning repeats.
const SHOWN_BYTES_MAX: usize = 64;

/// What affects the meaning of a request to a route, besides its path.
#[derive(Clone, Copy, Debug)]
pub(super) struct Inputs {
    /// Names of query parameters.
    pub(super) parameters: &'static [&'static str],
    /// Conditions, and `Idempotency-Key`.
    pub(super) headers: &'static [&'static str],
    pub(super) content: Content,
    pub(super) writes: bool,
    /// Release 0.4 ignored the query, so parameters that cannot affect the meaning still pass.
    pub(super) was_lenient: bool,
}

/// What a route does with the body of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Content {
    Unused,
    /// The body is parsed, so it cannot have a content encoding.
    Parsed,
    /// The body is stored as it is sent, compressed or not.
    Stored,
}

/// The middleware.
pub(super) async fn check(State(inputs): State<&'static Inputs>, request: Request, next: Next) -> Response {
    let checked = inputs.check_headers(request.method(), request.headers());
    let warning = match checked.and_then(|()| inputs.check_query(request.uri(), request.headers())) {
        Ok(warning) => warning,
        Err(problem) => return problem.into_response(),
    };
    let mut response = next.run(request).await;
    response.headers_mut().extend(warning.map(|warning| (header::WARNING, warning)));
    response
}

impl Inputs {
    /// A route that only reads, and has these parameters.
    pub(super) const fn read(parameters: &'static [&'static str]) -> Self {
        Self { parameters, headers: &[], content: Content::Unused, writes: false, was_lenient: false }
    }

    /// A route that may write, and has these parameters.
    pub(super) const fn write(parameters: &'static [&'static str]) -> Self {
        Self { writes: true, ..Self::read(parameters) }
    }

    pub(super) const fn headers(self, headers: &'static [&'static str]) -> Self {
        Self { headers, ..self }
    }

    pub(super) const fn content(self, content: Content) -> Self {
        Self { content, ..self }
    }

    pub(super) const fn lenient(self) -> Self {
        Self { was_lenient: true, ..self }
    }

    /// Returns the warning about the first parameter that is ignored.
    fn check_query(&self, uri: &Uri, headers: &HeaderMap) -> Result<Option<HeaderValue>> {
        let is_load = self.parameters == bulk::OPTIONS.as_slice();
        let may_ignore = self.was_lenient && (!self.writes || (is_load && bulk::ignores_query(uri, headers)));
        let mut warning = None;
        for (name, _) in members(uri.query()) {
            if self.parameters.contains(&name) || (self.was_lenient && name == CACHE_BUSTER) {
                continue;
            }
            // The sender of another route's parameter expects its effect.
            if !may_ignore || ROUTES.iter().any(|(_, _, it)| it.parameters.contains(&name)) {
                return Err(Problem::invalid(match self.parameters {
                    [] => format!("unknown query parameter {name:?}; this request accepts no query parameters"),
                    known => format!("unknown query parameter {name:?}; expected one of {}", known.join(", ")),
                }));
            }
            warning = warning.or_else(|| {
                let shown = name.as_bytes().get(..SHOWN_BYTES_MAX).unwrap_or(name.as_bytes()).escape_ascii();
                HeaderValue::try_from(format!("299 - \"unknown query parameter {shown} was ignored\"")).ok()
            });
        }
        Ok(warning)
    }

    fn check_headers(&self, method: &Method, headers: &HeaderMap) -> Result<()> {
        for name in [IF_MATCH, IF_NONE_MATCH, IF_UNMODIFIED_SINCE, IDEMPOTENCY_KEY] {
            let Some(value) = headers.get(name).filter(|_| !self.headers.contains(&name)) else { continue };
            let is_harmless = match name {
                // These requests fail anyway if their target does not exist.
                IF_MATCH => value == "*" && (!self.writes || method == Method::DELETE),
                // If-Match overrides it (RFC 9110, section 13.1.4).
                IF_UNMODIFIED_SINCE => !self.writes || headers.contains_key(IF_MATCH),
                // A read may be repeated, and may return what the client has already.
                _ => !self.writes,
            };
            if !is_harmless {
                return Err(Problem::invalid(format!("{name} is not supported for this request: omit the header")));
            }
        }
        let has_other = |name, supported: &str| {
            headers.get_all(name).iter().any(|value| !value.as_bytes().eq_ignore_ascii_case(supported.as_bytes()))
        };
        let encoding = match self.content {
            Content::Unused => return Ok(()),
            _ if headers.contains_key(header::CONTENT_RANGE) => {
                return Err(Problem::invalid("Content-Range is not supported: send the whole body"));
            }
            _ if has_other(header::TRANSFER_ENCODING, "chunked") => "a Transfer-Encoding other than chunked",
            Content::Parsed if has_other(header::CONTENT_ENCODING, "identity") => "Content-Encoding",
            Content::Parsed | Content::Stored => return Ok(()),
        };
        let text = format!("{encoding} is not supported: send the body uncompressed");
        Err(Problem::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, "media_type", text))
    }
}
