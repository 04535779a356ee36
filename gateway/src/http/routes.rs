//! Which path is served by what, and what all of them share.
//! A key is taken from the path as it was sent: it may have any bytes, slashes among them.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::http::{HeaderMap, Method, StatusCode, Uri};
use axum::middleware::{from_fn, from_fn_with_state};
use axum::routing::{MethodRouter, delete, get, post, put};
use bytes::Bytes;
use nokv_client::Client;

use super::inputs::{Content, IDEMPOTENCY_KEY, IF_MATCH, IF_NONE_MATCH, Inputs, check};
use super::problem::{Problem, Result};
use super::text::percent_decode;
use super::{HttpOptions, accounts, buckets, bulk, changes, many_keys, one_key, status, txn};
use crate::kv::area::Area;
use crate::kv::buckets::{BucketName, Buckets};
use crate::limits::http::within_budget;
use crate::{Gateway, grpc};

type Route = fn() -> MethodRouter<Arc<Api>>;

const CONDITIONS: &[&str] = &[IF_MATCH, IF_NONE_MATCH];
const WRITE_HEADERS: &[&str] = &[IF_MATCH, IF_NONE_MATCH, IDEMPOTENCY_KEY];

const GET_KEY: Inputs = Inputs::read(&["at"]).headers(CONDITIONS);
const PUT_KEY: Inputs = Inputs::write(&[]).headers(WRITE_HEADERS).content(Content::Stored);
const PUT_ENTRY: Inputs = Inputs { parameters: &["ttl"], ..PUT_KEY };
const DELETE_KEY: Inputs = Inputs::write(&[]).headers(WRITE_HEADERS);
/// For plain keys, the handlers of lists and loads reject the parameters of indexes and `ttl`, with the reason.
const LIST: Inputs = Inputs::read(&[
    "prefix",
    "start",
    "end",
    "after",
    "limit",
    "reverse",
    "keys_only",
    "at",
    "index",
    "equals",
    "from",
    "to",
]);
const LOAD: Inputs = Inputs::write(&bulk::OPTIONS).content(Content::Parsed).lenient();
const GET_KEYS: Inputs = Inputs::read(&[]).content(Content::Parsed).lenient();
const TXN: Inputs = Inputs::write(&[]).headers(&[IDEMPOTENCY_KEY]).content(Content::Parsed).lenient();
const EXPORT: Inputs = Inputs::read(&["prefix", "start", "end", "at"]);
const CHANGES: Inputs = Inputs::read(&["prefix", "from", "positions"]);
const SHOW: Inputs = Inputs::read(&[]).lenient();
const ADMINISTER: Inputs = Inputs::write(&[]).lenient();
/// A repeated creation has the same effect, so the key needs no record.
const CREATE: Inputs = ADMINISTER.headers(&[IDEMPOTENCY_KEY]);

/// All routes, each with one method. `openapi.json` describes them.
pub(super) static ROUTES: &[(&str, Route, Inputs)] = &[
    ("/kv", || get(many_keys::list), LIST),
    ("/kv/{*key}", || get(one_key::get), GET_KEY),
    ("/kv/{*key}", || put(one_key::put), PUT_KEY),
    ("/kv/{*key}", || delete(one_key::delete), DELETE_KEY),
    ("/get", || post(many_keys::get), GET_KEYS),
    ("/txn", || post(txn::commit), TXN),
    ("/timestamp", || post(txn::timestamp), SHOW),
    ("/load", || post(bulk::load), LOAD),
    ("/export", || get(bulk::export), EXPORT),
    ("/accounts/{account}", || put(accounts::put), CREATE),
    ("/accounts/{account}", || delete(accounts::delete), ADMINISTER),
    ("/accounts/{account}/buckets", || get(buckets::list), SHOW),
    ("/accounts/{account}/buckets/{bucket}", || get(buckets::get), SHOW),
    ("/accounts/{account}/buckets/{bucket}", || put(buckets::put), CREATE.content(Content::Parsed)),
    ("/accounts/{account}/buckets/{bucket}", || delete(buckets::delete), ADMINISTER),
    ("/accounts/{account}/buckets/{bucket}/kv", || get(many_keys::list), LIST),
    ("/accounts/{account}/buckets/{bucket}/kv/{*key}", || get(one_key::get), GET_KEY),
    ("/accounts/{account}/buckets/{bucket}/kv/{*key}", || put(one_key::put), PUT_ENTRY),
    ("/accounts/{account}/buckets/{bucket}/kv/{*key}", || delete(one_key::delete), DELETE_KEY),
    ("/accounts/{account}/buckets/{bucket}/get", || post(many_keys::get), GET_KEYS),
    ("/accounts/{account}/buckets/{bucket}/txn", || post(txn::commit), TXN),
    ("/accounts/{account}/buckets/{bucket}/load", || post(bulk::load), LOAD),
    ("/accounts/{account}/buckets/{bucket}/export", || get(bulk::export), EXPORT),
    ("/accounts/{account}/buckets/{bucket}/changes", || get(changes::subscribe), CHANGES),
    ("/healthz", || get(status::health), SHOW),
    ("/livez", || get(status::live), SHOW),
    ("/readyz", || get(status::ready), SHOW),
    ("/metrics", || get(status::metrics), SHOW),
    ("/openapi.json", || get(status::openapi), SHOW),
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
    let router = ROUTES.iter().fold(Router::new(), |router, (path, route, inputs)| {
        router.route(path, route().route_layer(from_fn_with_state(inputs, check)))
    });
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
    fn the_description_has_every_route_with_its_inputs() {
        let document: Value = serde_json::from_str(status::OPENAPI).unwrap();
        let mut described = BTreeMap::new();
        for (path, methods) in document["paths"].as_object().unwrap() {
            for (method, operation) in methods.as_object().unwrap().iter().filter(|(key, _)| *key != "parameters") {
                let names = operation["parameters"].as_array().into_iter().flatten().map(|parameter| {
                    let shared = parameter["$ref"].as_str().and_then(|target| document.pointer(&target[1..]));
                    shared.unwrap_or(parameter)["name"].as_str().unwrap()
                });
                let has_body = operation.get("requestBody").is_some();
                described.insert((path.clone(), method.as_str()), (names.collect::<BTreeSet<_>>(), has_body));
            }
        }
        for (path, route, inputs) in ROUTES {
            let shown = format!("{:?}", route());
            let mut methods = ["get", "put", "post", "delete", "patch"].to_vec();
            methods.retain(|method| !shown.contains(&format!("{method}: None")));
            let [method] = methods[..] else { panic!("{path} has the methods {methods:?} in one row") };
            let mut names: BTreeSet<_> = inputs.parameters.iter().chain(inputs.headers).copied().collect();
            match *path {
                "/kv" => names.retain(|name| !["index", "equals", "from", "to"].contains(name)),
                "/load" => names.retain(|name| *name != "ttl"),
                _ => names.extend(path.ends_with("/changes").then_some("Last-Event-ID")),
            }
            let served = (names, inputs.content != Content::Unused);
            assert_eq!(described.remove(&(path.replace("{*", "{"), method)), Some(served), "{method} {path}");
        }
        assert!(described.is_empty(), "{described:?}");
    }
}
