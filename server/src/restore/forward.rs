//! A file of the log has keys of many regions. One store downloads it, and sends each leader its records.
//! The ranges that it does not report as done come back from the coordinator.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{FutureExt as _, StreamExt as _, stream};
use nokv_backup::{DataFile, is_before_end};
use nokv_client::jobs::{forget_leader_of, leader_of};
use nokv_client::{Client, PlacementLink};
use nokv_engine::failpoint;
use nokv_proto::nokvpb::restore_client::RestoreClient;
use nokv_proto::nokvpb::{RestoreRange, RestoreStepRequest, RestoreStepResponse};
use tokio::time::timeout;

use super::failpoints::FORWARD_FIRST_PART;
use super::mapping::without_all;
use super::steps::{Placed, placed_in};
use super::whole_cluster;
use crate::backup::stores::Stores;

/// The size at which a parcel ends. The versions of a key stay together.
const PARCEL_BYTES: usize = if cfg!(test) { 60 } else { 1 << 20 };
/// Parcels of one file that are under way.
const PARCELS_MAX: usize = 8;
/// The first attempt may only show that the region cache is out of date.
const ATTEMPTS: usize = 2;
const SEND_MAX: Duration = Duration::from_secs(30);

/// All records of some ranges.
#[derive(Default)]
struct Parcel {
    ranges: Vec<RestoreRange>,
    file: DataFile,
}

/// By the address of their store.
type Parcels = BTreeMap<Arc<str>, Vec<Parcel>>;

pub(super) struct Forwarder {
    client: Client,
    link: PlacementLink,
    stores: Stores,
}

impl Forwarder {
    pub(super) fn new(client: Client, link: PlacementLink) -> Self {
        Self { client, link, stores: Stores::default() }
    }

    /// Has the sorted `records` of a file written. Where it has no record, the step is done.
    pub(super) async fn forward(&self, request: &RestoreStepRequest, records: &[Placed]) -> RestoreStepResponse {
        let (mut response, mut left) = (RestoreStepResponse::default(), request.ranges.clone());
        for _ in 0..ATTEMPTS {
            let Ok(parcels) = self.pack(&left, records).await else { break };
            let (failed, written) = self.send(request, parcels).await;
            failed.iter().for_each(|range| forget_leader_of(&self.client, &range.start));
            (left, response.records) = (failed, response.records + written);
        }
        RestoreStepResponse { done: without_all(&request.ranges, left), ..response }
    }

    /// Divides the `records` that lie in `ranges`.
    async fn pack(&self, ranges: &[RestoreRange], records: &[Placed]) -> nokv_client::Result<Parcels> {
        let mut parcels = Parcels::new();
        for range in ranges {
            let mut rest = placed_in(records, &range.start, &range.end);
            while let Some(first) = rest.first() {
                let (end, address) = leader_of(&self.client, &first.position).await?;
                let end = if !end.is_empty() && is_before_end(&end, &range.end) { &end } else { &range.end };
                let own = placed_in(rest, &[], end);
                fill(parcels.entry(address).or_default(), own, end);
                rest = rest.get(own.len()..).filter(|_| !failpoint::is_on(FORWARD_FIRST_PART)).unwrap_or_default();
            }
        }
        Ok(parcels)
    }

    /// Returns the sorted ranges that are not done, and the number of records in the others.
    async fn send(&self, request: &RestoreStepRequest, parcels: Parcels) -> (Vec<RestoreRange>, u64) {
        let (mut sends, mut failed, mut records) = (Vec::new(), Vec::<RestoreRange>::new(), 0);
        for (address, parcels) in parcels {
            sends.extend(parcels.into_iter().map(|it| self.deliver(request, address.clone(), it).boxed()));
        }
        let mut sends = stream::iter(sends).buffer_unordered(PARCELS_MAX).boxed();
        while let Some((left, written)) = sends.next().await {
            failed.extend(left);
            records += written;
        }
        failed.sort_by(|one, other| one.start.cmp(&other.start));
        (failed, records)
    }

    /// A lasting error recurs when the coordinator asks the leader itself.
    async fn deliver(
        &self,
        request: &RestoreStepRequest,
        address: Arc<str>,
        parcel: Parcel,
    ) -> (Vec<RestoreRange>, u64) {
        let Some(channel) = self.stores.channel(&self.link, 0, &address) else { return (parcel.ranges, 0) };
        let request = RestoreStepRequest {
            cluster_id: request.cluster_id,
            step: request.step,
            restore: request.restore,
            ranges: parcel.ranges.clone(),
            // The records have their new keys.
            mapping: Some(whole_cluster()),
            payload: Bytes::copy_from_slice(parcel.file.payload()),
            ..RestoreStepRequest::default()
        };
        let response = match timeout(SEND_MAX, RestoreClient::new(channel).step(request)).await {
            Ok(Ok(response)) => response.into_inner(),
            _ => RestoreStepResponse::default(),
        };
        if response.done.is_empty() {
            self.stores.forget(0, &address);
        }
        (without_all(&parcel.ranges, response.done), response.records)
    }
}

/// Adds the sorted `records` of a range that ends at `end` to the parcels of their store.
fn fill(parcels: &mut Vec<Parcel>, records: &[Placed], end: &Bytes) {
    let mut keys = records.chunk_by(|one, other| one.position == other.position).peekable();
    let position = |versions: Option<&&[Placed]>| Some(versions?.first()?.position.clone());
    while let Some(start) = position(keys.peek()) {
        let mut parcel = parcels.pop_if(|last| last.file.bytes() < PARCEL_BYTES).unwrap_or_default();
        while let Some(versions) = keys.next_if(|_| parcel.file.bytes() < PARCEL_BYTES) {
            versions.iter().for_each(|it| parcel.file.push(&it.record));
        }
        parcel.ranges.push(RestoreRange { start, end: position(keys.peek()).unwrap_or_else(|| end.clone()) });
        parcels.push(parcel);
    }
}

impl std::fmt::Debug for Forwarder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Forwarder")
    }
}

#[cfg(test)]
mod tests {
    use nokv_backup::Record;
    use nokv_client::{GrpcRpc, Located, Options, PlacementOracle, StaticDirectory, Topology};
    use nokv_percolator::Key;
    use nokv_proto::metapb::{Peer, Region};

    use super::*;
    use crate::restore::steps::place;

    #[tokio::test]
    async fn each_leader_gets_its_records_of_a_range_that_spans_regions() {
        let bound = |key: u8| if key.is_multiple_of(9) { Bytes::new() } else { Key::encode(&[key]).into_encoded() };
        let located = |(start, store_id): (u8, u64)| {
            let (id, start_key, end_key) = (u64::from(start) + 1, bound(start), bound(start + 3));
            let peers = vec![Peer { id, store_id, ..Peer::default() }];
            Located { region: Region { id, start_key, end_key, peers, ..Region::default() }, leader: None }
        };
        let stores = [1, 2].map(|store| (store, format!("127.0.0.1:{store}")));
        let topology = Topology::new(stores, [(0, 1), (3, 2), (6, 1)].map(located)).unwrap();
        let link = PlacementLink::new([]);
        let (oracle, directory) =
            (Arc::new(PlacementOracle::new(link.clone())), Arc::new(StaticDirectory::new(topology)));
        let client = Client::new(Arc::new(GrpcRpc::default()), oracle, directory, Options::default());
        let records =
            Vec::from_iter((0..9_u8).filter_map(|key| place(&whole_cluster(), Record::put(vec![key], "v", 1, 2))));
        let (forwarder, ranges) = (Forwarder::new(client, link), [RestoreRange { start: bound(1), end: bound(8) }]);
        let parcels = forwarder.pack(&ranges, &records).await.unwrap();
        let of = |parcel: &Parcel| DataFile::records(Bytes::copy_from_slice(parcel.file.payload())).unwrap();
        let keys = parcels.values().map(|own| Vec::from_iter(own.iter().flat_map(of).flat_map(|it| it.key)));
        assert_eq!(Vec::from_iter(keys), [vec![1, 2, 6, 7], vec![3, 4, 5]], "records of each store");
    }

    #[cfg(feature = "failpoints")]
    #[test]
    #[should_panic(expected = "records of each store")]
    fn forwarding_only_the_first_part_is_found() {
        failpoint::set(Some(FORWARD_FIRST_PART));
        each_leader_gets_its_records_of_a_range_that_spans_regions();
    }

    #[test]
    fn each_record_is_in_one_parcel_which_has_all_records_of_its_ranges() {
        let versions = (0..30_u8)
            .flat_map(|key| (0..=key % 7).map(move |ts| Record::put(vec![key], "value", 1, 2 + u64::from(ts))));
        let records = Vec::from_iter(versions.filter_map(|it| place(&whole_cluster(), it)));
        let (mut parcels, bound) = (Vec::new(), |key: u8| Key::encode(&[key]).into_encoded());
        for (start, end) in [(bound(0), bound(1)), (bound(1), bound(17)), (bound(17), Bytes::new())] {
            fill(&mut parcels, placed_in(&records, &start, &end), &end);
        }
        let mut sent = Vec::new();
        for Parcel { ranges, file } in &parcels {
            let own = DataFile::records(Bytes::copy_from_slice(file.payload())).unwrap();
            let inside = ranges.iter().flat_map(|it| placed_in(&records, &it.start, &it.end));
            assert!(inside.map(|it| &it.record).eq(&own));
            sent.extend(own);
        }
        assert!(records.iter().map(|it| &it.record).eq(&sent) && parcels.len() > 10);
    }
}
