//! Keys as the dashboard shows them: with the name of their space on a second line, and redacted like the log.
//! Every key in a response passes through this file.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use nokv_client::Client;
use nokv_engine::{KeysInTexts, as_key, for_log};
use nokv_server::names::names_of;
use nokv_spaces::Space;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

use crate::key_view::{KeyView, Names};

/// How long a page waits for names.
const WAIT_MAX: Duration = Duration::from_secs(1);
/// How long the outcome is used, so that open pages do not keep the directory busy.
const KEPT: Duration = Duration::from_secs(15);

/// The names that pages have needed lately. Clones share them.
#[derive(Clone)]
pub(super) struct NameCache {
    client: Option<Client>,
    known: Arc<Mutex<Option<Known>>>,
}

struct Known {
    since: Instant,
    asked: BTreeSet<Space>,
    names: Names,
}

impl NameCache {
    /// A node that redacts keys shows no names.
    pub(super) fn new(client: Option<Client>) -> Self {
        Self { client: client.filter(|_| KeysInTexts::now() == KeysInTexts::Shown), known: Arc::default() }
    }

    /// The names of these spaces, as far as they can be read.
    pub(super) async fn get(&self, spaces: BTreeSet<Space>) -> Names {
        let Some(client) = self.client.as_ref().filter(|_| !spaces.is_empty()) else { return Names::default() };
        let mut known = self.known.lock().await;
        known.take_if(|known| known.since.elapsed() >= KEPT);
        let Known { asked, names, .. } =
            known.get_or_insert(Known { since: Instant::now(), asked: BTreeSet::new(), names: Names::default() });
        let missing = &spaces - &*asked;
        if let Ok(Ok(found)) = timeout(WAIT_MAX, names_of(client, &missing)).await {
            names.add(found);
        }
        asked.extend(missing);
        names.clone()
    }
}

/// A key, or its beginning. `None` is the open end of a range.
pub(super) fn shown(names: &Names, key: &[u8], is_truncated: bool) -> Option<String> {
    (!key.is_empty()).then(|| redacted(names.view(key, is_truncated)))
}

pub(super) fn redacted(key: KeyView) -> String {
    let place = key.place.map(|place| format!("\n({place})")).unwrap_or_default();
    for_log(&as_key(key.own + &place)).into_owned()
}
