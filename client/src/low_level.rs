//! Transports, region directories and timestamp oracles, for tools and for [`Client::new`](crate::Client::new).
//! Ordinary programs need none of these items. Each item is also exported from the root of the crate.

pub use nokv_percolator::ShownKey;
pub use nokv_proto::version::{Feature, Version};
pub use nokv_spaces::is_reserved;
pub use nokv_topology::{NotText, saved_text};
pub use nokv_transport::unary::ConnectionTimes;

pub use crate::oracle::confirmations::ConfirmationSource;
pub use crate::oracle::http::HttpOracle;
pub use crate::oracle::network::NetworkOracle;
pub use crate::oracle::{OracleError, TimestampOracle};
pub use crate::placement::directory::PlacementDirectory;
pub use crate::placement::link::{ClusterChoice, Listed, PlacementLeader, PlacementLink, names_a_port};
pub use crate::placement::oracle::PlacementOracle;
pub use crate::routing::asking::AskingDirectory;
pub use crate::routing::directory::{DirectoryError, Located, RegionDirectory, StaticDirectory};
pub use crate::routing::discover::DiscoveringDirectory;
pub use crate::routing::topology::Topology;
pub use crate::rpc::grpc::{GrpcOptions, GrpcRpc};
pub use crate::rpc::near_store::NearStore;
pub use crate::rpc::stream_rpc::{StreamOptions, StreamRpc};
pub use crate::rpc::{FeedStream, FollowRequests, FollowStream, Reply, Rpc, RpcError};
pub use crate::space::locate::{KeyLocation, Replica};
