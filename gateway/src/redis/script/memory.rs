//! The memory of a script. Lua's own values are counted by its allocator. What the gateway builds from them is
//! checked too: a table may refer to one string, or to itself, many times.
//!
//! Both are also taken from the memory that all requests share, so that many scripts together stay within it.

use std::cell::{Cell, RefCell};
use std::ffi::c_void;
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use mlua::{Lua, ffi};

use crate::limits::memory::Held;

/// Memory of a script, and the size of anything that is built from its values.
pub(super) const BYTES_MAX: usize = 64 << 20;
/// Lua's own error.
pub(super) const NO_MEMORY: &str = "not enough memory";
/// Shared memory is taken in whole steps, so a script that needs less than one never waits.
const STEP_BYTES: usize = 1 << 20;
/// Memory of a script that is left to the allocator, for the next one.
const KEPT_BYTES_MAX: usize = 2 << 20;
/// A smaller allocation is not refused at a limit; the script is stopped at its next instructions instead. mlua makes
/// small allocations where Lua cannot report a failure, and Lua then ends the process.
const REFUSED_BYTES_MIN: usize = 512 << 10;
/// Memory beyond a limit after which one small allocation is refused, to end a library function that keeps allocating.
const GRACE_BYTES: usize = 4 << 20;
/// Time that a script waits for shared memory, and between two attempts.
pub(in super::super) const WAIT_MAX: Duration = Duration::from_secs(2);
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
    static IS_EXHAUSTED: Cell<bool> = const { Cell::new(false) };
}

struct Usage {
    /// What Lua has allocated.
    lua_bytes: usize,
    /// The largest thing that was built outside Lua.
    built_bytes: usize,
    /// Once a limit is exceeded: the value of `lua_bytes` at which an allocation fails.
    grace_end: Option<usize>,
    held: Held,
}

/// Counts the memory of this thread's script until it is dropped.
pub(super) struct Counted(());

impl Counted {
    /// `request` is an empty part of the request's account. With an account of its own, the script could wait for the
    /// memory of its own reads.
    pub(super) fn begin(request: Held) -> Self {
        USAGE.set(Some(Usage { lua_bytes: 0, built_bytes: 0, grace_end: None, held: request.exempt() }));
        IS_STARVED.set(false);
        IS_EXHAUSTED.set(false);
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

/// True if this thread's script has to stop, because it is beyond its own limit or the shared one.
pub(super) fn is_exhausted() -> bool {
    IS_EXHAUSTED.get() || is_starved()
}

/// Fails as Lua does if `bytes` exceed the limit.
pub(super) fn check(bytes: usize) -> mlua::Result<()> {
    let reserve = |usage: &mut Usage| {
        usage.built_bytes = usage.built_bytes.max(bytes);
        usage.reserve(usage.lua_bytes + usage.built_bytes)
    };
    let has_room = || USAGE.with_borrow_mut(|usage| usage.as_mut().is_none_or(reserve));
    let fits = bytes < STEP_BYTES || (bytes <= BYTES_MAX && has_room());
    if fits { Ok(()) } else { Err(mlua::Error::MemoryError(NO_MEMORY.to_owned())) }
}

/// Restores the allocator of a state when it is dropped: mlua frees its own bookkeeping only if it finds its allocator.
#[must_use]
pub(super) struct Limited<'l> {
    _lua: &'l Lua,
    state: *mut ffi::lua_State,
    original: (ffi::lua_Alloc, *mut c_void),
}

/// Subjects the allocations of a state that is not running to this thread's [`Counted`].
pub(super) fn limit(lua: &Lua) -> mlua::Result<Limited<'_>> {
    // It is not reached. With a limit, mlua expects allocations to fail.
    lua.set_memory_limit(2 * BYTES_MAX)?;
    let mut limited = None;
    // SAFETY: the new allocator passes every call on to the old one, with the same user data.
    #[allow(unsafe_code)]
    unsafe {
        lua.exec_raw::<()>((), |state| {
            let mut data = std::ptr::null_mut();
            let allocator = ffi::lua_getallocf(state, &raw mut data);
            ALLOCATOR.get_or_init(|| allocator);
            ffi::lua_setallocf(state, allocate, data);
            limited = Some(Limited { _lua: lua, state, original: (allocator, data) });
        })?;
    }
    limited.ok_or(mlua::Error::MemoryControlNotAvailable)
}

impl Drop for Limited<'_> {
    fn drop(&mut self) {
        // SAFETY: this is the main state of the borrowed `Lua`, and all its blocks came from the original allocator.
        #[allow(unsafe_code)]
        unsafe {
            ffi::lua_setallocf(self.state, self.original.0, self.original.1);
        }
    }
}

#[allow(unsafe_code)]
unsafe extern "C" fn allocate(data: *mut c_void, block: *mut c_void, old: usize, new: usize) -> *mut c_void {
    let Some(allocator) = ALLOCATOR.get() else { return std::ptr::null_mut() };
    let is_granted = USAGE.with_borrow_mut(|usage| usage.as_mut().is_none_or(|usage| usage.resize(old, new)));
    // SAFETY: these are the arguments that Lua would have passed to that allocator.
    if is_granted { unsafe { allocator(data, block, old, new) } } else { std::ptr::null_mut() }
}

impl Usage {
    /// Counts a change of one of Lua's allocations; false if it is to fail.
    fn resize(&mut self, old: usize, new: usize) -> bool {
        let bytes = self.lua_bytes.saturating_add(new).saturating_sub(old);
        if new > old && (bytes > BYTES_MAX || !self.reserve(bytes + self.built_bytes)) {
            if new >= REFUSED_BYTES_MIN {
                return false;
            }
            IS_EXHAUSTED.set(true);
            let grace_end = self.grace_end.get_or_insert(bytes + GRACE_BYTES);
            if bytes > *grace_end {
                // Handling the failure needs memory, too.
                *grace_end = bytes + GRACE_BYTES;
                return false;
            }
        }
        self.lua_bytes = bytes;
        true
    }

    /// Takes what `bytes` need from the pool; false if there is no room.
    fn reserve(&mut self, bytes: usize) -> bool {
        let bytes = bytes / STEP_BYTES * STEP_BYTES;
        if bytes <= self.held.bytes() {
            return true;
        }
        let began = Instant::now();
        while !is_starved() && !self.held.try_set(bytes) {
            std::thread::sleep(PAUSE);
            IS_STARVED.set(began.elapsed() >= WAIT_MAX);
        }
        !is_starved()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::memory::Pool;

    #[test]
    fn a_large_script_needs_shared_memory_and_a_small_one_does_not() {
        static POOL: Pool = Pool::new(STEP_BYTES);
        let run = |text: &str| {
            let (_counted, lua) = (Counted::begin(POOL.open()), Lua::new());
            let limited = limit(&lua).unwrap();
            let is_ok = lua.load(text).exec().is_ok();
            drop(limited);
            assert!(lua.set_memory_limit(0).is_ok(), "mlua does not find its allocator");
            (is_ok, is_starved())
        };
        let large = "local s = ('x'):rep(1e4):rep(1e3)";
        assert_eq!(run(large), (true, false));
        let mut other = POOL.open();
        assert!(other.try_set(2 * STEP_BYTES));
        assert_eq!(run("local s = ('x'):rep(1e5)"), (true, false));
        assert_eq!(run(large), (false, true));
    }

    #[test]
    fn a_script_and_its_reads_overdraw_the_pool_together_and_have_separate_limits() {
        static POOL: Pool = Pool::new(STEP_BYTES);
        let mut reads = POOL.open();
        assert!(reads.try_set(2 * STEP_BYTES));
        let counted = Counted::begin(reads.split(0));
        assert!(check(10 * STEP_BYTES).is_ok());
        assert!(reads.try_set(3 * STEP_BYTES));
        assert_eq!(reads.account_bytes(), 3 * STEP_BYTES);
        drop(counted);
        assert_eq!(reads.account_bytes(), 3 * STEP_BYTES);
    }
}
