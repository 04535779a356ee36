//! Regions over raft-rs: replication, leases, and the loops that drive them. Knows nothing of transactions.
//!
//! ```text
//!   request threads                 raft loop (a thread; owns its peers)            apply loop (a thread)
//!   ───────────────                 ───────────────────────────────────             ─────────────────────
//!   view ──► delegate: lease? ──yes──► read view of the engine
//!              │ no
//!              └─ Read ──►┐                 ┌─────── one loop iteration ─────────┐
//!   propose ── Propose ──►│ mailbox ──► step, tick, propose ──► collect (data)   │
//!   network ── Raft ─────►│                 │  first messages ──► network        │
//!                         │                 │  a leader's committed entries ─────┼──► small ones take effect
//!                         │                 │  log of ALL regions ──► ONE sync   │      right here, others in the
//!                         │                 │  last messages ──► network         │      apply loop: data and applied
//!                         │                 │  a follower's committed entries ───┼──►   index in one batch, no sync
//!                         │                 └────────────────────────────────────┘
//!                         └◄── Applied ───────────────────────────────────────────────◄─ waiters notified
//! ```
//!
//! | file | what |
//! | --- | --- |
//! | [`handle`] | what the node holds: views, proposals, status |
//! | [`read_delegate`] | what request threads know of a region; who may read now |
//! | `new_leaders.rs` | the regions that this store has just come to lead |
//! | `leadership.rs` | a term and a version of a region, and the earlier one that it continues through splits |
//! | [`notifier`] | how those who wait learn a proposal's outcome, all of a batch at once |
//! | `write_times` | how long a write waited for the disk and for apply |
//! | `pipelined` | a write that rests on earlier ones which are not applied yet |
//! | `burst` | one wake-up for the proposals that a thread makes in a row |
//! | `ping` | a round trip through every raft loop, to detect a stall |
//! | `replica_read` | reads from replicas that do not lead |
//! | [`resolved_ts`] | stale reads: the same as of the past, without asking the leader |
//! | [`request`] | what a region's leader is asked for, and who waits |
//! | [`message`], [`mailboxes`], `waker` | a raft loop's mailbox and its messages; which one; how it sleeps |
//! | `peer/`, [`peer_context`] | one replica, one file a behaviour; what it is made with |
//! | [`lease`] | until when a leader surely leads |
//! | [`snapshot`] | a region's data on its way to a peer that lags too far: `head`, `source`, `chunk`, `sink` |
//! | [`merge`] | two regions become one: the steps, and what travels between them; `fit`, `outcome` |
//! | `admission` | which replicas a store may come to hold |
//! | `strays` | replicas that have lost touch with their groups; with `peer/stray.rs` |
//! | `store/` | a loop and its peers in three steps; `arrivals`, `changes`, `snapshots`, `merges`, `liveness`, `send` |
//! | `store/pacing.rs`, `store/deferral.rs` | what a loop's regions share: the batch in flight, deferred followers |
//! | `apply/dispatcher.rs` | what a raft loop applies inline, and what its apply loop does |
//! | `apply/action.rs` | what the apply loop does beside writing batches, and a start does again |
//! | `apply/observer.rs` | passes applied writes to change feeds, without waiting for them |
//! | [`ready_batch`] | what one loop iteration does, as data |
//! | [`raft_loop`], [`apply`] | the two threads; `apply/run.rs` is the second one's loop |
//! | [`entry`] | what a log entry carries |
//! | [`log_storage`], [`log_cache`], [`log_tail`] | the log as raft-rs sees it; its newest part in memory; its end |
//! | `catch_up` | the store's limit on entries in flight to followers that lag |
//! | `log_sizes`, `store/log_limit.rs` | the size of each log, and the limit of their sum |
//! | [`records`] | what is kept on disk beside the data |
//! | [`bootstrap`](bootstrap()), [`open`](open()) | the bootstrap of a directory; bringing a store up |
//! | [`take_over`](take_over()) | the same for a directory that was used without a server |
//! | [`salvage`] | replaying what is left of a single store's log |
//! | [`recovery`] | replicas after the loss of a majority; with `store/recovery.rs` and `apply/replay.rs` |
//! | [`ident`] | whose directory this is, and which ones the other stores have |
//! | `coverage` | names of the branches that regression tests must reach |
//! | [`inbox`] | where the network leaves messages |
//! | [`region`], [`config`], [`error`], [`time`], [`metrics`] | what the others speak in |
//! | [`region_size`], [`split_keys`] | about how large a region is; where to split one that is too large |
//! | [`region_load`], [`key_sample`] | what a region is asked for, and some of the keys |
//! | [`low_disks`] | which stores are short of disk space, and what is refused then |
//! | `shrinking` | how deletions reach such a store; with `peer/room.rs` |
//! | `safe_point` | [`SafePoint`]: below it data may be missing; it only rises |
//! | `idle` | raising it for all idle regions of a store at once |
//! | [`marks`] | histories, restores and standbys: `instruction`, `floors`, `standby`, `table`; see `apply/write.rs` |
//! | `cluster_version` | the cluster version, which gates new kinds of entries |
//! | [`digest`](digest()) | one number for a replica's bytes |
//! | [`digests`] | read views at the same log entry on all replicas, for the consistency check |
//!
//! Invariants, each asserted where it is kept: a message leaves only after the sync it depends on (`raft_loop`); data
//! and applied index share one batch (`apply`); the epoch is checked when proposing and when applying; a proposal
//! carries the term of its view; regions tile the keyspace (`apply/change.rs`); truncated ≤ applied ≤ committed ≤ last;
//! reads are served only under a lease, which ends before any message leaves that could let another store lead.
//!
//! Absent on purpose: commands (what is replicated is effects), clocks, files, randomness (all are arguments).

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
pub use region::{Logged, PLACEMENT_REGION, RegionExt};
pub use region_load::{LoadTotals, RegionLoad};
pub use region_size::RegionSize;
pub use request::{MemberChange, MembersRequest, NewRegion, PeerProgress, Proposal, SplitRequest};
pub use safe_point::SafePoint;
pub use split_keys::{SizeLimits, SplitKeys, find_split_keys};
pub use take_over::{is_whole_and_alone, take_over};
pub use time::{Clock, MonotonicTime};
pub use write_times::WriteTimes;
