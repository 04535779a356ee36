//! A store on the command line: its id, or its advertised address.
//! A script that runs beside a node knows the address, but not the id that the cluster has assigned.

use std::str::FromStr;

use nokv_client::names_a_port;
use nokv_proto::metapb::{Store, StoreState};
use nokv_proto::nokvpb::StoreView;

use crate::cli::exit::Failure;
use crate::cli::region::args::ClusterArgs;

#[derive(Clone, Debug)]
pub(super) enum StoreName {
    Id(u64),
    Address(String),
}

impl FromStr for StoreName {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.parse() {
            Ok(id @ 1..) => Ok(Self::Id(id)),
            _ if names_a_port(text) => Ok(Self::Address(text.to_owned())),
            _ => Err("expected a store id, which is at least 1, or HOST:PORT"),
        }
    }
}

impl StoreName {
    /// The id of a store that is to be called. It needs placement only if several stores have the address.
    pub(super) async fn id_of_running(&self, cluster: &ClusterArgs) -> Result<u64, Failure> {
        if let Self::Address(address) = self {
            let mut stores = cluster.find_stores().await?.topology.stores;
            stores.retain(|store| store.advertised(cluster.stores.scope.into()) == address);
            if let [store] = stores.as_slice() {
                return Ok(store.store_id.0);
            }
        }
        self.id(cluster).await
    }

    /// The id. An address is looked up in placement, so its node may be down.
    pub(super) async fn id(&self, cluster: &ClusterArgs) -> Result<u64, Failure> {
        match self {
            Self::Id(id) => Ok(*id),
            Self::Address(_) => self.id_among(&cluster.placement()?.view(0).await?.stores),
        }
    }

    /// The id, for a caller that has placement's view already.
    pub(super) fn id_among(&self, stores: &[StoreView]) -> Result<u64, Failure> {
        match self {
            Self::Id(id) => Ok(*id),
            Self::Address(address) => {
                store_at(address, &Vec::from_iter(stores.iter().filter_map(|it| it.store.clone())))
            }
        }
    }
}

/// The store at an address; if all were removed, the last of them.
fn store_at(address: &str, stores: &[Store]) -> Result<u64, Failure> {
    let there = stores.iter().filter(|store| store.address == address);
    let ids = |state| there.clone().filter(|store| store.state() == state).map(|store| store.id).collect::<Vec<_>>();
    // A store that is being replaced shares its address with its successor.
    match (ids(StoreState::Up).as_slice(), ids(StoreState::Offline).as_slice()) {
        ([id], _) | ([], [id]) => Ok(*id),
        ([], []) => ids(StoreState::Tombstone).into_iter().max().ok_or_else(|| {
            Failure::not_found(format!("store at {address:?}")).with_advice("see the addresses in `nokv store list`")
        }),
        _ => Err(Failure::refused(format!("several stores have the address {address:?}"))
            .with_advice("specify an id from `nokv store list`")),
    }
}

#[cfg(test)]
mod tests {
    use StoreState::{Offline, Tombstone, Up};

    use super::*;

    #[test]
    fn an_address_means_its_current_store_and_never_one_of_two() {
        let found = |states: &[StoreState]| {
            let store = |(id, state): (u64, &StoreState)| Store {
                id,
                address: "a:1".to_owned(),
                state: (*state).into(),
                ..Store::default()
            };
            store_at("a:1", &(1..).zip(states).map(store).collect::<Vec<_>>()).ok()
        };
        assert_eq!(found(&[Tombstone, Up, Offline]), Some(2));
        assert_eq!(found(&[Offline, Tombstone]), Some(1));
        assert_eq!(found(&[Tombstone, Tombstone]), Some(2));
        assert_eq!([found(&[]), found(&[Up, Up])], [None, None]);
    }
}
