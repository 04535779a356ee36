//! The protobuf messages and gRPC services of NoKV: the protocols of TiKV, TinyKV and their placement services, a
//! subset of etcd's protocol, and NoKV's own services for nodes, operators and the gateway. The crate also defines the
//! error codes ([`errors`]) and the features that the cluster version gates ([`version`]).
//!
//! ```text
//!   TinyKV's clients     TiKV's clients        placement's clients and stores        etcd's clients
//!         |                    |                 |           |            |                |
//!    tinykvpb.TinyKv      tikvpb.Tikv     schedulerpb     pdpb.PD     keyspacepb      etcdserverpb     services
//!         |      \        /    |            .Scheduler       |         .Keyspace      .KV .Cluster
//!         |       \      /     |                 \           |            /                |
//!     own messages,  kvrpcpb   |                       pdpb messages                    mvccpb         messages
//!     where they      |  coprocessor               |          |        \
//!     differ          |  deadlock                  |   eraftpb (enum)  replication_modepb
//!                  errorpb                   raft_serverpb -- disk_usage
//!                     |                            |    \
//!                     +--------- metapb -----------+     nokvpb.RaftTransport  (node to node)
//! ```
//!
//! Each protobuf package is one module, even if the package has several files. `build.rs` compiles the files with
//! `protox`, so the build does not need `protoc`. The feature `grpc` adds the clients, the servers and their codec.
//! Without that feature, neither tonic nor tokio is built.
//!
//! # Invariants
//!
//! - Field numbers are those of kvproto and etcd, and `tests/wire/` checks the encoded bytes. Where TinyKV differs from
//!   kvproto in a field number or an enum value, `tinykvpb` has its own type: `Op`, `Mutation`, `PrewriteRequest`,
//!   `CheckTxnStatusRequest`, `CheckTxnStatusResponse`, `RawScanRequest` and `RawScanResponse`. All other TinyKV
//!   messages are subsets of kvproto's messages.
//! - A `bytes` field is a [`bytes::Bytes`]. A field that is decoded from a `Bytes` buffer shares the buffer's memory.
//! - Raft messages are opaque. [`raft_serverpb::RaftMessage`] carries a Raft message in a `bytes` field, which has the
//!   same encoding as an embedded message.
//! - Large fields that are usually absent, such as [`errorpb::Error`] and [`kvrpcpb::KeyError`], are boxed to keep
//!   responses small in memory. `build.rs` lists the boxed types.
//! - A field that clients set is declared even if NoKV does not read the field, unless a `reserved` statement explains
//!   the omission. The decoder skips undeclared fields.
//!
//! # Where new code belongs
//!
//! - A new message or RPC of NoKV's own goes in the `proto/nokvpb_*.proto` file for its subject. The build finds a new
//!   file automatically, but a new package also needs a `package!` line in this file.
//! - An RPC that the previous release does not support also needs a feature in [`version`].
//! - A new error code goes in `src/errors/code.rs` and in `docs/errors.md`. A test compares the two tables.
//! - The parser of a new kind of configuration value goes in `src/values/`.
//! - Request validation and default values belong in the servers and clients.
//!
//! The crate omits TiKV's protocols for columnar processing, backup and change data capture, and the RPCs between PD
//! replicas. There are no Raft command messages, because NoKV replicates write batches, which have their own format.

#[cfg(feature = "grpc")]
pub mod codec;
pub mod errors;
#[doc(hidden)]
pub mod history;
#[cfg(feature = "grpc")]
#[doc(hidden)]
pub mod jobs;
mod restore;
#[doc(hidden)]
pub mod text;
mod tiny_kv_calls;
#[doc(hidden)]
pub mod values;
pub mod version;
#[cfg(feature = "grpc")]
#[doc(hidden)]
pub mod view;

/// Declares the module of one protobuf package. What the generator writes is not held to this workspace's lints.
macro_rules! package {
    ($name:ident, $purpose:literal) => {
        #[doc = $purpose]
        #[allow(missing_docs, clippy::all, clippy::indexing_slicing, clippy::unwrap_used)]
        pub mod $name {
            include!(concat!(env!("OUT_DIR"), "/", stringify!($name), ".rs"));
        }
    };
}

package!(accesspb, "Roles, users and tokens.");
package!(coprocessor, "Pushed-down computation.");
package!(deadlock, "Who waits for whom.");
package!(disk_usage, "How full a store's disk is.");
package!(eraftpb, "The one type of the Raft library's own protocol that other packages name.");
package!(errorpb, "Region errors: this peer, at this moment, cannot serve the request.");
package!(etcdserverpb, "The part of etcd's protocol that TiKV's clients and the benchmark use.");
package!(keyspacepb, "Keyspaces, and the service that knows them.");
package!(kvrpcpb, "Requests and answers of key-value calls, as TiKV has them.");
package!(metapb, "Stores, regions, peers and epochs.");
package!(mvccpb, "A key of etcd's, with its revisions.");
package!(pdpb, "Placement: its messages and its service.");
package!(raft_serverpb, "What stores say to each other about their regions, and what they keep about them.");
package!(replication_modepb, "How far replication reaches over data centres.");
package!(tikvpb, "TiKV's service, and frames of many messages.");
package!(tinykvpb, "TinyKV's service, and its messages where they differ from TiKV's.");
#[cfg(feature = "grpc")]
package!(pb, "The services of NoKV's client in Go, with messages of their own; they need the feature `grpc`.");
package!(nokvpb, "NoKV's own services, between nodes and for operators, and their messages.");
#[cfg(feature = "grpc")]
package!(schedulerpb, "Placement under TinyKV's name, with placement's messages; it needs the feature `grpc`.");

/// The gateway's services (`nokv.gateway.v1`), for programs that have no client; they need the feature `grpc`.
#[cfg(feature = "grpc")]
#[allow(missing_docs, clippy::all, clippy::indexing_slicing, clippy::unwrap_used)]
pub mod gateway {
    include!(concat!(env!("OUT_DIR"), "/nokv.gateway.v1.rs"));
}

/// All packages as an encoded `google.protobuf.FileDescriptorSet`, for gRPC reflection.
pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));
