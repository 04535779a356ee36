//! `/pd/api/v1/stores`, as PD has it: stores that are there, with what became of them by what was heard last.
//! Those that have left for good are listed only for who asks for them, by `?state=2`.

use std::collections::BTreeSet;

use axum::extract::{RawQuery, State};
use axum::http::StatusCode;
use axum::response::Response;
use nokv_engine::Engine;
use nokv_placement::schedule::Condition;
use nokv_placement::state::StoreRecord;
use nokv_proto::metapb::StoreState;
use serde_json::{Value, json};

use super::pages::{look, refuse};
use crate::placement::Placement;
use crate::placement::leader::leader_state::LeaderState;

pub(crate) async fn stores<E: Engine>(State(placement): State<Placement<E>>, RawQuery(query): RawQuery) -> Response {
    let wanted = match wanted(query.as_deref().unwrap_or_default()) {
        Ok(wanted) => wanted,
        Err(problem) => return refuse(StatusCode::BAD_REQUEST, problem),
    };
    let now_ms = placement.now_ms();
    look(&placement, |leader| {
        let records = leader.state.stores().filter(|record| wanted.contains(&record.state()));
        let stores: Vec<Value> = records.map(|record| store_json(leader, record, now_ms)).collect();
        json!({ "count": stores.len(), "stores": stores })
    })
}

/// The states that are asked for by number, any of them; by default of stores that are there.
fn wanted(query: &str) -> Result<BTreeSet<StoreState>, String> {
    let asked = query.split('&').filter_map(|pair| pair.split_once('=')).filter(|(name, _)| *name == "state");
    let state = |(_, text): (_, &str)| {
        let state = text.parse().ok().and_then(|number: i32| StoreState::try_from(number).ok());
        state.ok_or_else(|| {
            format!(
                "invalid store state {text:?}: must be 0 (up), 1 (offline, being removed) or 2 (tombstone, removed)"
            )
        })
    };
    let states = asked.map(state).collect::<Result<BTreeSet<_>, _>>()?;
    Ok(if states.is_empty() { [StoreState::Up, StoreState::Offline].into() } else { states })
}

/// PD derives two more states of a store that should be up and is not heard of.
fn state_name(state: StoreState, condition: Condition) -> &'static str {
    match (state, condition) {
        (StoreState::Up, Condition::Down) => "Down",
        (StoreState::Up, Condition::Disconnected) => "Disconnected",
        (StoreState::Up, _) => "Up",
        (StoreState::Offline, _) => "Offline",
        (StoreState::Tombstone, _) => "Tombstone",
    }
}

fn store_json(leader: &LeaderState, record: &StoreRecord, now_ms: u64) -> Value {
    let (store, sums) = (&record.store, leader.state.regions().on_store(record.id()));
    let (report, heartbeat_age_ms) = leader.scheduler.last_word(record.id(), now_ms).unwrap_or_default();
    let condition = leader.scheduler.condition(&leader.state, record.id(), now_ms);
    json!({
        "store": {
            "id": store.id, "address": store.address, "status_address": store.status_address,
            "version": store.version, "state": store.state, "node_state": store.node_state,
            "state_name": state_name(record.state(), condition),
            "labels": store.labels.iter().map(|it| json!({ "key": it.key, "value": it.value })).collect::<Vec<_>>(),
        },
        "status": {
            "capacity": format!("{}B", report.capacity_bytes), "available": format!("{}B", report.available_bytes),
            "leader_count": sums.leaders.len(), "region_count": sums.peers(),
            "region_size": sums.load_bytes >> 20, "heartbeat_age_ms": heartbeat_age_ms,
            "silent_ms": heartbeat_age_ms,
        },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stores_that_have_left_are_listed_only_if_asked_for() {
        let states = |query| wanted(query).map(Vec::from_iter);
        assert_eq!(states(""), Ok(vec![StoreState::Up, StoreState::Offline]));
        assert_eq!(states("other=1"), Ok(vec![StoreState::Up, StoreState::Offline]));
        assert_eq!(states("state=2"), Ok(vec![StoreState::Tombstone]));
        assert_eq!(states("state=0&state=2"), Ok(vec![StoreState::Up, StoreState::Tombstone]));
        for wrong in ["state=3", "state=Up", "state="] {
            assert!(states(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_disconnected_store_is_named_as_pd_does() {
        assert_eq!(state_name(StoreState::Up, Condition::Up), "Up");
        assert_eq!(state_name(StoreState::Up, Condition::Disconnected), "Disconnected");
        assert_eq!(state_name(StoreState::Up, Condition::Down), "Down");
        assert_eq!(state_name(StoreState::Offline, Condition::Down), "Offline");
    }
}
