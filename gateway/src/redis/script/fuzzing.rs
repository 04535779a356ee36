//! The entry for fuzz targets into the libraries that decode users' bytes.
//! A target is a Lua script, so it reaches them the way a user's script does.

use mlua::{Lua, LuaOptions, StdLib, Variadic};

use super::{msgpack, structs};

/// Runs `script` with `args` as `...`, and with the libraries `cmsgpack` and `struct`.
///
/// # Errors
/// The error that the script raises.
pub fn run_with_decoders(script: &str, args: &[&[u8]]) -> Result<(), String> {
    let run = || {
        let lua = Lua::new_with(StdLib::NONE, LuaOptions::new().catch_rust_panics(false))?;
        lua.globals().set("cmsgpack", msgpack::library(&lua)?)?;
        lua.globals().set("struct", structs::library(&lua)?)?;
        let args = args.iter().map(|arg| lua.create_string(arg)).collect::<mlua::Result<Variadic<_>>>()?;
        lua.load(script).call::<()>(args)
    };
    run().map_err(|error| error.to_string())
}
