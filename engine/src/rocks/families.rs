//! Options in RocksDB's terms: for the whole database, and for each column family by its kind of data. The choices that
//! are not configurable are made, and explained, here.

use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, Cache, ColumnFamilyDescriptor, DBCompressionType, DBRecoveryMode, Env,
    Error, Options, SliceTransform,
};

use super::commit_levels::Shape;
use super::options::RocksOptions;
use crate::Cf;
use crate::prefix;

/// Write buffers of one column family, the one being filled included; beyond it, writes wait for the flush.
pub(super) const WRITE_BUFFERS_MAX: i32 = 4;

/// Maximum write buffer of locks and region records. Locks go as soon as they come, and records of regions are written
/// over and over: flushing leaves next to nothing of them. So a small write buffer costs little, and makes lookups and
/// inserts of locks faster.
const SMALL_BUFFER_BYTES_MAX: usize = 2 << 20;

/// Level-0 tables of these families from which on writes are slowed down, and stopped: they are tiny, and many come
/// while one large compaction of values is at work.
const SMALL_TABLES_SLOWDOWN: i32 = 256;
const SMALL_TABLES_MAX: i32 = 512;

/// The same for other tables. RocksDB's own bounds, 20 and 36, go with write buffers of four times our size; with ours,
/// loading millions of keys stalled for seconds. The more tables are merged at once, the less work it is.
const TABLES_SLOWDOWN: i32 = 80;
const TABLES_MAX: i32 = 144;

/// The bytes pending compaction from which RocksDB delays writes. This is its default.
pub(super) const PENDING_BYTES_SLOWDOWN: usize = 64 << 30;

/// Size of a table. Tables are synced when they are complete, and a disk may serve no read while it stores what it was
/// given since the last sync: 0.15 s for 64 MiB, RocksDB's own size, and three times that where three stores share it.
pub(super) const TABLE_BYTES: u64 = 16 << 20;

/// Part of a write buffer for a Bloom filter over the keys in it: ten bits for each of small records, more for each of
/// larger ones.
const BUFFER_FILTER_SHARE: f64 = 0.02;

/// Window of keys in a row for the count of deletions: a table with so many of them in it, or with this share of all,
/// is compacted by itself: they are in the way of every scan, and what they delete takes space.
const DELETIONS_WINDOW: usize = 4_096;
const DELETIONS_MAX: usize = 2_048;
const DELETIONS_SHARE_MAX: f64 = 0.5;

/// Maximum number of threads that share one compaction.
const SUBCOMPACTIONS_MAX: u32 = 4;

/// RocksDB's own log of what it does (file `LOG`): files kept, and bytes of each.
const INFO_LOG_FILES: usize = 4;
const INFO_LOG_BYTES_MAX: usize = 8 << 20;

/// The options of the database as a whole. `keeps_log`: opening it writes no tables of what the log holds.
pub(super) fn database_options(options: &RocksOptions, keeps_log: bool) -> Result<Options, Error> {
    // After an I/O error RocksDB may try to resume by itself, dropping the write-ahead log whose sync failed in favour
    // of a flush. We want the first failure to be final: the caller already has the error, and stops.
    let mut db = Options::default().get_options_from_string(format!(
        // And each write-ahead log says what its predecessor held: a power cut may leave the newer one and not the end
        // of the older, where neither was synced. Replay then has to stop, and without this went on.
        // What flushes and compactions write goes to the disk bit by bit, each waiting for the one before: who syncs
        // the raft log would else wait behind all of it.
        "max_bgerror_resume_count=0;track_and_verify_wals=true;strict_bytes_per_sync=true;\
         avoid_flush_during_recovery={keeps_log}",
    ))?;
    // Compactions take what processors nobody else wants: who waits for an answer would wait for them, too.
    let mut env = Env::new()?;
    env.lower_thread_pool_cpu_priority();
    db.set_env(&env);
    db.create_if_missing(true);
    db.create_missing_column_families(true);
    db.set_paranoid_checks(true);
    // A torn tail is what an unsynced write leaves after a power failure: replay stops there, which keeps a prefix.
    db.set_wal_recovery_mode(DBRecoveryMode::PointInTime);
    // A log file that was synced and is now missing or short is not a torn tail: refuse to open.
    db.set_track_and_verify_wals_in_manifest(true);
    db.set_max_total_wal_size(options.wal_bytes_max);
    db.set_db_write_buffer_size(options.write_buffers_total_bytes);
    db.set_bytes_per_sync(options.bytes_per_sync);
    db.set_wal_bytes_per_sync(options.wal_bytes_per_sync);
    db.set_max_background_jobs(i32::from(options.background_jobs.max(1)));
    // Only one compaction at a time leaves level 0, so further threads help there only if it is divided among them.
    db.set_max_subcompactions(u32::from(options.background_jobs / 3).clamp(1, SUBCOMPACTIONS_MAX));
    db.set_max_open_files(i32::from(options.open_files_max));
    db.set_keep_log_file_num(INFO_LOG_FILES);
    db.set_max_log_file_size(INFO_LOG_BYTES_MAX);
    Ok(db)
}

/// These column families with their options; blocks of all go to `cache`.
pub(super) fn descriptors(
    families: &[Cf],
    options: &RocksOptions,
    cache: &Cache,
) -> Result<Vec<ColumnFamilyDescriptor>, Error> {
    let describe = |cf: &Cf| Ok(ColumnFamilyDescriptor::new(cf.name(), family_options(*cf, options, cache)?));
    families.iter().map(describe).collect()
}

/// The options of one column family; blocks go to `cache`.
pub(super) fn family_options(cf: Cf, options: &RocksOptions, cache: &Cache) -> Result<Options, Error> {
    let mut family = Options::default().get_options_from_string(
        // Blocks of a table that is gone leave the cache, as long as one in ten is there. They would else stay until it
        // is full, and memory would grow for as long as anything is written.
        // Blocks of 4 KiB become no smaller with zstd's default level, 3, and take twice the time where there is
        // nothing to compress.
        "uncache_aggressiveness=230;bottommost_compression_opts={enabled=true;level=1}",
    )?;
    family.set_write_buffer_size(flush_bytes(cf, options));
    family.set_max_write_buffer_number(WRITE_BUFFERS_MAX);
    // To look for what is not there costs as much as to find it, and most locks that are asked for are not there.
    family.set_memtable_prefix_bloom_ratio(BUFFER_FILTER_SHARE);
    family.set_memtable_whole_key_filtering(cf != Cf::Write);
    set_levels(cf, &mut family);
    set_compression(cf, &mut family);
    set_blobs(cf, options, &mut family);
    if Cf::DATA.contains(&cf) {
        family.add_compact_on_deletion_collector_factory(DELETIONS_WINDOW, DELETIONS_MAX, DELETIONS_SHARE_MAX);
    }

    let mut table = BlockBasedOptions::default();
    table.set_block_cache(cache);
    table.set_format_version(5);
    // Indexes and filters count against the cache, so that the cache bounds the memory, but the newest stay there.
    table.set_cache_index_and_filter_blocks(true);
    table.set_cache_index_and_filter_blocks_with_high_priority(true);
    table.set_pin_l0_filter_and_index_blocks_in_cache(true);
    // In parts, since commit records become so small on disk that a table has millions of them: its filter as a whole
    // would not fit into the cache, and be read again for each key.
    table.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
    table.set_partition_filters(true);
    // A large value is read because a record refers to it, so the last level needs no filters.
    family.set_optimize_filters_for_hits(cf == Cf::Default);
    table.set_bloom_filter(options.bloom_bits_per_key, false);
    if cf == Cf::Write {
        // Commit records are looked up by user key, hardly ever by the exact timestamp.
        table.set_whole_key_filtering(false);
        family.set_prefix_extractor(SliceTransform::create(
            prefix::NAME,
            prefix::of_encoded_key,
            Some(prefix::is_encoded_key),
        ));
    }
    family.set_block_based_table_factory(&table);
    Ok(family)
}

/// Size at which a write buffer of `cf` is flushed.
pub(super) fn flush_bytes(cf: Cf, options: &RocksOptions) -> usize {
    let buffer_bytes = match cf {
        Cf::Lock | Cf::Raft => options.write_buffer_bytes.min(SMALL_BUFFER_BYTES_MAX),
        Cf::Default | Cf::Write | Cf::Raw | Cf::RawV2 => options.write_buffer_bytes,
    };
    buffer_bytes / 100 * usize::from(options.write_buffer_percent)
}

/// Sets the sizes of tables and levels, and the number of level-0 tables at which writes stall.
fn set_levels(cf: Cf, family: &mut Options) {
    family.set_level_compaction_dynamic_level_bytes(true);
    family.set_target_file_size_base(TABLE_BYTES);
    if cf == Cf::Write {
        family.set_target_file_size_base(Shape::SMALLEST.table_bytes());
        family.set_max_bytes_for_level_base(Shape::SMALLEST.level_bytes);
    }
    let (slowdown, max) = level0_limits(cf);
    family.set_level_zero_slowdown_writes_trigger(slowdown);
    family.set_level_zero_stop_writes_trigger(max);
    family.set_soft_pending_compaction_bytes_limit(PENDING_BYTES_SLOWDOWN);
}

/// The numbers of level-0 tables at which RocksDB delays writes, and at which it stops them.
pub(super) fn level0_limits(cf: Cf) -> (i32, i32) {
    match cf {
        Cf::Lock | Cf::Raft => (SMALL_TABLES_SLOWDOWN, SMALL_TABLES_MAX),
        Cf::Default | Cf::Write | Cf::Raw | Cf::RawV2 => (TABLES_SLOWDOWN, TABLES_MAX),
    }
}

fn set_compression(cf: Cf, family: &mut Options) {
    match cf {
        // Small, short-lived, hardly ever flushed.
        Cf::Lock => family.set_compression_type(DBCompressionType::None),
        // Mostly compacted away before it sinks: never worth zstd.
        Cf::Raft => family.set_compression_type(DBCompressionType::Lz4),
        Cf::Default | Cf::Write | Cf::Raw | Cf::RawV2 => {
            family.set_compression_type(DBCompressionType::Lz4);
            family.set_bottommost_compression_type(DBCompressionType::Zstd);
        }
    }
}

fn set_blobs(cf: Cf, options: &RocksOptions, family: &mut Options) {
    if !matches!(cf, Cf::Default | Cf::Raw | Cf::RawV2) || options.blob_value_bytes_min == 0 {
        return;
    }
    family.set_enable_blob_files(true);
    family.set_min_blob_size(options.blob_value_bytes_min);
    family.set_blob_file_size(options.blob_file_bytes);
    family.set_blob_compression_type(DBCompressionType::Lz4);
    // Blob garbage collection stays disabled until there is garbage; see `blob_garbage.rs`.
}
