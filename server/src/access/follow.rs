//! Asks placement for the table of users and roles, every few seconds: it is sent only if there is a new one.
//! Placement learns in the same way how far each node is, and whether it requires TLS.

use std::time::Duration;

use nokv_access::Rules;
use nokv_client::PlacementLink;
use nokv_proto::accesspb::AccessTable;
use nokv_proto::nokvpb::placement_client::PlacementClient;
use nokv_proto::nokvpb::{AccessFollower, GetAccessRequest, GetAccessResponse, Revocations};
use nokv_transport::StoreId;
use nokv_transport::test_waits::shortened;
use slog::{Logger, info, warn};
use tonic::{Code, Response, Status};

use super::{Access, kept_table};

/// Interval between two questions, and while nothing is known yet.
const EVERY: Duration = Duration::from_secs(3);
const EVERY_AT_FIRST: Duration = Duration::from_millis(200);
/// Maximum size of a response: placement keeps a table of less.
const ANSWER_BYTES_MAX: usize = 8 << 20;

const OLDER_TABLE: &str = "placement's users and roles are older than this node's; keeping this node's copy";

impl Access {
    /// Follows the cluster's table, for ever.
    pub async fn follow(self, link: PlacementLink, store: StoreId, requires_tls: bool, log: Logger) {
        let every = shortened("NOKV_TEST_ACCESS_POLL_MS", EVERY);
        // What went wrong last is said once.
        let mut complaint = String::new();
        // A placement that was out of reach may have lost a change, and have given its revision to another.
        let mut is_kept = false;
        // Access control cannot be enabled until placement has heard from this node.
        let mut is_heard = false;
        loop {
            let mut is_new = false;
            let known = self.rules_for_long();
            // A table that could not be kept is asked for again, until it is.
            let has_last = known.is_known() && is_kept;
            let response = ask(&link, &known, has_last, store, requires_tls).await.ok();
            is_heard |= response.is_some();
            match response {
                // Placement has lost changes, or knows no permissions: an older table may allow what was revoked.
                Some(response) if response.revision < known.revision() => {
                    let before = std::mem::replace(&mut complaint, OLDER_TABLE.to_owned());
                    if before != complaint {
                        warn!(log, "failed to update permissions"; "why" => OLDER_TABLE,
                              "here" => known.revision(), "placement" => response.revision);
                    }
                }
                Some(response) if !has_last || response.revision != known.revision() => {
                    let said = self.take_over(response, &log).await.err().unwrap_or_default();
                    if !said.is_empty() && said != complaint {
                        warn!(log, "failed to update permissions"; "why" => &said);
                    }
                    (is_new, is_kept) = (said.is_empty(), said.is_empty());
                    complaint = said;
                }
                Some(_) => {}
                None => is_kept = false,
            }
            // Placement learns soon that this node has the new table: somebody may wait for that.
            let is_known = is_heard && self.rules().is_known() && !is_new;
            tokio::time::sleep(if is_known { every } else { EVERY_AT_FIRST }).await;
        }
    }

    /// True if this table counts, and is kept.
    fn has(&self, table: &AccessTable) -> bool {
        let counts = self.rules().is_known() && self.rules().revision() == table.revision;
        counts && self.0.kept.as_ref().is_some_and(|path| kept_table::has(path, table))
    }

    /// The table is written on another thread: a sync that hangs must not stop a request thread.
    async fn take_over(&self, response: GetAccessResponse, log: &Logger) -> Result<(), String> {
        let (access, table) = (self.clone(), response.table.unwrap_or_default());
        let (revision, enabled) = (table.revision, table.enabled);
        let take = move || if access.has(&table) { Ok(false) } else { access.take(&table).map(|()| true) };
        let taken = tokio::task::spawn_blocking(take).await;
        if taken.map_err(|error| error.to_string())?.map_err(|error| error.to_string())? {
            info!(log, "updated permissions"; "revision" => revision, "enabled" => enabled);
        }
        Ok(())
    }
}

async fn ask(
    link: &PlacementLink,
    known: &Rules,
    has_last: bool,
    store: StoreId,
    requires_tls: bool,
) -> Result<GetAccessResponse, Status> {
    let known_revision = has_last.then(|| known.revision());
    let revocations = link.tls().map(|tls| tls.revocations());
    let revocations = revocations.map(|it| Revocations { count: it.count, checksum: it.checksum });
    let follower =
        AccessFollower { store_id: store.0, revision: known.revision(), requires_tls, heard_ms: 0, revocations };
    link.ask(|leader| async move {
        let request = GetAccessRequest { cluster_id: leader.cluster_id, known_revision, follower: Some(follower) };
        let mut client = PlacementClient::new(leader.channel()).max_decoding_message_size(ANSWER_BYTES_MAX);
        match client.get_access(request).await {
            // A leader of an earlier version knows no permissions. From any other node, this code means nothing.
            Err(status) if status.code() == Code::Unimplemented => Ok(Response::new(GetAccessResponse::default())),
            response => response,
        }
    })
    .await
}
