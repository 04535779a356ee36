//! Passes one request of a batch to the handler of the unary call, and wraps the response for the batch.
//! A rejected request gets an error under its own id, and does not affect the other requests of the batch.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use nokv_engine::Engine;
use nokv_proto::errorpb;
use nokv_proto::errors;
use nokv_proto::tikvpb::batch_commands_request::request::Cmd;
use nokv_proto::tikvpb::batch_commands_response::Response;
use nokv_proto::tikvpb::batch_commands_response::response::Cmd as Reply;
use nokv_proto::tikvpb::{BatchCommandsEmptyRequest, BatchCommandsEmptyResponse};
use tonic::{Code, Status};

use super::calls::tikv_calls;
use super::refusal::Refusable;
use crate::service::calls::Calls;
use crate::service::cluster_check::ClusterCheck;
use crate::service::handlers::answer::Answer;
use crate::service::handlers::delete_range;
use crate::service::handlers::gc;
use crate::service::handlers::prewrite;
use crate::service::handlers::raw;
use crate::service::handlers::raw_range;
use crate::service::handlers::txn_lock;
use crate::service::handlers::txn_read;
use crate::service::handlers::txn_write;
use crate::service::permissions::{GuardedExecutor, RequestScope};

/// The longest delay that an empty request may specify.
const EMPTY_DELAY_MAX: Duration = Duration::from_secs(60);
/// The backoff that is sent to the client if this node is temporarily unavailable.
const BACKOFF_MS: u64 = 100;

/// The state that serves unary and batched requests.
#[derive(Debug)]
pub(crate) struct Dispatch<E: Engine> {
    pub(crate) executor: GuardedExecutor<E>,
    pub(crate) calls: Arc<Calls>,
    pub(crate) cluster: ClusterCheck,
}

/// The result of one request of a batch.
#[derive(Debug)]
pub(crate) struct Answered {
    /// The response in kvproto's format.
    pub(crate) response: Response,
    /// The status that the unary call would have returned, if the request failed.
    pub(crate) refusal: Option<Status>,
}

macro_rules! dispatch {
    (
        served { $($name:ident $method:ident($request:ident) -> $response:ident: $serve:path;)* }
        batched { $($unserved:ident),* }
        refused { $($rest:tt)* }
    ) => {
        impl<E: Engine> Dispatch<E> {
            /// Runs one request of a batch. Dropping the future cancels the request, as for a unary call.
            pub(crate) fn run(
                self: Arc<Self>,
                scope: RequestScope,
                request: Option<Cmd>,
            ) -> BoxFuture<'static, Answered> {
                match request {
                    $(Some(Cmd::$name(request)) => Box::pin(async move {
                        if let Err(error) = self.cluster.check(request.context.as_ref()) {
                            return answered(Ok(Answer::refused(error)), Reply::$name);
                        }
                        let served = self.executor.serve_measured(&self.calls.$method, &scope, request, $serve);
                        answered(served.await, Reply::$name)
                    }),)*
                    // The stream fills in the feedback when it sends the response.
                    Some(Cmd::GetHealthFeedback(_)) => {
                        let cmd = Some(Reply::GetHealthFeedback(Default::default()));
                        Box::pin(ready(Answered { response: Response { cmd }, refusal: None }))
                    }
                    Some(Cmd::Empty(request)) => Box::pin(empty(request)),
                    $(Some(Cmd::$unserved(_)) => {
                        Box::pin(ready(unserved(stringify!($unserved), Reply::$unserved)))
                    })*
                    None => Box::pin(ready(nothing())),
                }
            }
        }
    };
}

tikv_calls!(dispatch);

/// Converts the result of a unary call to a response in a batch.
fn answered<A: Answer + Refusable>(result: Result<A, Status>, wrap: impl FnOnce(A) -> Reply) -> Answered {
    match result {
        Ok(answer) => Answered { response: Response { cmd: Some(wrap(answer)) }, refusal: None },
        Err(status) => {
            let text = errors::of_status(&status);
            let answer = match status.code() {
                // The request is valid, and another node may serve it, so the client should retry.
                Code::Unavailable => A::refused(busy(text)),
                // The outcome is unknown. A key error would tell the client that the transaction is not committed.
                Code::Unknown => A::refused(undetermined(text)),
                _ => A::because(text),
            };
            Answered { response: Response { cmd: Some(wrap(answer)) }, refusal: Some(status) }
        }
    }
}

fn busy(reason: String) -> Box<errorpb::Error> {
    let message = reason.clone();
    let server_is_busy = Some(errorpb::ServerIsBusy { reason, backoff_ms: BACKOFF_MS, ..Default::default() });
    Box::new(errorpb::Error { message, server_is_busy, ..Default::default() })
}

fn undetermined(message: String) -> Box<errorpb::Error> {
    let undetermined_result = Some(errorpb::UndeterminedResult { message: message.clone() });
    Box::new(errorpb::Error { message, undetermined_result, ..Default::default() })
}

/// The error message for an unsupported call. `name` is the command's name in a batch, or the method's name.
pub(crate) fn not_served(name: &str) -> String {
    let advice = match name {
        "Flush" | "BufferBatchGet" | "kv_flush" | "kv_buffer_batch_get" => {
            ": pipelined transactions are not supported; use an ordinary transaction"
        }
        _ => "",
    };
    format!("{name} is not supported{advice}")
}

fn unserved<A: Refusable>(name: &str, wrap: impl FnOnce(A) -> Reply) -> Answered {
    let text = not_served(name);
    let refusal = Some(Status::unimplemented(text.clone()));
    Answered { response: Response { cmd: Some(wrap(A::because(text))) }, refusal }
}

/// The response to a request without a command. An unknown command also decodes as no command.
fn nothing() -> Answered {
    let refusal = Some(Status::unimplemented("a request in the batch has a missing or unknown command"));
    Answered { response: Response { cmd: None }, refusal }
}

/// Echoes an empty request after the delay that the request specifies.
async fn empty(request: BatchCommandsEmptyRequest) -> Answered {
    if request.delay_time > 0 {
        tokio::time::sleep(Duration::from_millis(request.delay_time).min(EMPTY_DELAY_MAX)).await;
    }
    let answer = BatchCommandsEmptyResponse { test_id: request.test_id };
    Answered { response: Response { cmd: Some(Reply::Empty(answer)) }, refusal: None }
}

impl Answered {
    /// The error that replaces a response which exceeds the size limit.
    pub(crate) fn too_large(response: &Response, bytes: usize, bytes_max: usize) -> Answered {
        let text =
            format!("the response of {bytes} bytes exceeds the limit of {bytes_max}; request less data at a time");
        let cmd = response.cmd.as_ref().map(|cmd| because_in_place_of(cmd, &text));
        Answered { response: Response { cmd }, refusal: Some(Status::resource_exhausted(text)) }
    }
}

macro_rules! because_in_place_of {
    (
        served { $($name:ident $method:ident($request:ident) -> $response:ident: $serve:path;)* }
        batched { $($unserved:ident),* }
        refused { $($rest:tt)* }
    ) => {
        /// A response of the same type as `reply` that contains only the error `text`.
        fn because_in_place_of(reply: &Reply, text: &str) -> Reply {
            match reply {
                $(Reply::$name(_) => Reply::$name(Refusable::because(text.to_owned())),)*
                $(Reply::$unserved(_) => Reply::$unserved(Refusable::because(text.to_owned())),)*
                Reply::GetHealthFeedback(_) => Reply::GetHealthFeedback(Refusable::because(text.to_owned())),
                Reply::Empty(answer) => Reply::Empty(*answer),
            }
        }
    };
}

tikv_calls!(because_in_place_of);
