//! Reading metadata as of a timestamp, for replicators, and applying it to a standby.
//! A change gets its timestamp under the lock under which timestamps are allocated, so no read misses an earlier one.

use nokv_access::Caller;
use nokv_engine::Engine;
use nokv_placement::state::Refusal;
use nokv_proto::errors::ErrorCode;
use nokv_proto::nokvpb::{ApplyMetadataRequest, ApplyMetadataResponse, ReadMetadataRequest, ReadMetadataResponse};

use crate::placement::{Placement, PlacementError};

const OTHER_CLUSTER: &str = "cluster id mismatch: the request is for another cluster";

#[doc(hidden)]
impl<E: Engine> Placement<E> {
    /// The metadata as of a timestamp. A refusal is in the response.
    ///
    /// # Errors
    /// [`PlacementError`].
    pub async fn read_metadata(&self, request: ReadMetadataRequest) -> Result<ReadMetadataResponse, PlacementError> {
        let ReadMetadataRequest { cluster_id, after_ts, timestamp } = request;
        self.with_state(move |state, _| {
            let response = ReadMetadataResponse::default();
            let read = match state.cluster_id() == cluster_id {
                true => state.read_metadata(after_ts, timestamp),
                false => Err(Refusal::Wrong(OTHER_CLUSTER)),
            };
            match read {
                Ok(metadata) => ReadMetadataResponse { metadata: Some(metadata), ..response },
                Err(why) => ReadMetadataResponse { code: why.code().to_string(), refused: why.wire_text(), ..response },
            }
        })
        .await
    }

    /// Applies the primary's metadata to this standby. A refusal is in the response.
    ///
    /// # Errors
    /// [`PlacementError`]; the change may have taken effect.
    pub async fn apply_metadata(
        &self,
        request: ApplyMetadataRequest,
        caller: Option<Caller>,
    ) -> Result<ApplyMetadataResponse, PlacementError> {
        let (followers, now_ms) = (self.inner.access_followers.clone(), self.now_ms());
        let applied = self.with_state(move |state, batch| {
            if request.cluster_id != state.cluster_id() {
                return Err(OTHER_CLUSTER.to_owned());
            }
            if let Some(refused) = followers.ahead_of(state, now_ms).filter(|_| !request.dry_run) {
                return Err(refused);
            }
            let unprotected = followers.without_tls(state.stores_up().map(|store| store.id()), now_ms);
            let response =
                state.apply_metadata(&request, (&caller.unwrap_or(Caller::Unknown), unprotected.as_deref()), batch)?;
            let lacks = |revision| state.access().enabled && followers.is_any_below(revision, now_ms);
            let (outdated_store, open_store) = (lacks(state.access().revision), lacks(state.access_enabled_at()));
            Ok(ApplyMetadataResponse { outdated_store, open_store, ..response })
        });
        let code = ErrorCode::Refused.to_string();
        Ok(applied.await?.unwrap_or_else(|refused| ApplyMetadataResponse { code, refused, ..Default::default() }))
    }
}
