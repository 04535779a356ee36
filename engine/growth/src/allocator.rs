//! An allocator that counts for each thread. Counters for the whole process would include the other tests of the
//! same binary.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

thread_local! {
    static ALLOCATED: Cell<u64> = const { Cell::new(0) };
    static ALLOCATIONS: Cell<u64> = const { Cell::new(0) };
}

/// The system's allocator with a counter. A test binary that uses a [`Meter`](crate::Meter) declares it as its
/// `#[global_allocator]`.
#[derive(Debug)]
pub struct CountingAllocator;

/// The bytes that this thread has allocated so far, whether or not it has freed them.
pub(crate) fn allocated_bytes() -> u64 {
    ALLOCATED.get()
}

/// The number of allocations and reallocations that this thread has made so far.
pub fn allocations() -> u64 {
    ALLOCATIONS.get()
}

fn count(bytes: usize) {
    ALLOCATIONS.set(ALLOCATIONS.get() + 1);
    ALLOCATED.set(ALLOCATED.get().wrapping_add(bytes as u64));
}

// SAFETY: every call goes to `System` with the caller's arguments. Counting neither allocates nor panics: the
// thread-locals are constant-initialised and have no destructor.
#[allow(unsafe_code)]
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(layout.size());
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        count(layout.size());
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        count(new_size.saturating_sub(layout.size()));
        unsafe { System.realloc(pointer, layout, new_size) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        unsafe { System.dealloc(pointer, layout) }
    }
}
