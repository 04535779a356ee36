//! The memory limit of a script. Lua enforces it for its own values.
//! What the gateway builds from them is checked here: a table may refer to one string, or to itself, many times.

/// Memory of a script, and the size of anything that is built from its values.
pub(super) const BYTES_MAX: usize = 64 << 20;
/// Lua's own error.
pub(super) const NO_MEMORY: &str = "not enough memory";

/// Fails as Lua does if `bytes` exceed the limit.
pub(super) fn check(bytes: usize) -> mlua::Result<()> {
    if bytes > BYTES_MAX { Err(mlua::Error::MemoryError(NO_MEMORY.to_owned())) } else { Ok(()) }
}
