//! Asks RocksDB how much of its manifest is on disk.
//! The `rocksdb` crate does not wrap this call of the C API.

use std::ffi::CStr;
use std::ptr;

use librocksdb_sys as ffi;
use rocksdb::{AsRawPtr as _, DB};

/// The file number and the synced size of the current manifest. RocksDB advances both only after a successful sync.
/// Returns `None` if RocksDB cannot find all write-ahead logs in the directory and its subdirectory `archive`.
///
/// The call is slow: RocksDB lists the directory, deletes obsolete files, and waits for deletions in progress.
#[allow(unsafe_code, reason = "calls RocksDB's C API")]
pub(super) fn synced_manifest_size(db: &DB) -> Option<(u64, u64)> {
    // SAFETY: `db` is open for the whole call. RocksDB returns either a list or an error string, and every index is
    // below the length of that list. Each allocation is freed once, after its last use.
    unsafe {
        let options = ffi::rocksdb_livefiles_storage_info_options_create();
        // With any other size, the call may flush the write buffers.
        ffi::rocksdb_livefiles_storage_info_options_set_wal_size_for_flush(options, u64::MAX);
        let mut error = ptr::null_mut();
        let files = ffi::rocksdb_get_livefiles_storage_info(db.as_raw_ptr(), options, &raw mut error);
        ffi::rocksdb_livefiles_storage_info_options_destroy(options);
        if !error.is_null() {
            ffi::rocksdb_free(error.cast());
            return None;
        }
        let manifest = (0..ffi::rocksdb_livefiles_storage_info_count(files)).find_map(|index| {
            let name = CStr::from_ptr(ffi::rocksdb_livefiles_storage_info_relative_filename(files, index));
            let number = ffi::rocksdb_livefiles_storage_info_file_number(files, index);
            let bytes = ffi::rocksdb_livefiles_storage_info_size(files, index);
            name.to_bytes().starts_with(b"MANIFEST-").then_some((number, bytes))
        });
        ffi::rocksdb_livefiles_storage_info_destroy(files);
        manifest
    }
}
