//! Programs that have no client of the cluster, by the built binary: a node, a gateway, and what is sent over HTTP and
//! gRPC. The manual's commands are run as they are written there.

mod bucket_commands;
mod buckets;
mod bulk;
mod changes;
mod data_commands;
mod expiry;
mod expiry_growth;
mod expiry_model;
mod export_formats;
mod files;
mod grpc;
mod grpc_buckets;
mod http;
mod index_model;
mod indexes;
mod inputs;
mod isolation;
mod killed;
mod limits;
mod manual_lines;
mod prefix_growth;
mod repeated;
mod served;
mod sharded;
mod slow_senders;
mod strange;
