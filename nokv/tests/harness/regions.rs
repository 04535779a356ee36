//! The region of a key, for requests that a test builds itself.
//! Placement can be behind after a split or a crash, so the answer comes from a client's cache.

use nokv_client::Client;

use super::until_async;

/// The region that has just served a read of `key`. A client that was misrouted empties its cache in the background,
/// possibly after the read.
pub async fn region_of(client: &Client, key: &str) -> u64 {
    until_async("the client keeps the region of a read", async || {
        client.get(key).await.unwrap();
        client.known_region(key).ok_or("its cache was emptied")
    })
    .await
}
