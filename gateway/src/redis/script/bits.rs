//! The library `bit`: operations on 32 bits, whose results are signed.
//! Numbers beyond that are taken by their low bits.

use mlua::{Lua, Table, Variadic};

use super::variadic;

fn low(number: f64) -> i32 {
    // As the original: fractions are rounded, and what is above 32 bits is cut off.
    (number.round_ties_even().rem_euclid(4_294_967_296.0) as u64) as u32 as i32
}

pub(super) fn library(lua: &Lua) -> mlua::Result<Table> {
    let library = lua.create_table()?;
    let one = |name: &str, run: fn(i32) -> i32| {
        library.set(name, lua.create_function(move |_, number: f64| Ok(run(low(number))))?)
    };
    one("tobit", |number| number)?;
    one("bnot", |number| !number)?;
    one("bswap", i32::swap_bytes)?;
    let shift = |name: &str, run: fn(i32, u32) -> i32| {
        let shifted = move |_: &Lua, (number, by): (f64, f64)| Ok(run(low(number), low(by) as u32 & 31));
        library.set(name, lua.create_function(shifted)?)
    };
    shift("lshift", |number, by| number << by)?;
    shift("rshift", |number, by| (number as u32 >> by) as i32)?;
    shift("arshift", |number, by| number >> by)?;
    shift("rol", i32::rotate_left)?;
    shift("ror", i32::rotate_right)?;
    let all = |name: &str, run: fn(i32, i32) -> i32| {
        let combined = move |_: &Lua, (first, others): (f64, Variadic<f64>)| {
            Ok(others.iter().fold(low(first), |result, number| run(result, low(*number))))
        };
        library.set(name, variadic::function(lua, combined)?)
    };
    all("band", |one, other| one & other)?;
    all("bor", |one, other| one | other)?;
    all("bxor", |one, other| one ^ other)?;
    let tohex = |_: &Lua, (number, digits): (f64, Option<f64>)| {
        let digits = digits.map_or(8, low);
        let text = format!("{:08x}", low(number));
        let text = text.get(8 - (digits.unsigned_abs() as usize).min(8)..).unwrap_or_default().to_owned();
        Ok(if digits < 0 { text.to_uppercase() } else { text })
    };
    library.set("tohex", lua.create_function(tohex)?)?;
    Ok(library)
}
