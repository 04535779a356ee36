//! The binary `nokv`: everything is in the library, this only hands over.
//! The exit code is returned, not called for, so that every guard on the way (the log's above all) is dropped.

use std::process::ExitCode;

/// What a request needs is allocated on one thread and freed on another, which the system's allocator is slow at.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Returns the free memory of this thread, and of the allocator's arenas, to the system.
#[allow(unsafe_code)]
fn release_free_memory() {
    // SAFETY: this is the signature in `mimalloc.h`. Any thread may call the function at any time.
    unsafe extern "C" {
        safe fn mi_collect(force: bool);
    }
    mi_collect(true);
}

/// The same, and also the free memory of the C library's allocator, which RocksDB uses.
#[allow(unsafe_code)]
fn release_all_free_memory() {
    release_free_memory();
    #[cfg(target_env = "gnu")]
    {
        // SAFETY: this is the signature in `malloc.h`. The function is thread-safe.
        unsafe extern "C" {
            safe fn malloc_trim(pad: usize) -> std::ffi::c_int;
        }
        malloc_trim(0);
    }
}

fn main() -> ExitCode {
    nokv_gateway::redis::release_script_memory_with(release_free_memory);
    nokv::node::release_free_memory_with(release_all_free_memory);
    nokv::logging::abort_on_panic();
    nokv::cli::run()
}
