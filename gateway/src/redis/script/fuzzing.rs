//! The entry for fuzz targets into the libraries that decode users' bytes.
//! A target is a Lua script, so it reaches them the way a user's script does.

use mlua::{Lua, LuaOptions, StdLib, Variadic};

use super::{json, json_decode, msgpack, structs};

/// Runs `script` with `args` as `...`, and with the libraries `cmsgpack` and `struct`. `json_encode` and
/// `json_decode` are the functions of `cjson`, and return whether they succeeded before their result.
///
/// # Errors
/// The error that the script raises.
pub fn run_with_decoders(script: &str, args: &[&[u8]]) -> Result<(), String> {
    let run = || {
        let lua = Lua::new_with(StdLib::NONE, LuaOptions::new().catch_rust_panics(false))?;
        lua.globals().set("cmsgpack", msgpack::library(&lua)?)?;
        lua.globals().set("struct", structs::library(&lua)?)?;
        lua.globals().set("json_encode", lua.create_function(json::encode)?)?;
        lua.globals().set("json_decode", lua.create_function(json_decode::decode)?)?;
        let args = args.iter().map(|arg| lua.create_string(arg)).collect::<mlua::Result<Variadic<_>>>()?;
        lua.load(script).call::<()>(args)
    };
    run().map_err(|error| error.to_string())
}
