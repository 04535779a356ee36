//! The memory of a script. Lua enforces the limit for its own values. What the gateway builds from them is checked
//! here: a table may refer to one string, or to itself, many times.
//!
//! Both are also taken from the memory that all requests share, so that many scripts together stay within it.

use std::cell::{Cell, RefCell};
use std::ffi::c_void;
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use mlua::{Lua, ffi};

use crate::limits::memory::{Held, Pool};

/// Memory of a script, and the size of anything that is built from its values.
pub(super) const BYTES_MAX: usize = 64 << 20;
/// Lua's own error.
pub(super) const NO_MEMORY: &str = "not enough memory";
/// Shared memory is taken in whole steps, so a script that needs less than one never waits.
const STEP_BYTES: usize = 1 << 20;
/// Memory of a script that is left to the allocator, for the next one.
const KEPT_BYTES_MAX: usize = 2 << 20;
/// Smaller allocations are not refused, because mlua makes some where Lua cannot report a failure. The script is
/// stopped at its next instructions instead.
const REFUSED_BYTES_MIN: usize = 64 << 10;
/// Time that a script waits for shared memory, and between two attempts.
const WAIT_MAX: Duration = Duration::from_secs(2);
const PAUSE: Duration = Duration::from_millis(5);

/// mlua's allocator, which is the same for all states.
static ALLOCATOR: OnceLock<ffi::lua_Alloc> = OnceLock::new();

/// See [`release_script_memory_with`].
static RELEASE: OnceLock<fn()> = OnceLock::new();

/// Sets the function that returns a thread's free memory to the system. It is called after each large script: an
/// allocator that keeps memory for each thread would otherwise keep it for all the threads of scripts.
pub fn release_script_memory_with(release: fn()) {
    RELEASE.get_or_init(|| release);
}

thread_local! {
    /// Of the script that runs on this thread.
    static USAGE: RefCell<Option<Usage>> = const { RefCell::new(None) };
    static IS_STARVED: Cell<bool> = const { Cell::new(false) };
}

struct Usage {
    /// What Lua has allocated.
    lua_bytes: usize,
    /// The largest thing that was built outside Lua.
    built_bytes: usize,
    held: Held,
}

/// Counts the memory of this thread's script until it is dropped.
pub(super) struct Counted(());

impl Counted {
    pub(super) fn begin(pool: &'static Pool) -> Self {
        USAGE.set(Some(Usage { lua_bytes: 0, built_bytes: 0, held: pool.open() }));
        IS_STARVED.set(false);
        Self(())
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        let usage = USAGE.take();
        if let Some(release) =
            RELEASE.get().filter(|_| usage.as_ref().is_some_and(|usage| usage.held.bytes() > KEPT_BYTES_MAX))
        {
            release();
        }
    }
}

/// True if this thread's script has waited for shared memory in vain. It must not write anything.
pub(super) fn is_starved() -> bool {
    IS_STARVED.get()
}

/// Fails as Lua does if `bytes` exceed the limit.
pub(super) fn check(bytes: usize) -> mlua::Result<()> {
    let has_room = || count(|usage| usage.built_bytes = usage.built_bytes.max(bytes));
    let fits = bytes < STEP_BYTES || (bytes <= BYTES_MAX && has_room());
    if fits { Ok(()) } else { Err(mlua::Error::MemoryError(NO_MEMORY.to_owned())) }
}

/// Limits and counts the allocations of a state.
pub(super) fn limit(lua: &Lua) -> mlua::Result<()> {
    lua.set_memory_limit(BYTES_MAX)?;
    // SAFETY: the new allocator passes every call on to the old one, with the same user data, which mlua reads back.
    #[allow(unsafe_code)]
    unsafe {
        lua.exec_raw((), |state| {
            let mut data = std::ptr::null_mut();
            let allocator = ffi::lua_getallocf(state, &raw mut data);
            ALLOCATOR.get_or_init(|| allocator);
            ffi::lua_setallocf(state, allocate, data);
        })
    }
}

#[allow(unsafe_code)]
unsafe extern "C" fn allocate(data: *mut c_void, block: *mut c_void, old: usize, new: usize) -> *mut c_void {
    let Some(allocator) = ALLOCATOR.get() else { return std::ptr::null_mut() };
    let resize = |from: usize, to: usize| count(|usage| usage.lua_bytes = (usage.lua_bytes + to).saturating_sub(from));
    if new > BYTES_MAX {
        return std::ptr::null_mut();
    }
    let is_refused = !resize(old, new) && new >= old + REFUSED_BYTES_MIN;
    // SAFETY: these are the arguments that Lua would have passed to that allocator.
    let resized = if is_refused { std::ptr::null_mut() } else { unsafe { allocator(data, block, old, new) } };
    if resized.is_null() && new > 0 {
        resize(new, old);
    }
    resized
}

/// Applies a change of the usage, and takes what it needs from the pool. False if there is no room.
fn count(change: impl FnOnce(&mut Usage)) -> bool {
    USAGE.with_borrow_mut(|usage| {
        let Some(usage) = usage else { return true };
        change(usage);
        let bytes = (usage.lua_bytes + usage.built_bytes) / STEP_BYTES * STEP_BYTES;
        if bytes <= usage.held.bytes() {
            return true;
        }
        let began = Instant::now();
        while !is_starved() && !usage.held.try_set(bytes) {
            std::thread::sleep(PAUSE);
            IS_STARVED.set(began.elapsed() >= WAIT_MAX);
        }
        !is_starved()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_script_needs_shared_memory_and_a_small_one_does_not() {
        static POOL: Pool = Pool::new(STEP_BYTES);
        let run = |text: &str| {
            let (_counted, lua) = (Counted::begin(&POOL), Lua::new());
            limit(&lua).unwrap();
            (lua.load(text).exec().is_ok(), is_starved())
        };
        let large = "local s = ('x'):rep(1e4):rep(1e3)";
        assert_eq!(run(large), (true, false));
        let mut other = POOL.open();
        assert!(other.try_set(2 * STEP_BYTES));
        assert_eq!(run("local s = ('x'):rep(1e5)"), (true, false));
        assert_eq!(run(large), (false, true));
    }
}
