//! The client's region cache, for a job that sends its own requests to stores.
//! Keys are encoded as region bounds are.

use std::sync::Arc;

use bytes::Bytes;

use crate::client::Client;
use crate::error::Result;

/// The end of the region that holds `key`, and the address of its leader. Both may be out of date.
pub async fn leader_of(client: &Client, key: &[u8]) -> Result<(Bytes, Arc<str>)> {
    let route = client.inner.router.locate(key, &mut client.budget("look up region")).await?;
    Ok((route.region.end_key.clone(), route.address))
}

/// Has the next [`leader_of`] ask placement.
pub fn forget_leader_of(client: &Client, key: &[u8]) {
    client.inner.router.forget_region(key);
}
