//! Which path is served by what, and what all of them share.
//! A key is taken from the path as it was sent: it may have any bytes, slashes among them.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::http::{HeaderMap, Method, StatusCode, Uri};
use axum::middleware::from_fn;
use axum::routing::{MethodRouter, get, post, put};
use bytes::Bytes;
use nokv_client::Client;

use super::problem::{Problem, Result};
use super::text::percent_decode;
use super::{HttpOptions, accounts, buckets, bulk, changes, many_keys, one_key, status, txn};
use crate::kv::area::Area;
use crate::kv::buckets::{BucketName, Buckets};
use crate::limits::http::within_budget;
use crate::{Gateway, grpc};

type Route = fn() -> MethodRouter<Arc<Api>>;

/// All paths. `openapi.json` describes them.
pub(super) const ROUTES: &[(&str, Route)] = &[
    ("/kv", || get(many_keys::list)),
    ("/kv/{*key}", || get(one_key::get).put(one_key::put).delete(one_key::delete)),
    ("/get", || post(many_keys::get)),
    ("/txn", || post(txn::commit)),
    ("/timestamp", || post(txn::timestamp)),
    ("/load", || post(bulk::load)),
    ("/export", || get(bulk::export)),
    ("/accounts/{account}", || put(accounts::put).delete(accounts::delete)),
    ("/accounts/{account}/buckets", || get(buckets::list)),
    ("/accounts/{account}/buckets/{bucket}", || get(buckets::get).put(buckets::put).delete(buckets::delete)),
    ("/accounts/{account}/buckets/{bucket}/kv", || get(many_keys::list)),
    ("/accounts/{account}/buckets/{bucket}/kv/{*key}", || get(one_key::get).put(one_key::put).delete(one_key::delete)),
    ("/accounts/{account}/buckets/{bucket}/get", || post(many_keys::get)),
    ("/accounts/{account}/buckets/{bucket}/txn", || post(txn::commit)),
    ("/accounts/{account}/buckets/{bucket}/load", || post(bulk::load)),
    ("/accounts/{account}/buckets/{bucket}/export", || get(bulk::export)),
    ("/accounts/{account}/buckets/{bucket}/changes", || get(changes::subscribe)),
    ("/healthz", || get(status::health)),
    ("/livez", || get(status::live)),
    ("/readyz", || get(status::ready)),
    ("/metrics", || get(status::metrics)),
    ("/openapi.json", || get(status::openapi)),
];

/// What all requests share.
#[derive(Debug)]
pub(super) struct Api {
    pub(super) gateway: Gateway,
    pub(super) options: HttpOptions,
    pub(super) buckets: Arc<Buckets>,
}

impl Api {
    pub(super) fn client(&self) -> &Client {
        self.gateway.client()
    }

    pub(super) fn replay_window(&self) -> Duration {
        self.options.replay_window
    }
}

pub(super) fn router(api: Arc<Api>) -> Router {
    let router = ROUTES.iter().fold(Router::new(), |router, (path, route)| router.route(path, route()));
    let no_path = async |uri: Uri, headers: HeaderMap| {
        let text = format!("path {} not found; /openapi.json lists all paths", uri.path());
        Problem::new(StatusCode::NOT_FOUND, "no_such_path", text).answer(&headers)
    };
    let no_method = async |method: Method, uri: Uri| {
        let text = format!("method {method} is not allowed for {}", uri.path());
        Problem::new(StatusCode::METHOD_NOT_ALLOWED, "method", text)
    };
    // The empty key is refused by name.
    let router = router.route("/kv/", get(one_key::get).put(one_key::put).delete(one_key::delete));
    let grpc = grpc::services(api.client().clone()).into_axum_router().reset_fallback();
    let described = grpc::health_and_reflection(api.client().clone());
    let grpc = grpc.merge(described.into_axum_router().reset_fallback());
    router
        .fallback(no_path)
        .method_not_allowed_fallback(no_method)
        .layer(from_fn(within_budget))
        .with_state(api)
        .merge(grpc)
}

/// The keys that a path is about: one of them, or none yet.
#[derive(Debug)]
pub(super) struct Target {
    pub(super) area: Area,
    pub(super) key: Bytes,
}

impl FromRequestParts<Arc<Api>> for Target {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, api: &Arc<Api>) -> Result<Self> {
        let path = parts.uri.path();
        let key = |path: &str| percent_decode(path.strip_prefix("/kv/").unwrap_or_default(), false);
        let Some((name, rest)) = bucket_of(path)? else { return Ok(Self { area: Area::Plain, key: key(path)? }) };
        let bucket = api.buckets.find(api.client(), &name).await?.ok_or_else(buckets::missing)?;
        Ok(Self { area: Area::Bucket(bucket), key: key(rest)? })
    }
}

/// The bucket that a path is about, if it is about one, and what follows its name.
pub(super) fn bucket_of(path: &str) -> Result<Option<(BucketName, &str)>> {
    let Some(path) = path.strip_prefix("/accounts/") else { return Ok(None) };
    let Some((account, path)) = path.split_once("/buckets/") else { return Ok(None) };
    let (bucket, rest) = path.split_at(path.find('/').unwrap_or(path.len()));
    Ok(Some((BucketName::new(account, bucket)?, rest)))
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use serde_json::Value;

    use super::*;

    #[test]
    fn a_path_names_a_bucket_and_what_is_wanted_of_it() {
        let of = |path| bucket_of(path).unwrap().map(|(name, rest)| (name, rest.to_owned()));
        let name = BucketName::new("shop", "carts").unwrap();
        assert_eq!(of("/accounts/shop/buckets/carts/kv/a/b"), Some((name.clone(), "/kv/a/b".to_owned())));
        assert_eq!(of("/accounts/shop/buckets/carts"), Some((name, String::new())));
        assert_eq!((of("/kv/accounts/shop/buckets/carts"), of("/accounts/shop/buckets")), (None, None));
        assert!(bucket_of("/accounts/Shop/buckets/carts").is_err());
    }

    /// What is served is described, and nothing else is.
    #[test]
    fn the_description_has_every_path_and_method() {
        let described: Value = serde_json::from_str(status::OPENAPI).unwrap();
        let methods = |path: &Value| -> BTreeSet<String> {
            path.as_object().unwrap().keys().filter(|key| *key != "parameters").map(|key| key.to_uppercase()).collect()
        };
        let described: BTreeMap<_, _> = described["paths"].as_object().unwrap().iter().collect();
        let served: BTreeMap<_, _> = ROUTES.iter().map(|(path, route)| (path.replace("{*", "{"), route())).collect();
        assert!(described.keys().copied().eq(served.keys()), "{:?} {:?}", described.keys(), served.keys());
        for (path, route) in served {
            // Its `Allow` header would say the same.
            let shown = format!("{route:?}");
            for method in ["get", "put", "post", "delete", "patch"] {
                let is_served = !shown.contains(&format!("{method}: None"));
                assert_eq!(methods(described[&path]).contains(&method.to_uppercase()), is_served, "{method} {path}");
            }
        }
    }
}
