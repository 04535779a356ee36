//! Errors of rustls, h2 and tonic that reach the client only as text, because the HTTP/2 layer drops their types.
//! All matching on such text belongs in this file.

/// A TLS alert with which a server rejected this client's certificate, before it read any request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CertificateAlert {
    Expired,
    Revoked,
    NameNotAllowed,
    /// Any other problem, such as an unknown authority. It may be temporary, because nodes reload certificates within
    /// seconds.
    Other,
}

/// Returns the certificate alert in the text of a connection error. Other alerts are ignored, because they can occur
/// after requests have been sent.
pub(crate) fn certificate_alert(text: &str) -> Option<CertificateAlert> {
    let (_, alert) = text.split_once("received fatal alert: ")?;
    match alert.split(|c: char| !c.is_ascii_alphanumeric()).next()? {
        "CertificateExpired" => Some(CertificateAlert::Expired),
        "CertificateRevoked" => Some(CertificateAlert::Revoked),
        "AccessDenied" => Some(CertificateAlert::NameNotAllowed),
        name => (name == "UnknownCA" || name.contains("Certificate")).then_some(CertificateAlert::Other),
    }
}

/// True if tonic made this status message from an HTTP/2 error; the server did not send it.
pub(crate) fn is_http2_error(message: &str) -> bool {
    message.starts_with("h2 protocol error")
}

/// True if tonic made this status message from a response that is not gRPC.
pub(crate) fn is_not_grpc(message: &str) -> bool {
    ["invalid compression flag", "invalid content-type", "status: 404"].iter().any(|words| message.contains(words))
}
