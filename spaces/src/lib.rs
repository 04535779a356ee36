//! The storage format of spaces. A space is a named part of the key space whose entries can have a time to live (TTL).
//! The embedded store, the client and the gateway all encode keys and values with this crate, so each can read the data
//! of the others. The crate also defines the export format. The crate performs no I/O and reads no clock.
//!
//! ```text
//!   "sessions" ──▶ directory ──▶ space 7 ──▶ key     FF 'N' 'K' 01 · 0 0 0 7 · "alice"
//!                                        ──▶ value   10 · 01 · 0 0 1 9 B … · "cart: 3"
//!                                                     │    │    └ expiry time in milliseconds
//!                                                     │    └ flags
//!                                                     └ type: bytes
//! ```
//!
//! # Keys
//!
//! The byte `FF` does not occur in UTF-8, so the keys of spaces sort after all plain keys that are text. The eight-byte
//! prefix is exactly one group of the memcomparable key encoding.
//!
//! ```text
//! FF 'N' 'K' · kind · space id u32be · …
//! kind 00  directory (id 0)   · 00                           → highest allocated id, u32be
//!                             · kind · 00 · name             → 01 · space id u32be · options: sharding, indexes
//!                             · 01 · account · 00 · name     → the same, for buckets older than account ranges
//!                             · FF · kind · space id u32be   → 01 · drop time ms u64be; the data awaits deletion
//!                             · FC · kind · space id · …     → summary of the space, recorded by expiry sweeps
//!                             · FD · digest                  → 01 · a loaded script
//!                             · FE · …                       → the expiry and pause leases; entry counts of databases
//!      01  space, which the gateway calls a bucket · key                                    → value
//!          if the space is sharded                 · shard u16be · key                      → value
//!      02  Redis database                          · escaped key · 00 00                    → value
//!                                                  · escaped key · 00 01 · u64be · element  → element
//!      03  replay records (id 0)                   · idempotency key                        → 01 · u128be · response
//!                                                  · 00 · "rejoin" · hash u128be            → an empty value
//!      04  index entries (id of the space)         · index u64be · indexed value · key      → 01
//!          or the replicator's records of a two-way space: see `two_way.rs`
//!      05  account range (id of the account)       · kind · id u32be · …                    the layout above, nested
//! ```
//!
//! An escaped key has `00 FF` in place of each `00`, so the records of two keys never interleave.
//!
//! All data of an account, including its directory, is in one key range, so one grant gives access to exactly that
//! account. The spaces of an embedded store and of a client belong to no account.
//!
//! # Values
//!
//! ```text
//! 0x10 | type · flags · [expiry time ms u64be] · [length u8 · media type] · payload
//! type   0 bytes   1 hash   2 set   3 sorted set   4 list        flags   1 has an expiry time   2 has a media type
//!                                                                        4 is in a two-way space
//! ```
//!
//! The payload of a collection is a header: `generation u64be · elements u64be · [first position u64be]`. The
//! generation is a timestamp that is assigned each time the collection is created. Deleting or replacing a collection
//! writes only the header, and readers ignore the elements of other generations. Every change to an element also writes
//! the header.
//!
//! | collection | element | value |
//! | --- | --- | --- |
//! | hash | field | value |
//! | set | member | empty |
//! | sorted set | 00 · member | score, as eight bytes that sort in numeric order |
//! | | 01 · score · member | empty |
//! | list | position u64be; positions are consecutive and start in the middle of the range | value |
//!
//! There is no index by expiry time, because such an index would add a second key to every write with a TTL.
//!
//! # Invariants
//!
//! 1. A space id is never reused, so the remaining data of a dropped space cannot appear in another space.
//! 2. A decoded record encodes to the original bytes. A record with an unknown type, flag or option is rejected with
//!    [`Damage`].
//! 3. An entry has expired if its expiry time is at or before the physical part of the read timestamp. All readers of a
//!    snapshot therefore see the same entries, regardless of their clocks.
//!
//! # Where new code belongs
//!
//! - A new kind of record gets a module with its encoder and decoder, a line in the layout above, and a case in the
//!   fuzz target `spaces`. A new option of a space goes in [`SpaceOptions`].
//! - A format that the previous release cannot read also needs a version gate in the code that writes the format.
//! - Code that reads or writes records belongs in the embedded store, the client or the gateway.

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
