//! Raw keys that change between backups, but not during one. Each is written once and deleted once.
//! They lie between transactional keys, so files and regions end among them.

use nokv_client::Client;

use super::Pairs;
use crate::random::Random;

/// The keys whose state is known, and whether each exists.
#[derive(Default)]
pub(super) struct RawKeys(Vec<(String, bool)>);

impl RawKeys {
    pub(super) async fn change(&mut self, client: &Client, random: &mut Random) {
        for _ in 0..random.below(3) {
            let key = format!("{}/{}raw", if random.chance(500) { "d" } else { "a" }, random.below(1 << 40));
            if client.raw_put(&key, "raw").await.is_ok() {
                self.0.push((key, true));
            }
        }
        if !self.0.is_empty() && random.chance(500) {
            let (key, _) = self.0.swap_remove(random.index(self.0.len()));
            if client.raw_delete(&key).await.is_ok() {
                self.0.push((key, false));
            }
        }
    }

    /// A key that a backup with these raw pairs has wrongly, or lacks.
    pub(super) fn wrong_in(&self, pairs: &Pairs) -> Option<&(String, bool)> {
        self.0.iter().find(|(key, exists)| pairs.contains_key(key.as_bytes()) != *exists)
    }
}
