//! gRPC: the services of the package `nokv.gateway.v1`, on every gateway and on the ordinary port of each node.
//!
//! | file | what |
//! | --- | --- |
//! | `kv.rs`, `scan.rs` | one key, and ranges as streams |
//! | `transactions.rs` | transactions over several calls |
//! | `accounts.rs` | accounts and buckets |
//! | `backend.rs` | what they share: a client, and the buckets that it knows |
//! | `by_caller.rs` | all of them for each caller of a node |
//! | `described.rs` | health and reflection, which nodes have of their own |
//! | `session.rs` | writes that may be repeated |
//! | `status.rs` | errors as gRPC has them |

mod accounts;
mod backend;
mod by_caller;
mod described;
mod kv;
mod scan;
mod session;
mod status;
mod transactions;

use axum::middleware::from_fn;
use nokv_client::Client;
use nokv_proto::gateway::accounts_server::AccountsServer;
use nokv_proto::gateway::kv_server::KvServer;
use nokv_proto::gateway::transactions_server::TransactionsServer;
use tonic::service::Routes;

use self::accounts::AccountsService;
use self::backend::Backend;
use self::kv::KvService;
use self::transactions::TransactionsService;
use crate::limits::budget::Reads;
use crate::limits::http::within_budget;

pub use by_caller::services_by_caller;
pub(crate) use described::health_and_reflection;

/// Bytes of a request: a value of the largest size, and room for the rest.
const REQUEST_BYTES_MAX: usize = 8 << 20;

/// All services, over a client.
pub fn services(client: Client) -> Routes {
    let backend = Backend::new(client.with_read_limit(&Reads).with_reserved_keys());
    let kv = KvServer::new(KvService(backend.clone())).max_decoding_message_size(REQUEST_BYTES_MAX);
    let transactions = TransactionsServer::new(TransactionsService(backend.clone()));
    let routes = Routes::new(kv)
        .add_service(transactions.max_decoding_message_size(REQUEST_BYTES_MAX))
        .add_service(AccountsServer::new(AccountsService(backend)));
    routes.into_axum_router().layer(from_fn(within_budget)).into()
}
