//! Functions that take any number of arguments. mlua keeps a reference to each string or table argument, and panics
//! when about 8,000 references are alive, so these arguments are counted before mlua sees them.
//!
//! The count is checked by a C function. A wrapper in Lua would be tail-called by `return redis.call(…)`, which
//! removes the script's frame, and with it the line number that error messages report.

use std::ffi::c_int;

use mlua::{FromLuaMulti, Function, IntoLuaMulti, Lua, ffi};

/// Arguments or results of one call. The remaining references are for the gateway's own use.
pub(super) const VALUES_MAX: usize = 7_900;
const TOO_MANY: &std::ffi::CStr = c"too many arguments: a function accepts at most 7900; call it in batches";

/// As [`Lua::create_function`], for a function whose arguments include a `Variadic` or a `MultiValue`.
pub(super) fn function<A: FromLuaMulti, R: IntoLuaMulti>(
    lua: &Lua,
    run: impl Fn(&Lua, A) -> mlua::Result<R> + 'static,
) -> mlua::Result<Function> {
    let inner = lua.create_function(run)?;
    // SAFETY: `exec_raw` puts `inner` on the stack and runs the closure in protected mode. The closure replaces that
    // one value by a C closure that has it as its upvalue.
    #[allow(unsafe_code)]
    unsafe {
        lua.exec_raw(inner, |state| ffi::lua_pushcclosure(state, counted, 1))
    }
}

/// Calls its upvalue with its own arguments, unless there are too many.
#[allow(unsafe_code)]
unsafe extern "C-unwind" fn counted(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: Lua calls this with a valid state and twenty free stack slots, of which one is used. The upvalue was set
    // by `function`. An error leaves by `longjmp`, and this frame has nothing to drop.
    unsafe {
        let count = ffi::lua_gettop(state);
        let is_referenced =
            |&at: &c_int| !matches!(ffi::lua_type(state, at), ffi::LUA_TNIL | ffi::LUA_TBOOLEAN | ffi::LUA_TNUMBER);
        if count as usize > VALUES_MAX && (1..=count).filter(is_referenced).count() > VALUES_MAX {
            ffi::lua_pushstring(state, TOO_MANY.as_ptr());
            ffi::lua_error(state);
        }
        ffi::lua_pushvalue(state, ffi::lua_upvalueindex(1));
        ffi::lua_insert(state, 1);
        ffi::lua_call(state, count, ffi::LUA_MULTRET);
        ffi::lua_gettop(state)
    }
}
