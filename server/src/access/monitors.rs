//! Pages for who may look at the cluster as a whole.
//! Once permissions count, a right is needed for them.

use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use nokv_access::Right;
use nokv_proto::errors::released::LACKS_RIGHT;
use tonic::Code;
use tonic::codegen::http::StatusCode;

use super::{Access, is_guessing};
use crate::audit::AuditedPage;

/// Turns away who may not monitor, as a layer of axum's.
pub async fn monitors_only(State(access): State<Access>, request: Request, next: Next) -> Response {
    let rights = match access.rights_of(request.headers(), request.extensions()) {
        Ok(rights) => rights,
        Err(status) => {
            if !is_guessing(&status) {
                AuditedPage::note_denial(&request, None, status.message());
            }
            let is_unknown = status.code() == Code::Unauthenticated;
            let code = if is_unknown { StatusCode::UNAUTHORIZED } else { StatusCode::SERVICE_UNAVAILABLE };
            return (code, format!("{}\n", status.message())).into_response();
        }
    };
    if rights.has(Right::Monitor) {
        return next.run(request).await;
    }
    let text = format!("user {:?}{LACKS_RIGHT}monitor: see `nokv role --help`\n", rights.user());
    AuditedPage::note_denial(&request, Some(rights.user()), text.trim_end());
    (StatusCode::FORBIDDEN, text).into_response()
}
