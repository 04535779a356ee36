//! Reads a node's statistics from `/debug/vars` on its status port.
//! With certificates the connection uses TLS, as for every other command.

use std::error::Error;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Empty, Limited};
use hyper::header::HOST;
use hyper::{Request, StatusCode, Uri};
use hyper_util::rt::TokioIo;
use nokv_transport::tls::{Protocol, Tls, dial};
use serde_json::Value;
use tokio::net::TcpStream;

use crate::cli::exit::Failure;
use crate::node::statistics::expvar::VARIABLE;

const PATH: &str = "/debug/vars";
const RESPONSE_BYTES_MAX: usize = 16 << 20;
const ADVICE: &str = "specify the status port of a running node; by default it is the gRPC port plus 1000";

/// The statistics at `url`.
pub(super) async fn fetch(url: &str, tls: Option<Tls>, timeout: Duration) -> Result<Value, Failure> {
    let (is_secure, address, path) = parse(url).ok_or_else(|| {
        Failure::usage(format!("invalid --expvar {url:?}: expected HOST:PORT or http://HOST:PORT{PATH}"))
    })?;
    let tls = match tls {
        None if is_secure => return Err(Failure::usage("an https:// URL requires certificates; specify --certs-dir")),
        tls if is_secure => tls.map(|tls| tls.never_plain()),
        tls => tls,
    };
    let failed = |cause: String| Failure::error(format!("failed to read {address}{path}: {cause}"));
    let response = tokio::time::timeout(timeout, get(&address, &path, tls.as_ref())).await;
    let response = response.unwrap_or_else(|_| Err(format!("no response within {} s", timeout.as_secs_f64()).into()));
    let (status, body) = response.map_err(|error| failed(root_cause(&*error)).with_advice(ADVICE))?;
    if !status.is_success() {
        let failure = failed(format!("{status}: {}", body.slice(..body.len().min(300)).trim_ascii().escape_ascii()));
        return Err(if status == StatusCode::NOT_FOUND { failure.with_advice(ADVICE) } else { failure });
    }
    let variables = serde_json::from_slice::<Value>(&body).ok();
    let document = variables.and_then(|mut all| all.get_mut(VARIABLE).map(Value::take)).filter(Value::is_object);
    document.ok_or_else(|| failed(format!("the response is not JSON with the variable {VARIABLE}")).with_advice(ADVICE))
}

/// hyper's own text for a rejected certificate is "connection error".
fn root_cause(mut error: &(dyn Error + 'static)) -> String {
    while let Some(cause) = error.source() {
        error = cause;
    }
    error.to_string()
}

/// Whether it asks for TLS, HOST:PORT, and the path.
fn parse(url: &str) -> Option<(bool, String, String)> {
    let uri: Uri = if url.contains("://") { url.parse() } else { format!("http://{url}").parse() }.ok()?;
    let (is_secure, default_port) = match uri.scheme_str()? {
        "http" => (false, 80),
        "https" => (true, 443),
        _ => return None,
    };
    let (authority, host) = (uri.authority()?.as_str(), uri.host().filter(|host| !host.is_empty())?);
    let port = if authority == host { default_port } else { authority.strip_prefix(host).and(uri.port_u16())? };
    let path = format!("{}{PATH}", uri.path().trim_end_matches('/').trim_end_matches(PATH));
    Some((is_secure, format!("{host}:{port}"), path))
}

async fn get(
    address: &str,
    path: &str,
    tls: Option<&Tls>,
) -> Result<(StatusCode, Bytes), Box<dyn Error + Send + Sync>> {
    let stream = dial(tls, address, Protocol::Http1, || TcpStream::connect(address)).await?;
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    tokio::spawn(connection);
    let mut request = Request::get(path).header(HOST, address).body(Empty::<Bytes>::new())?;
    if let Some(token) = tls.and_then(Tls::token) {
        token.show(request.headers_mut());
    }
    let (head, body) = sender.send_request(request).await?.into_parts();
    Ok((head.status, Limited::new(body, RESPONSE_BYTES_MAX).collect().await?.to_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_scheme_and_the_path_are_optional() {
        for url in ["node:1", "http://node:1", "node:1/", "http://node:1/debug/vars", "node:1/debug/vars/"] {
            assert_eq!(parse(url), Some((false, "node:1".into(), PATH.into())), "{url}");
        }
        assert_eq!(parse("https://[::1]/a"), Some((true, "[::1]:443".into(), "/a/debug/vars".into())));
        for url in ["", ":1", "ftp://node:1", "node:99999", "node:x", "http://a b", "user@node:1"] {
            assert_eq!(parse(url), None, "{url}");
        }
    }
}
