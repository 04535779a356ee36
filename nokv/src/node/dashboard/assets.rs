//! The dashboard's files, embedded in the program. They contain nothing about the cluster, so a browser gets them
//! before its user has signed in.

use axum::Router;
use axum::http::HeaderValue;
use axum::http::header::{CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS};
use axum::response::{Redirect, Response};
use axum::routing::get;

/// Trusted types make the browser refuse every assignment of markup.
const POLICY: &str = "default-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
                      require-trusted-types-for 'script'";

/// Paths that lead to the dashboard.
const REDIRECTS: [&str; 2] = ["/", "/ui"];

macro_rules! assets {
    ($($file:literal),* $(,)?) => {
        &[
            ("/ui/", include_bytes!("../../../ui/index.html")),
            $((concat!("/ui/", $file), include_bytes!(concat!("../../../ui/", $file))),)*
        ]
    };
}

/// Paths and their content.
const ASSETS: &[(&str, &[u8])] = assets![
    "icon.svg",
    "style.css",
    "api.js",
    "app.js",
    "chart.js",
    "dom.js",
    "format.js",
    "heat_map.js",
    "samples.js",
    "widgets.js",
    "pages/events.js",
    "pages/jobs.js",
    "pages/key_map.js",
    "pages/overview.js",
    "pages/regions.js",
    "pages/settings.js",
    "pages/sign_in.js",
    "pages/slow.js",
    "pages/stores.js",
];

/// Whether a path is served without credentials.
pub(in crate::node) fn is_public(path: &str) -> bool {
    REDIRECTS.contains(&path) || ASSETS.iter().any(|(known, _)| *known == path)
}

pub(super) fn router() -> Router {
    let redirect = |router: Router, path| router.route(path, get(async || Redirect::temporary("/ui/")));
    ASSETS.iter().fold(REDIRECTS.into_iter().fold(Router::new(), redirect), |router, &(path, content)| {
        let media_type = match path.rsplit_once('.') {
            Some((_, "js")) => "text/javascript; charset=utf-8",
            Some((_, "css")) => "text/css; charset=utf-8",
            Some((_, "svg")) => "image/svg+xml",
            _ => "text/html; charset=utf-8",
        };
        router.route(path, get(move || std::future::ready(([(CONTENT_TYPE, media_type)], content))))
    })
}

pub(super) async fn with_security_headers(mut response: Response) -> Response {
    let headers = [(CONTENT_SECURITY_POLICY, POLICY), (X_CONTENT_TYPE_OPTIONS, "nosniff"), (CACHE_CONTROL, "no-store")];
    response.headers_mut().extend(headers.map(|(name, value)| (name, HeaderValue::from_static(value))));
    response
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn every_module_is_embedded_and_all_files_stay_small() {
        for folder in ["ui", "ui/pages"] {
            for entry in Path::new(env!("CARGO_MANIFEST_DIR")).join(folder).read_dir().unwrap() {
                let name = entry.unwrap().file_name().into_string().unwrap();
                let is_asset = [".js", ".css", ".svg"].iter().any(|suffix| name.ends_with(suffix));
                assert_eq!(is_public(&format!("/{folder}/{name}")), is_asset, "{name}");
            }
        }
        assert!(ASSETS.iter().map(|(_, content)| content.len()).sum::<usize>() < 300 << 10);
        assert!(!is_public("/ui/api/cluster") && !is_public("/metrics"));
    }
}
