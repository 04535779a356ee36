//! Accounts: made with their user and its first token, and removed. Who may do so is the cluster's to say.
//! Where it knows no users, or asks nobody for permission, the answer says what an account is worth.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::http::{StatusCode, Uri};
use serde::Serialize;

use super::problem::{Problem, Result};
use super::routes::Api;
use crate::kv::users::{self, NO_ACCOUNT, Protection};

/// An account that is there now.
#[derive(Debug, Serialize)]
pub(super) struct AccountBody {
    account: String,
    /// Of its user; shown only once.
    token: Option<String>,
    /// True if nobody else gets at it.
    protected: bool,
    detail: &'static str,
}

fn name(uri: &Uri) -> &str {
    uri.path().split('/').nth(2).unwrap_or_default()
}

pub(super) async fn put(State(api): State<Arc<Api>>, uri: Uri) -> Result<(StatusCode, Json<AccountBody>)> {
    let name = name(&uri);
    let (account, user) = users::create_account(api.client(), name).await?;
    let status = if account.is_new || user.token.is_some() { StatusCode::CREATED } else { StatusCode::OK };
    let (protected, detail) = (user.protection == Protection::Full, user.detail());
    Ok((status, Json(AccountBody { account: name.to_owned(), token: user.token, protected, detail })))
}

pub(super) async fn delete(State(api): State<Arc<Api>>, uri: Uri) -> Result<StatusCode> {
    match users::remove_account(api.client(), name(&uri)).await? {
        true => Ok(StatusCode::NO_CONTENT),
        false => Err(Problem::new(StatusCode::NOT_FOUND, "no_such_account", NO_ACCOUNT)),
    }
}
