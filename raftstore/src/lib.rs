//! Multi-Raft replication on top of raft-rs. The key space is divided into regions, and each region is a Raft group.
//! This crate replicates write batches, serves linearizable read views, and splits, merges and moves regions. It knows
//! nothing about transactions.
//!
//! A node calls [`open`](open()) to load its store, and then uses the [`Raftstore`] handle: [`Raftstore::view`] to read
//! and [`Raftstore::propose`] to write. Unlike in TiKV, a log entry contains the mutations that the leader has already
//! computed, not a command to execute.
//!
//! ```text
//!   request threads                 raft loop (a thread; owns its peers)            apply loop (a thread)
//!   ───────────────                 ───────────────────────────────────             ─────────────────────
//!   view ──► delegate: lease? ──yes──► read view of the engine
//!              │ no
//!              └─ Read ──►┐                 ┌─────── one loop iteration ─────────┐
//!   propose ── Propose ──►│ mailbox ──► step, tick, propose ──► collect (data)   │
//!   network ── Raft ─────►│                 │  first messages ──► network        │
//!                         │                 │  a leader's committed entries ─────┼──► small entries are applied
//!                         │                 │  log of ALL regions ──► ONE sync   │      inline, others in the
//!                         │                 │  last messages ──► network         │      apply loop: data and applied
//!                         │                 │  a follower's committed entries ───┼──►   index in one batch, no sync
//!                         │                 └────────────────────────────────────┘
//!                         └◄── Applied ───────────────────────────────────────────────◄─ waiters notified
//! ```
//!
//! # One iteration of a raft loop
//!
//! A raft loop processes its mailbox, collects the `Ready` of each region into one [`ready_batch::ReadyBatch`], and
//! then performs these steps in order:
//!
//! 1. **Send the leaders' messages.** Appends and heartbeats do not depend on the leader's own disk, so the followers
//!    can write in parallel with the leader.
//! 2. **Apply the leaders' committed entries.** They are already durable and clients are waiting for them, so they do
//!    not wait for the next sync.
//! 3. **Write the new entries and hard states of all regions,** and sync if Raft requires it. One write lets all
//!    regions share the cost of the sync.
//! 4. **Advance each Raft group** ([`store::Store::persisted`]). Only now may a leader count its own copy of an entry
//!    towards the quorum.
//! 5. **Send the remaining messages and the snapshots.** A vote or an append response promises that state is durable.
//!    If it were sent before the sync, a crash could cause a second vote in one term or lose a committed entry.
//! 6. **Apply the remaining committed entries.** A follower applies last, because the leader waits only for its
//!    response.
//!
//! # Invariants
//!
//! 1. A message is sent only after the state that it depends on is synced ([`raft_loop`]).
//! 2. The data and the applied index are written in the same batch, so that apply can resume after a crash ([`apply`]).
//! 3. A proposal carries the term of the read view from which it was computed, and is rejected in any other term.
//!    Another leader may have changed the data in between.
//! 4. The region epoch is checked when a write is proposed and again when it is applied, because a split or a merge
//!    may be committed in between.
//! 5. The regions cover the key space without gaps or overlaps (`apply/change.rs`).
//! 6. In every log, truncated index ≤ applied index ≤ commit index ≤ last index ([`log_storage`]).
//! 7. A leader serves a read without ReadIndex only under its lease. The lease expires before the leader sends any
//!    message that could let another peer become the leader ([`lease`], [`read_delegate`]).
//!
//! # Where new code belongs
//!
//! - Logic for one replica belongs in [`peer`], in one file per operation. Logic that involves several regions of a
//!   raft loop belongs in [`store`].
//! - A new kind of log entry needs an encoding in [`entry`], a feature that [`ClusterVersion`] enables, and a handler
//!   in [`apply`]. The handler must produce the same result on every replica.
//! - A new request needs a method on [`Raftstore`] and a message to the raft loop ([`message`]). State that request
//!   threads read without a message belongs in [`read_delegate`].
//! - Peers add log writes and messages to the ready batch instead of performing them. The clock, the storage and the
//!   random seed are passed in as arguments, so that the simulator can run the same code deterministically.
//! - Transaction logic does not belong in this crate.

mod admission;
pub mod apply;
mod bootstrap;
mod burst;
mod catch_up;
mod cluster_version;
pub mod config;
#[doc(hidden)]
pub mod coverage;
mod digest;
pub mod digests;
pub mod entry;
pub mod error;
pub mod handle;
pub mod ident;
mod idle;
pub mod inbox;
pub mod key_sample;
mod leadership;
pub mod lease;
pub mod log_cache;
mod log_sizes;
pub mod log_storage;
pub mod log_tail;
pub mod low_disks;
pub mod mailboxes;
pub mod marks;
pub mod merge;
pub mod message;
pub mod metrics;
mod new_leaders;
pub mod notifier;
mod open;
pub mod peer;
pub mod peer_context;
mod ping;
mod pipelined;
pub mod raft_loop;
pub mod read_delegate;
pub mod ready_batch;
pub mod records;
pub mod recovery;
pub mod region;
pub mod region_load;
pub mod region_size;
mod replica_read;
pub mod request;
pub mod resolved_ts;
mod safe_point;
pub mod salvage;
mod shrinking;
pub mod snapshot;
pub mod split_keys;
pub mod store;
mod strays;
mod take_over;
pub mod time;
mod waker;
mod write_pressures;
mod write_times;

pub use bootstrap::{bootstrap, bootstrap_as, load_regions, succeed};
#[doc(hidden)]
pub use burst::{in_burst, interrupt_burst};
pub use cluster_version::ClusterVersion;
pub use config::Config;
pub use digest::{RegionDigest, digest};
pub use error::{RegionError, StoreError};
pub use handle::{LeaderRegion, Raftstore, RegionView};
pub use ident::StoreIdent;
pub use inbox::StoreInbox;
#[doc(hidden)]
pub use leadership::Leadership;
pub use merge::MergeRequest;
/// Ids in this crate's calls.
pub use nokv_transport::{PeerId, RegionId, StoreId};
pub use notifier::{Notifier, NotifyInline, Outcomes};
pub use open::{LoopParts, OpenStore, RunningStore, open};
pub use pipelined::Pipelined;
/// State of a leader's replication to a peer, in [`PeerProgress`].
pub use raft::ProgressState;
pub use read_delegate::{RegionStatus, RequestContext, Role};
pub use region::{Logged, PLACEMENT_REGION, RegionExt, has_quorum, is_joint, voter_sets};
pub use region_load::{LoadTotals, RegionLoad};
pub use region_size::RegionSize;
pub use request::{MemberChange, MembersRequest, NewRegion, PeerProgress, Proposal, SplitRequest};
pub use safe_point::SafePoint;
pub use split_keys::{SizeLimits, SplitKeys, find_split_keys};
pub use take_over::{is_whole_and_alone, take_over};
pub use time::{Clock, MonotonicTime};
pub use write_times::WriteTimes;
