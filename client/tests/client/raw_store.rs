//! The raw keys of the fake cluster.
//! `serve.rs` has checked the region of each request.

use bytes::Bytes;
use nokv_engine::{Cf, Cursor, Engine, KeyRange, ReadView, WriteBatch};
use nokv_proto::{kvrpcpb, metapb, tinykvpb};

use crate::cluster::State;

/// Puts the keys that have a value, deletes the others, and returns an empty response.
pub fn write<R: Default>(state: &mut State, writes: impl IntoIterator<Item = (Bytes, Option<Bytes>)>) -> R {
    let mut batch = WriteBatch::new();
    for (key, value) in writes {
        match value {
            Some(value) => batch.put(Cf::Raw, &key, &value),
            None => batch.delete(Cf::Raw, &key),
        }
    }
    state.apply(&batch);
    R::default()
}

pub fn batch_get(state: &State, keys: Vec<Bytes>) -> kvrpcpb::RawBatchGetResponse {
    let pair = |key: Bytes| {
        let value = state.engine.get(Cf::Raw, &key).unwrap()?;
        Some(kvrpcpb::KvPair { key, value, ..Default::default() })
    };
    kvrpcpb::RawBatchGetResponse { pairs: keys.into_iter().filter_map(pair).collect(), ..Default::default() }
}

pub fn compare_and_swap(state: &mut State, request: kvrpcpb::RawCasRequest) -> kvrpcpb::RawCasResponse {
    let previous = state.engine.get(Cf::Raw, &request.key).unwrap();
    let succeed = previous == (!request.previous_not_exist).then_some(request.previous_value);
    let empty = write(state, succeed.then_some((request.key, Some(request.value))));
    let (previous_not_exist, previous_value) = (previous.is_none(), previous.unwrap_or_default());
    kvrpcpb::RawCasResponse { succeed, previous_not_exist, previous_value, ..empty }
}

pub fn scan(state: &State, region: &metapb::Region, request: &tinykvpb::RawScanRequest) -> tinykvpb::RawScanResponse {
    let view = state.engine.view();
    let mut cursor = view.cursor(Cf::Raw, KeyRange::new(&request.start_key, &region.end_key)).unwrap();
    cursor.seek_to_first().unwrap();
    let mut kvs = Vec::new();
    while let (true, Some(key), Some(value)) = (kvs.len() < request.limit as usize, cursor.key(), cursor.value()) {
        let (key, value) = (Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
        kvs.push(kvrpcpb::KvPair { key, value, ..Default::default() });
        cursor.next().unwrap();
    }
    tinykvpb::RawScanResponse { kvs, ..Default::default() }
}
