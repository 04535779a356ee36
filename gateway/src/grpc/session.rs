//! Sessions: writes that are numbered by their client, so that each may be repeated until it is answered.
//! They use the records of `Idempotency-Key`, under keys that begin with a byte which no header has.

use std::time::Duration;

use bytes::Bytes;
use nokv_proto::gateway::Session;
use prost::Message;
use tonic::Status;
use xxhash_rust::xxh3::xxh3_128;

use crate::kv::area::Area;
use crate::kv::request::Once;

/// Time for which a write may be repeated.
const WINDOW: Duration = Duration::from_secs(600);
const ID_BYTES: usize = 16;

/// How a write to `area` is known again; `request` is all of it but the session.
pub(super) fn once(area: &Area, session: Option<Session>, request: &impl Message) -> Result<Option<Once>, Status> {
    let Some(Session { id, sequence, answered }) = session else { return Ok(None) };
    if id.len() != ID_BYTES || sequence == 0 || answered >= sequence {
        let text = "invalid session: `id` must be 16 bytes, `sequence` at least 1, and `answered` less than `sequence`";
        return Err(Status::invalid_argument(text));
    }
    let key = |number: u64| Bytes::from([&[0][..], &id, &number.to_be_bytes()].concat());
    Ok(Some(Once {
        account: area.account(),
        key: key(sequence),
        answered: (answered > 0).then(|| key(answered)),
        fingerprint: xxh3_128(&request.encode_to_vec()),
        window: WINDOW,
    }))
}
