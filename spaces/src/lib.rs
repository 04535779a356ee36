//! Spaces: named parts of the key space, whose entries may have a time to live. Pure: bytes in, bytes out; whoever
//! reads and writes them, an embedded store, a client or a gateway, finds the same.
//!
//! ```text
//!   "sessions" ──▶ directory ──▶ space 7 ──▶ key     FF 'N' 'K' 01 · 0 0 0 7 · "alice"
//!                                        ──▶ value   11 · 01 · 0 0 1 9 B … · "cart: 3"
//!                                                     │    │    └ ends at this millisecond
//!                                                     │    └ flags
//!                                                     └ an entry of bytes
//! ```
//!
//! No UTF-8 text holds the byte `FF`, so plain keys that are text cannot lie here, and a scan over plain keys meets
//! this part last. The eight bytes before a key are one group of the cluster's encoding of keys.
//!
//! # Keys
//! ```text
//! FF 'N' 'K' · kind · space id u32be · …
//! kind 00  directory (id 0)   · 00                           → the highest id given out, u32be
//!                             · kind · 00 · name             → 01 · space id u32be · options: sharding, indexes
//!                             · 01 · account · 00 · name     → the same: buckets from before accounts had a part
//!                             · FF · kind · space id u32be   → 01 · ms u64be: dropped then; its data is to be removed
//!                             · FC · kind · space id · …     → what sweeps have learned of that space
//!                             · FD · digest                  → 01 · a script that was loaded
//!                             · FE · …                       → the expiry and pause leases; entry counts of databases
//!      01  space, which the gateway calls a bucket · key                                    → value
//!          if it is sharded                        · shard u16be · key                      → value
//!      02  Redis database                          · escaped key · 00 00                    → value
//!                                                  · escaped key · 00 01 · u64be · element  → element
//!      03  replay records (id 0)                   · idempotency key                        → 01 · u128be · reply
//!                                                  · 00 · "rejoin" · hash u128be            → an empty value
//!      04  index entries (id: the space's)         · index u64be · indexed value · key      → 01
//!          or, of a two-way space, the replicator's records: see `two_way.rs`
//!      05  the part of an account, which is the id · kind · id u32be · …                    all of the above anew
//! ```
//! An escaped key has `00 FF` in place of each `00`, so that no key's records lie among another's.
//!
//! The spaces of an embedded store and of a client belong to no account. All that one has, its directory too, lies in
//! one range of keys: who may read and write that has the account, and nothing else.
//!
//! # Values
//! ```text
//! 0x10 | type · flags · [ends at ms u64be] · [length u8 · text] · payload
//! type   0 bytes   1 hash   2 set   3 sorted set   4 list        flags   1 it ends   2 it has a media type
//!                                                                        4 it is in a two-way space
//! ```
//! The payload of a collection is its head: `generation u64be · elements u64be · [first place u64be]`. A collection
//! gets a new generation, a timestamp, each time it is created; so deleting or replacing it writes the head alone, and
//! elements of other generations are nobody's. Every change of an element also writes the head.
//!
//! | collection | element | value |
//! | --- | --- | --- |
//! | hash | field | value |
//! | set | member | empty |
//! | sorted set | 00 · member | score: eight bytes that sort as scores do |
//! | | 01 · score · member | empty |
//! | list | place u64be; the places of a list have no gaps, and begin in the middle | value |
//!
//! An entry has expired if its end is at or before the physical part of the timestamp that it is read at. So all that
//! read one snapshot agree, whatever their clocks show.
//!
//! # Map
//! | file | what |
//! | --- | --- |
//! | `space.rs` | a space: its keys, and ranges of them |
//! | `directory.rs`, `ids.rs` | names and ids; the choice of a new id |
//! | `options.rs` | what a directory record says besides the id |
//! | `sharding.rs`, `layout.rs` | the shard of a key; stored keys and ranges of a space that may be sharded |
//! | `database.rs` | keys of a Redis database, whose entries may have elements |
//! | `collection.rs` | what the entry of a collection holds, and where its elements lie |
//! | `sweeper.rs` | the lease of the expiry runner, and the numbers of entries that it records |
//! | `summary.rs` | what sweeps have learned of a space |
//! | `lifetime.rs` | which entries a sweep may delete |
//! | `index.rs` | indexes of a space: their entries, and the order of values |
//! | `two_way.rs` | tombstones, version vectors and positions of a two-way space |
//! | `replay.rs` | what was answered to requests that may come again |
//! | `script.rs` | scripts that clients of databases have loaded |
//! | `value.rs` | values: head and payload, expiry |
//! | `ttl.rs` | times to live |
//! | `export.rs` | the export format: pairs as a stream with a checksum |
//! | `error.rs` | what is refused |
//!
//! # Invariants
//! 1. An id is never used again, so whatever is left of a dropped space belongs to no other.
//! 2. What decodes encodes to the same bytes. Whatever this version does not wholly understand is a [`Damage`], never a
//!    guess.
//!
//! # Deliberately absent
//! Reading, writing and clocks. An index by expiry: it would add a second key to every write with a time to live.

mod collection;
mod database;
mod directory;
mod error;
mod export;
mod ids;
mod index;
mod layout;
mod lifetime;
mod options;
mod replay;
mod script;
mod sharding;
mod space;
mod summary;
mod sweeper;
mod ttl;
pub mod two_way;
mod value;

pub use collection::{Collection, LIST_BEGIN, Score};
pub use database::Database;
pub use directory::{Directory, Dropped, Named};
pub use error::{Damage, InvalidTtl, Result};
pub use export::{ExportDecoder, ExportEncoder, ExportError};
#[doc(hidden)]
pub use ids::{IdSearch, may_hold_names};
pub use index::{Index, IndexState, IndexedValue, parts_of};
#[doc(hidden)]
pub use layout::ONE_SHARD_FOR_ANY_RANGE;
pub use layout::{Layout, span_of, span_of_prefix};
pub use lifetime::Lifetime;
pub use options::SpaceOptions;
pub use replay::Replay;
pub use script::Scripts;
pub use sharding::{ShardBy, ShardFunction, Sharding, ShardingError};
#[doc(hidden)]
pub use space::IN_USE_END;
pub use space::{AccountId, Kind, RESERVED, RESERVED_END, Space, SpaceId, is_reserved};
#[doc(hidden)]
pub use summary::{Section, Slice, Tally};
pub use sweeper::{Counts, Sweeper};
pub use ttl::end_of;
pub use value::{HEAD_BYTES_MAX, Type, Value};
