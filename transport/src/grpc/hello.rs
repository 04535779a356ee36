//! A hello beside a gRPC request, as connections for raft messages begin with one: for requests between nodes. Older
//! nodes send none, and are not checked.

use nokv_proto::nokvpb::Hello;
use prost::Message as _;
use tonic::metadata::MetadataValue;
use tonic::{Request, Status};

use crate::{Doorkeeper, StoreId};

const HEADER: &str = "nokv-hello-bin";

/// Adds this node's identity to `request`, which goes to the store `to`.
///
/// # Errors
/// It is not a member of the cluster any more; the text says why.
pub fn say_hello<T>(request: &mut Request<T>, doorkeeper: &dyn Doorkeeper, to: StoreId) -> Result<(), String> {
    let hello = doorkeeper.introduce(to)?.encode_to_vec();
    request.metadata_mut().insert_bin(HEADER, MetadataValue::from_bytes(&hello));
    Ok(())
}

/// Identity of the sender of `request`.
///
/// # Errors
/// It cannot be read.
pub fn heard<T>(request: &Request<T>) -> Result<Option<Hello>, Status> {
    let Some(hello) = request.metadata().get_bin(HEADER) else { return Ok(None) };
    let hello = hello.to_bytes().ok().and_then(|hello| Hello::decode(hello).ok());
    hello.map(Some).ok_or_else(|| Status::invalid_argument("failed to decode the sender's hello message"))
}
