//! Users, roles and tokens, for people who change them and nodes that follow. How far each node is, and whether it
//! requires TLS, the nodes say themselves when they ask: without TLS everywhere, permissions would protect nothing.

use std::collections::BTreeMap;
use std::sync::Arc;

use nokv_access::{Caller, Rules};
use nokv_engine::Engine;
use nokv_placement::state::{Command, Refusal, State};
use nokv_proto::accesspb::access_change::Change;
use nokv_proto::errors::ErrorCode;
use nokv_proto::nokvpb::{
    AccessFollower, ChangeAccessRequest, GetAccessRequest, GetAccessResponse, PlacementChangeResponse, WhoAmIRequest,
    WhoAmIResponse,
};
use nokv_proto::version::Feature;
use nokv_raftstore::StoreId;
use parking_lot::Mutex;
use tonic::{Request, Status};

use super::view::header;
use super::wire::change_refused;
use crate::access::caller_of;
use crate::placement::{Placement, PlacementError};

/// Three questions, in milliseconds: a node that has asked within this time is there.
const HEARD_WITHIN_MS: u64 = 10_000;

/// What the nodes said last, and when.
#[derive(Clone, Debug, Default)]
pub(crate) struct Followers(Arc<Mutex<BTreeMap<StoreId, (AccessFollower, u64)>>>);

impl Followers {
    fn note(&self, follower: AccessFollower, now_ms: u64) {
        self.0.lock().insert(StoreId(follower.store_id), (follower, now_ms));
    }

    fn of(&self, stores: &[StoreId], now_ms: u64) -> Vec<AccessFollower> {
        let followers = self.0.lock();
        let known = stores.iter().filter_map(|store| followers.get(store));
        known.map(|(it, at_ms)| AccessFollower { heard_ms: now_ms.saturating_sub(*at_ms), ..*it }).collect()
    }

    /// True if a running store has a table below `revision`.
    pub(super) fn is_any_below(&self, revision: u64, now_ms: u64) -> bool {
        self.0
            .lock()
            .values()
            .any(|(it, at_ms)| it.revision < revision && now_ms.saturating_sub(*at_ms) < HEARD_WITHIN_MS)
    }

    /// Why the table must not change: a running store has changes that placement has lost, and would ignore the next.
    pub(super) fn ahead_of(&self, state: &State, now_ms: u64) -> Option<String> {
        // Below this version, only further changes bring placement ahead again.
        state.cluster_version().require(Feature::Histories).ok()?;
        let is_ahead = |it: &AccessFollower| it.revision > state.access().revision && it.heard_ms < HEARD_WITHIN_MS;
        let stores = Vec::from_iter(state.stores_up().map(|store| store.id()));
        let store = self.of(&stores, now_ms).into_iter().find(is_ahead)?.store_id;
        Some(format!(
            "placement has lost changes of users and roles that store {store} has; start all nodes from their current \
             disks; if those are lost, run `nokv recover rewound --dry-run`"
        ))
    }

    /// Why permissions would not protect these stores.
    pub(super) fn without_tls(&self, stores: impl Iterator<Item = StoreId>, now_ms: u64) -> Option<String> {
        let followers = self.0.lock();
        stores.into_iter().find_map(|store| match followers.get(&store) {
            Some((it, at_ms)) if now_ms.saturating_sub(*at_ms) < HEARD_WITHIN_MS => (!it.requires_tls).then(|| {
                format!(
                    "store {store} also accepts connections without TLS, which cannot be authenticated: start all \
                     nodes with certificates, and without --tls accept"
                )
            }),
            _ => Some(format!(
                "store {store} has not asked for permissions lately: try again in a few seconds, and if that does not \
                 help, see whether it runs, with this version"
            )),
        })
    }
}

impl<E: Engine> Placement<E> {
    /// The table, unless it is the one that is known.
    pub(crate) async fn access(&self, request: &GetAccessRequest) -> Result<GetAccessResponse, Status> {
        self.check_cluster(Some(&header(request.cluster_id)))?;
        let (followers, now_ms) = (&self.inner.access_followers, self.now_ms());
        let (mut table, stores, unconfirmed_ts) = self.look(|leader| {
            let stores: Vec<StoreId> = leader.state.stores_up().map(|store| store.id()).collect();
            (leader.state.access().clone(), stores, leader.unconfirmed_metadata().unwrap_or(0))
        })?;
        if let Some(follower) = request.follower {
            followers.note(follower, now_ms);
            // The latest change may yet be lost, and a node never goes back.
            if request.known_revision != Some(table.revision) {
                table = self.with_state(|state, _| state.access().clone()).await?;
            }
        }
        Ok(GetAccessResponse {
            revision: table.revision,
            unconfirmed_ts,
            table: (request.known_revision != Some(table.revision)).then(|| table.as_ref().clone()),
            followers: if request.follower.is_none() { followers.of(&stores, now_ms) } else { Vec::new() },
        })
    }

    /// Who asks, as the table knows them now.
    pub(crate) fn caller_of<T>(&self, request: &Request<T>) -> Result<Caller, Status> {
        let table = self.look(|leader| leader.state.access().clone())?;
        // It was checked when it was changed.
        let rules = Rules::compile(&table).unwrap_or_default();
        Ok(caller_of(request.metadata().as_ref(), request.extensions(), &rules, self.now_ms()))
    }

    /// The same for themselves.
    pub(crate) fn who_asks(&self, request: &Request<WhoAmIRequest>) -> Result<WhoAmIResponse, Status> {
        self.check_cluster(Some(&header(request.get_ref().cluster_id)))?;
        let table = self.look(|leader| leader.state.access().clone())?;
        let user = match self.caller_of(request)? {
            Caller::User(name) => name,
            Caller::Node | Caller::Unknown => String::new(),
        };
        let roles = table.users.iter().find(|known| known.name == user).map(|known| known.roles.clone());
        Ok(WhoAmIResponse { user, enabled: table.enabled, roles: roles.unwrap_or_default() })
    }

    /// The response to a change once a semi-synchronous standby has it, or else the code `unconfirmed`.
    pub(super) async fn confirmed(&self, response: PlacementChangeResponse) -> Result<PlacementChangeResponse, Status> {
        if !response.refused.is_empty() || self.confirm_metadata().await? {
            return Ok(response);
        }
        let refused = "the change is made, but the standby has not confirmed it".to_owned();
        Ok(PlacementChangeResponse { refused, code: ErrorCode::Unconfirmed.to_string() })
    }

    /// [`Followers::ahead_of`], unless this node only seems to lead.
    async fn lost_access(&self) -> Result<Option<String>, PlacementError> {
        let (followers, now_ms) = (self.inner.access_followers.clone(), self.now_ms());
        match self.read_state(|state| followers.ahead_of(state, now_ms))? {
            Some(_) => self.with_state(move |state, _| followers.ahead_of(state, now_ms)).await,
            None => Ok(None),
        }
    }

    /// Changes it, for this caller.
    pub(crate) async fn change_access(
        &self,
        request: ChangeAccessRequest,
        caller: Caller,
    ) -> Result<PlacementChangeResponse, Status> {
        self.check_cluster(Some(&header(request.cluster_id)))?;
        let change = request.change.unwrap_or_default();
        if let Some(refused) = self.lost_access().await? {
            return Ok(PlacementChangeResponse { refused, code: ErrorCode::Refused.to_string() });
        }
        if change.change == Some(Change::Enable(true)) {
            let (followers, now_ms) = (&self.inner.access_followers, self.now_ms());
            let refused =
                self.look(|leader| followers.without_tls(leader.state.stores_up().map(|store| store.id()), now_ms))?;
            if let Some(refused) = refused {
                return Ok(PlacementChangeResponse { refused, code: ErrorCode::Refused.to_string() });
            }
        }
        match self.decide(Command::ChangeAccess { change, caller }).await {
            Ok(_) => Ok(PlacementChangeResponse::default()),
            Err(PlacementError::Refused(Refusal::AccessChanged)) => {
                Err(Status::aborted(Refusal::AccessChanged.to_string()))
            }
            Err(PlacementError::Refused(why)) => Ok(change_refused(&why)),
            Err(error) => Err(error.into()),
        }
    }
}
