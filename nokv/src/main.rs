//! The binary `nokv`: everything is in the library, this only hands over.
//! The exit code is returned, not called for, so that every guard on the way (the log's above all) is dropped.

use std::process::ExitCode;

/// What a request needs is allocated on one thread and freed on another, which the system's allocator is slow at.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Lets the allocator return parts of a huge page. By default it returns only whole ranges of 2 MiB, so a few live
/// blocks would keep a node above its memory limit.
fn configure_allocator() {
    mimalloc::option_set(mimalloc::sys::mi_option_allow_thp, 1);
}

/// Returns the free memory of this thread, and of the allocator's arenas, to the system.
fn release_free_memory() {
    mimalloc::collect(true);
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
    configure_allocator();
    nokv_gateway::redis::release_script_memory_with(release_free_memory);
    nokv::node::release_free_memory_with(release_all_free_memory);
    nokv::logging::abort_on_panic();
    nokv::cli::run()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resident_mib() -> usize {
        let status = std::fs::read_to_string("/proc/self/status").unwrap();
        let kib = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).unwrap();
        kib.trim_end_matches("kB").trim().parse::<usize>().unwrap() >> 10
    }

    #[test]
    fn free_memory_between_live_blocks_is_released() {
        configure_allocator();
        // As on a node with a memory limit.
        nix::sys::prctl::set_thp_disable(true).unwrap();
        let before = resident_mib();
        let blocks = Vec::from_iter((0..1 << 16).map(|_| vec![1_u8; 4096]));
        assert!(resident_mib() > before + 200);
        let live = Vec::from_iter(blocks.into_iter().step_by(200));
        release_free_memory();
        let kept = resident_mib().saturating_sub(before);
        assert!(kept < 100, "{} blocks of 4 KiB keep {kept} MiB resident", live.len());
    }
}
