//! A request for any call, built from its descriptor: each field gets a value by its name and type, so that the request
//! is aimed at a given key. New calls and new fields of keys are covered without a change here.

use std::collections::BTreeMap;

use bytes::{Buf as _, BufMut as _, Bytes};
use nokv_proto::FILE_DESCRIPTOR_SET;
use nokv_proto::kvrpcpb::{Context, Op};
use prost::Message as _;
use prost::encoding::{bytes as bytes_field, uint64};
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{DescriptorProto, FieldDescriptorProto, FileDescriptorSet};
use tonic::Status;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};

/// A key in the range that some users have a grant for.
pub const OWN_KEY: &str = "app/1";
/// The value of every raw key at the start.
pub const RAW_VALUE: &str = "raw";

/// Which keys a request names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shape {
    /// The target alone.
    Target,
    /// [`OWN_KEY`] first, as the primary key and as the start of a range; then the target.
    BehindOwnKey,
    /// No list of keys and no bounds, which means "all" to some calls.
    Unbounded,
}

/// What a request is aimed at.
#[derive(Clone, Debug)]
pub struct Aim {
    pub key: &'static str,
    pub shape: Shape,
    pub context: Context,
    /// The start timestamp of the lock on the key, or of a new transaction if there is none.
    pub start_ts: u64,
    pub now: u64,
    /// A timestamp below all locks.
    pub safe_point: u64,
}

/// All calls by path with their request types, and all messages by full name.
pub struct Descriptors {
    pub calls: BTreeMap<String, String>,
    messages: BTreeMap<String, DescriptorProto>,
}

impl Descriptors {
    pub fn of_node() -> Self {
        let mut all = Self { calls: BTreeMap::new(), messages: BTreeMap::new() };
        let sets = [
            FILE_DESCRIPTOR_SET,
            tonic_health::pb::FILE_DESCRIPTOR_SET,
            tonic_reflection::pb::v1::FILE_DESCRIPTOR_SET,
            tonic_reflection::pb::v1alpha::FILE_DESCRIPTOR_SET,
        ];
        for file in sets.into_iter().flat_map(|set| FileDescriptorSet::decode(set).unwrap().file) {
            all.add(&format!(".{}", file.package()), &file.message_type);
            for service in &file.service {
                for method in &service.method {
                    let path = format!("/{}.{}/{}", file.package(), service.name(), method.name());
                    all.calls.insert(path, method.input_type().to_owned());
                }
            }
        }
        all
    }

    fn add(&mut self, scope: &str, messages: &[DescriptorProto]) {
        for message in messages {
            let name = format!("{scope}.{}", message.name());
            self.add(&name, &message.nested_type);
            self.messages.insert(name, message.clone());
        }
    }

    /// The encoded request of the call at `path`. A batch has one request of each kind.
    pub fn request(&self, path: &str, aim: &Aim) -> Bytes {
        let name = &self.calls[path];
        if name != ".tikvpb.BatchCommandsRequest" {
            return self.fill(name, name, aim, aim.key).into();
        }
        let mut frame = Vec::new();
        for kind in &self.messages[".tikvpb.BatchCommandsRequest.Request"].field {
            let mut request = Vec::new();
            let command = self.fill(kind.type_name(), kind.type_name(), aim, aim.key);
            bytes_field::encode(tag(kind), &command, &mut request);
            bytes_field::encode(1, &request, &mut frame);
            uint64::encode(2, &tag(kind).into(), &mut frame);
        }
        frame.into()
    }

    /// A message of type `name` about `key`, within a request of type `request`.
    fn fill(&self, request: &str, name: &str, aim: &Aim, key: &str) -> Vec<u8> {
        let mut encoded = Vec::new();
        for field in &self.messages[name].field {
            let keys = match (field.label(), aim.shape) {
                (Label::Repeated, Shape::Unbounded) => vec![],
                (Label::Repeated, Shape::BehindOwnKey) => vec![OWN_KEY, key],
                _ => vec![key],
            };
            for key in keys {
                let content = match field.r#type() {
                    Type::Message if is_filled(field) => Some(self.fill(request, field.type_name(), aim, key)),
                    Type::Bytes => bytes_of(field.name(), aim, key).map(String::into_bytes),
                    Type::String => text_of(request, field.name()).map(Vec::from),
                    Type::Uint64 | Type::Uint32 | Type::Enum if field.label() != Label::Repeated => {
                        uint64::encode(tag(field), &number_of(request, name, field.name(), aim), &mut encoded);
                        None
                    }
                    _ => None,
                };
                content.iter().for_each(|content| bytes_field::encode(tag(field), content, &mut encoded));
            }
        }
        encoded
    }
}

fn tag(field: &FieldDescriptorProto) -> u32 {
    field.number().try_into().unwrap()
}

/// The messages that route a request or carry its keys.
fn is_filled(field: &FieldDescriptorProto) -> bool {
    let routing = ["context", "region_epoch", "peer", "request", "requests"];
    routing.contains(&field.name()) || ["mutations", "pairs", "writes", "ranges", "key_range"].contains(&field.name())
}

fn bytes_of(field: &str, aim: &Aim, key: &str) -> Option<String> {
    Some(match (field, aim.shape) {
        ("secondaries" | "range_end" | "resource_group_tag" | "trace_id", _) => return None,
        // Behind all keys, which so stay in one region.
        ("split_key" | "split_keys", _) => "zz".to_owned(),
        ("value", _) => format!("written at {}", aim.now),
        ("previous_value", _) => RAW_VALUE.to_owned(),
        ("start" | "start_key" | "end" | "end_key", Shape::Unbounded) => return None,
        ("start" | "start_key" | "primary_lock", Shape::BehindOwnKey) => OWN_KEY.to_owned(),
        ("end" | "end_key", _) => format!("{key}z"),
        _ => key.to_owned(),
    })
}

/// The accounts `empty` and `shop` exist, the second with the bucket `old`.
fn text_of(request: &str, field: &str) -> Option<&'static str> {
    match (request.strip_prefix(".nokv.gateway.v1.")?, field) {
        ("CreateAccountRequest", "account") | ("CreateBucketRequest", "bucket") => Some("new"),
        ("DeleteBucketRequest", "bucket") => Some("old"),
        ("DeleteAccountRequest", "account") => Some("empty"),
        ("CreateBucketRequest" | "DeleteBucketRequest" | "ListBucketsRequest", "account") => Some("shop"),
        _ => None,
    }
}

fn number_of(request: &str, message: &str, field: &str, aim: &Aim) -> u64 {
    let (epoch, peer) = (aim.context.region_epoch.unwrap(), aim.context.peer.unwrap());
    let is_pessimistic = request.contains("Pessimistic");
    match field {
        "region_id" => aim.context.region_id,
        "conf_ver" => epoch.conf_ver,
        "version" if message.ends_with("Epoch") => epoch.version,
        "id" | "peer_id" if message.ends_with("Peer") => peer.id,
        "store_id" if message.ends_with("Peer") => peer.store_id,
        "op" if is_pessimistic => Op::PessimisticLock as u64,
        "start_version" | "start_ts" | "lock_ts" => aim.start_ts,
        "for_update_ts" if is_pessimistic => aim.now,
        "version" | "max_version" | "commit_version" | "current_ts" | "at" => aim.now,
        "safe_point" | "target" => aim.safe_point,
        "lock_ttl" => 1,
        "advise_lock_ttl" => 600_000,
        "limit" | "each_limit" | "count" => 10,
        _ => 0,
    }
}

/// Sends and receives messages as they are encoded.
#[derive(Clone, Copy)]
pub struct Encoded;

impl Codec for Encoded {
    type Encode = Bytes;
    type Decode = ();
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for Encoded {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, item: Bytes, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put(item);
        Ok(())
    }
}

impl Decoder for Encoded {
    type Item = ();
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<()>, Status> {
        buffer.advance(buffer.remaining());
        Ok(Some(()))
    }
}
