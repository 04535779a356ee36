//! The codec of every call (feature `grpc`): prost's, within bounds of memory. An empty message takes two bytes on the
//! wire and hundreds once it is decoded, so the fields of a message are counted before decoding where it is large
//! enough to matter; and a large response is written into one buffer of its size, and not into one that doubles until
//! it fits.

use std::any::TypeId;
use std::marker::PhantomData;

use bytes::Buf as _;
use prost::Message;
use tonic::Status;
use tonic::codec::{self, DecodeBuf, EncodeBuf};

use crate::tikvpb::BatchCommandsRequest;

/// Fields of one message, those of the requests in a frame included. None takes much more than a hundred bytes.
const FIELDS_MAX: usize = 1 << 20;
/// Maximum number of requests in one frame of `BatchCommands`, each of which takes about a kilobyte. Servers accept
/// fewer.
const FRAME_REQUESTS_MAX: usize = 1 << 16;
/// Maximum size of an encoded message, whatever a call allows (protobuf's own limit): a larger one is not even begun.
const ENCODED_BYTES_MAX: usize = (2 << 30) - 1;
/// Minimum size of a field.
const FIELD_BYTES_MIN: usize = 2;
/// The key of `BatchCommandsRequest.requests` on the wire: field 1, with a length.
const REQUESTS: u64 = 0x0a;

/// Encodes `T` and decodes `U`.
#[derive(Clone, Debug)]
pub struct Codec<T, U>(PhantomData<(T, U)>);

impl<T, U> Default for Codec<T, U> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<T, U> codec::Codec for Codec<T, U>
where
    T: Message + 'static,
    U: Message + Default + 'static,
{
    type Encode = T;
    type Decode = U;
    type Encoder = Encoder<T>;
    type Decoder = Decoder<U>;

    fn encoder(&mut self) -> Encoder<T> {
        Encoder(PhantomData)
    }

    fn decoder(&mut self) -> Decoder<U> {
        Decoder(PhantomData)
    }
}

/// Writes messages.
#[derive(Clone, Debug)]
pub struct Encoder<T>(PhantomData<T>);

impl<T: Message> codec::Encoder for Encoder<T> {
    type Item = T;
    type Error = Status;

    fn encode(&mut self, item: T, buf: &mut EncodeBuf<'_>) -> Result<(), Status> {
        let bytes = item.encoded_len();
        if bytes > ENCODED_BYTES_MAX {
            let text = format!("the message has {bytes} bytes, {ENCODED_BYTES_MAX} at most are sent");
            return Err(Status::resource_exhausted(text));
        }
        buf.reserve(bytes);
        item.encode(buf).map_err(|error| Status::internal(error.to_string()))
    }
}

/// Reads messages.
#[derive(Clone, Debug)]
pub struct Decoder<U>(PhantomData<U>);

impl<U: Message + Default + 'static> codec::Decoder for Decoder<U> {
    type Item = U;
    type Error = Status;

    fn decode(&mut self, buf: &mut DecodeBuf<'_>) -> Result<Option<U>, Status> {
        // The whole message lies in one piece.
        let message = buf.chunk();
        if TypeId::of::<U>() == TypeId::of::<BatchCommandsRequest>() {
            check_frame(message)?;
        } else if message.len() / FIELD_BYTES_MIN > FIELDS_MAX && Fields(message).count() > FIELDS_MAX {
            return Err(too_many("fields", FIELDS_MAX));
        }
        U::decode(buf).map(Some).map_err(|error| Status::internal(error.to_string()))
    }
}

/// Counts the requests of a frame, and what they consist of.
fn check_frame(frame: &[u8]) -> Result<(), Status> {
    if frame.len() / FIELD_BYTES_MIN <= FRAME_REQUESTS_MAX {
        return Ok(());
    }
    let (mut requests, mut fields) = (0, 0);
    for (key, content) in Fields(frame) {
        if key == REQUESTS {
            requests += 1;
            // A request is one field, whose content is the call's own message.
            fields += Fields(content).map(|(_, message)| Fields(message).count()).sum::<usize>();
        } else {
            // Their ids, of a byte each at least.
            fields += content.len().max(1);
        }
        if requests > FRAME_REQUESTS_MAX {
            return Err(too_many("requests", FRAME_REQUESTS_MAX));
        }
        if fields > FIELDS_MAX {
            return Err(too_many("fields", FIELDS_MAX));
        }
    }
    Ok(())
}

fn too_many(what: &str, most: usize) -> Status {
    Status::resource_exhausted(format!("a message has more than {most} {what}, the most that are taken; send several"))
}

/// The fields of an encoded message: the key of each (number and wire type), and the content of those with a length.
/// Ends where the bytes are no message, which decoding then reports.
struct Fields<'a>(&'a [u8]);

impl<'a> Iterator for Fields<'a> {
    type Item = (u64, &'a [u8]);

    fn next(&mut self) -> Option<Self::Item> {
        let key = self.varint()?;
        let content: &[u8] = match key & 7 {
            0 => {
                self.varint()?;
                &[]
            }
            1 => self.content(8)?,
            2 => {
                let bytes = self.varint()?;
                self.content(usize::try_from(bytes).ok()?)?
            }
            5 => self.content(4)?,
            _ => return None,
        };
        Some((key, content))
    }
}

impl<'a> Fields<'a> {
    fn varint(&mut self) -> Option<u64> {
        prost::encoding::decode_varint(&mut self.0).ok()
    }

    fn content(&mut self, bytes: usize) -> Option<&'a [u8]> {
        let (content, rest) = self.0.split_at_checked(bytes)?;
        self.0 = rest;
        Some(content)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kvrpcpb::{BatchGetRequest, GetRequest};
    use crate::tikvpb::batch_commands_request::{Request, request::Cmd};

    fn frame(requests: Vec<Request>) -> Vec<u8> {
        let request_ids = (0..requests.len() as u64).collect();
        BatchCommandsRequest { requests, request_ids, ..Default::default() }.encode_to_vec()
    }

    #[test]
    fn a_frame_of_very_many_requests_is_refused_unread() {
        let empty = |count| frame(vec![Request::default(); count]);
        assert!(check_frame(&empty(FRAME_REQUESTS_MAX)).is_ok());
        let refused = check_frame(&empty(FRAME_REQUESTS_MAX + 1)).unwrap_err();
        assert!(refused.message().contains("more than 65536 requests"), "{refused:?}");
    }

    #[test]
    fn what_a_request_consists_of_counts_wherever_it_stands() {
        let request = |keys| BatchGetRequest { keys: vec![bytes::Bytes::new(); keys], ..Default::default() };
        let batched = |keys| frame(vec![Request { cmd: Some(Cmd::BatchGet(request(keys))) }]);
        assert!(check_frame(&batched(FIELDS_MAX - 1)).is_ok());
        assert!(check_frame(&batched(FIELDS_MAX + 1)).is_err());
        assert_eq!(Fields(&request(1_000).encode_to_vec()).count(), 1_000);
    }

    #[test]
    fn a_large_value_is_one_field() {
        let version = u64::MAX;
        let get = GetRequest { key: vec![8; 1 << 20].into(), version, need_commit_ts: true, ..Default::default() };
        assert_eq!(Fields(&get.encode_to_vec()).count(), 3);
        assert!(check_frame(&frame(vec![Request { cmd: Some(Cmd::Get(get)) }; 3])).is_ok());
    }
}
