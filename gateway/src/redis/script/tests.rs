//! Scripts against a few commands in memory: what Redis 7.0 replies to the same ones, and what they cannot do.
//! The commands themselves have their own tests.

use std::time::{Duration, Instant};

use bytes::Bytes;
use slog::{Discard, Logger, o};
use tokio::sync::mpsc;

use super::*;
use crate::limits::budget::DATA;
use crate::redis::protocol::reply::Reply;

/// For scripts that are not meant to reach it, even on a busy machine.
const TIME_MAX: Duration = Duration::from_secs(60);

/// Runs a script with the keys `k1` and `k2` and the arguments `a` and `7`.
fn ended(text: &str) -> Ended {
    let words = |words: [&'static str; 2]| words.map(|word| Bytes::from_static(word.as_bytes())).to_vec();
    ended_with(text, words(["k1", "k2"]), words(["a", "7"]), TIME_MAX)
}

fn ended_with(text: &str, keys: Vec<Bytes>, args: Vec<Bytes>, time_max: Duration) -> Ended {
    let log = Logger::root(Discard, o!());
    let script =
        Script { text: Bytes::copy_from_slice(text.as_bytes()), sha1: "digest".to_owned(), keys, args, time_max, log };
    let (calls, mut asked) = mpsc::channel::<Asked>(1);
    std::thread::scope(|scope| {
        scope.spawn(move || {
            while let Some(Asked { args, reply }) = asked.blocking_recv() {
                reply.send(replied(&args)).unwrap();
            }
        });
        let ended = run(&script, &calls, DATA.open());
        drop(calls);
        ended
    })
}

fn replied(args: &[Bytes]) -> Reply {
    match &args[0][..] {
        b"one" => Reply::Integer(1),
        b"text" => Reply::text("text"),
        b"none" => Reply::Nil,
        b"ok" => Reply::OK,
        b"map" => Reply::Map(vec![(Reply::text("a"), Reply::Double(1.5))]),
        b"args" => Reply::Array(args[1..].iter().cloned().map(Reply::Bulk).collect()),
        _ => Reply::error("ERR no such command"),
    }
}

#[track_caller]
fn returns(text: &str, reply: Reply) {
    assert_eq!(ended(text), Ended::Done(reply), "{text}");
}

#[test]
fn values_become_replies() {
    let text = |text: &'static str| Reply::text(text);
    returns("return 3.99", Reply::Integer(3));
    returns("return 'a\\0b'", text("a\0b"));
    returns("return true", Reply::Integer(1));
    returns("return false", Reply::Nil);
    returns("return", Reply::Nil);
    returns(
        "return {1, 'two', {3}, nil, 5}",
        Reply::Array(vec![Reply::Integer(1), text("two"), Reply::Array(vec![Reply::Integer(3)])]),
    );
    returns("return {ok = 'fine'}", Reply::Status("fine".to_owned()));
    returns("return redis.status_reply('fine')", Reply::Status("fine".to_owned()));
    returns("return {err = 'MY own'}", Reply::error("MY own"));
    returns("return redis.error_reply('MY own')", Reply::error("MY own"));
    returns("return redis.error_reply('bad')", Reply::error("ERR bad"));
    returns("return redis.error_reply()", Reply::error("ERR wrong number or type of arguments"));
    returns(
        "return {KEYS[1], KEYS[2], ARGV[1], ARGV[2], #ARGV}",
        Reply::Array(vec![text("k1"), text("k2"), text("a"), text("7"), Reply::Integer(2)]),
    );
    returns("return {double = 1.5}", Reply::Double(1.5));
    returns("return {double = 3}", Reply::Double(3.0));
    returns("local t = {} t[1] = t return #redis.sha1hex('') == 40 and 1", Reply::Integer(1));
    returns("return _G", Reply::Array(Vec::new()));
}

#[test]
fn commands_are_called_and_their_replies_become_values() {
    returns("return redis.call('one') + 1", Reply::Integer(2));
    returns("return redis.call('text') .. redis.pcall('text')", Reply::text("texttext"));
    returns("return redis.call('none') == false and 1", Reply::Integer(1));
    returns("return redis.call('ok').ok", Reply::text("OK"));
    returns("return redis.call('map')", Reply::Array(vec![Reply::text("a"), Reply::text("1.5")]));
    returns("redis.setresp(3) return tostring(redis.call('map').map.a.double)", Reply::text("1.5"));
    returns("redis.setresp(3) return redis.call('none') == nil and 1", Reply::Integer(1));
    let args = ["1", "1.5", "9007199254740993", "a"].map(Reply::text);
    returns("return redis.call('args', 1, 1.5, '9007199254740993', 'a')", Reply::Array(args.to_vec()));
    returns("return redis.pcall('bad').err", Reply::text("ERR no such command"));
    returns("return redis.pcall('bad')", Reply::error("ERR no such command"));
    returns("return select(2, pcall(redis.call, 'bad'))", Reply::text("ERR no such command"));
    returns("return redis.call('bad')", Reply::error("ERR no such command script: digest, on @user_script:1."));
    returns("return #redis.call('args', unpack({('x'):rep(7000):byte(1, -1)}))", Reply::Integer(7_000));
    let place = "script: digest, on @user_script:2.";
    returns("local a\nredis.call('bad') return 1", Reply::error(format!("ERR no such command {place}")));
    let text = "ERR Lua redis lib command arguments must be strings or integers";
    returns("\nredis.call('one', {})", Reply::error(format!("{text} {place}")));
    returns(
        "\nredis.call()",
        Reply::error(format!("ERR Please specify at least one argument for this redis lib call {place}")),
    );
    returns("\nerror('mine')", Reply::error(format!("ERR user_script:2: mine {place}")));
    returns("\nerror({err = 'MY own'})", Reply::error(format!("MY own {place}")));
}

#[test]
fn a_script_has_no_way_out() {
    for text in [
        "return dofile('/etc/passwd')",
        "return loadfile('/etc/passwd')",
        "return io.open('/etc/passwd')",
        "return os.execute('true')",
        "return require('os')",
        "return debug.getinfo(1)",
        "return coroutine.create(print)",
        "return getfenv(0)",
        "global = 1",
        "return undefined",
        "setmetatable(_G, {})",
        "return loadstring(string.dump(function() end))()",
        "redis = 1",
        "redis.call = 1",
        "_G = {}",
        "getmetatable(_G).__index = {}",
    ] {
        assert!(matches!(ended(text), Ended::Done(Reply::Error(_))), "{text} gave {:?}", ended(text));
    }
    returns("return loadstring('return 1 + 1')()", Reply::Integer(2));
    returns("local n = 0 return load(function() n = n + 1 return ({'return', ' 3'})[n] end)()", Reply::Integer(3));
    returns("return select(2, loadstring('\\27Lua'))", Reply::text("binary code cannot be loaded"));
    returns("return select(2, load(function() return nil end)) == nil and 1", Reply::Integer(1));
    let Ended::Invalid(text) = ended("\x1bLua") else { panic!("binary code is no script") };
    assert!(text.starts_with("ERR Error compiling script"), "{text}");
    let Ended::Invalid(text) = ended("return 1 +") else { panic!("it is no script") };
    assert!(text.starts_with("ERR Error compiling script (new function): user_script:1:"), "{text}");
    assert!(compile(b"return 1 +").is_err() && compile(b"return 1").is_ok());
}

/// A script that never ends is ended, even if it catches the errors by which that happens.
#[test]
fn time_and_memory_have_bounds() {
    let began = Instant::now();
    std::thread::scope(|scope| {
        for text in [
            "while true do end",
            "while true do pcall(function() while true do end end) end",
            "local function f() pcall(f) f() end while true do pcall(f) end",
            "while true do xpcall(function() while true do end end, function() while true do end end) end",
        ] {
            scope.spawn(move || {
                let ended = ended_with(text, Vec::new(), Vec::new(), Duration::from_secs(1));
                let Ended::Stopped(said) = ended else { panic!("{text} went on") };
                assert!(said.contains("more than 1s"), "{said}");
            });
        }
        scope.spawn(|| {
            let Ended::Stopped(said) = ended("local t = {} while true do t[#t + 1] = ('x'):rep(1000000) .. #t end")
            else {
                panic!("it got all the memory")
            };
            assert!(said.contains("more than 64 MiB"), "{said}");
        });
    });
    assert!(began.elapsed() < Duration::from_secs(20), "{:?}", began.elapsed());
}

/// One that did would take all connections with it.
#[test]
fn no_script_uses_up_the_stack() {
    for (text, reason) in [
        ("return ('a'):rep(100000):match(('a?'):rep(100000))", "pattern too complex"),
        ("return string.gsub(('a'):rep(100000), ('a-'):rep(100000), '')", "pattern too complex"),
        ("for word in ('a'):gmatch(('a*'):rep(100000)) do end", "pattern too complex"),
        ("local t = {} for i = 1, 900 do t = {t} end return cjson.encode(t)", "excessive depth"),
        ("return cjson.decode(('['):rep(100000))", "too many nested data structures"),
        ("return cmsgpack.unpack(('\\145'):rep(100000))", "too many nested tables"),
    ] {
        let Ended::Done(Reply::Error(said)) = ended(text) else { panic!("{text} worked") };
        assert!(said.contains(reason), "{text}: {said}");
    }
    returns("return #('a'):rep(1000):match(('a?'):rep(1000))", Reply::Integer(1_000));
    returns("return (('a-b'):rep(900)):find(('a-b'):rep(900), 1, true)", Reply::Integer(1));
    returns("local t = {} for i = 1, 199 do t = {t} end return #cjson.encode(t)", Reply::Integer(400));
}

/// More than there is room for references to Lua's values.
#[test]
fn tables_may_have_many_strings() {
    let list = "local t = {} for i = 1, 20000 do t[i] = 'v' .. i end";
    let map = "local t = {} for i = 1, 20000 do t['k' .. i] = 'v' .. i end";
    for (text, number) in [
        (format!("{list} return #cjson.decode(cjson.encode(t))"), 20_000),
        (format!("{list} return #cmsgpack.unpack(cmsgpack.pack(t))"), 20_000),
        (format!("{map} return cjson.decode(cjson.encode(t)).k777 == 'v777' and 1"), 1),
        (format!("{map} return cmsgpack.unpack(cmsgpack.pack(t)).k777 == 'v777' and 1"), 1),
    ] {
        returns(&text, Reply::Integer(number));
    }
    let Ended::Done(Reply::Error(said)) = ended("return cmsgpack.unpack(('\\1'):rep(20000))") else { panic!() };
    assert!(said.contains("too many results"), "{said}");
}

#[test]
fn json_and_bits_are_as_in_redis() {
    for (text, json) in [
        ("{1, 2, 3.5}", "[1,2,3.5]"),
        ("{}", "{}"),
        ("{a = {true, false, cjson.null}}", "{\"a\":[true,false,null]}"),
        ("'a\"/\\n\\1'", "\"a\\\"\\/\\n\\u0001\""),
        ("{[1] = 1, [3] = 3}", "[1,null,3]"),
        ("{[1.5] = 1}", "{\"1.5\":1}"),
        ("0.1 + 0.2", "0.3"),
        ("1700000000000001", "1700000000000001"),
    ] {
        returns(&format!("return cjson.encode({text})"), Reply::text(json));
    }
    returns("return cjson.decode('{\"a\": [1, {\"b\": null}]}').a[2].b == cjson.null and 1", Reply::Integer(1));
    returns("return cjson.decode('[10, 20]')", Reply::Array(vec![Reply::Integer(10), Reply::Integer(20)]));
    for text in ["cjson.decode('{')", "cjson.encode({[1] = 1, [1000] = 1})", "cjson.encode(0/0)", "cjson.encode(type)"]
    {
        assert!(matches!(ended(&format!("return {text}")), Ended::Done(Reply::Error(_))), "{text}");
    }
    returns("return bit.tohex(bit.band(0xff0f, 0x0fff, 0xffff), 4)", Reply::text("0f0f"));
    returns("return bit.bnot(0)", Reply::Integer(-1));
    returns(
        "return bit.lshift(1, 31) + bit.rshift(-1, 28) + bit.arshift(-16, 2)",
        Reply::Integer(-2_147_483_648 + 15 - 4),
    );
    returns("return bit.tobit(4294967297)", Reply::Integer(1));
    returns(
        "math.randomseed(5) local a = math.random(100) math.randomseed(5) return a == math.random(100) and 1",
        Reply::Integer(1),
    );
    returns("for i = 1, 100 do local a = math.random(3, 4) assert(a == 3 or a == 4) end return 1", Reply::Integer(1));
}

/// What Redis 7.0 replies to the same scripts.
#[test]
fn values_are_packed_and_unpacked_as_in_redis() {
    let hex = "local function hex(text) return (text:gsub('.', function(c) return ('%02x'):format(c:byte()) end)) end";
    for (packed, bytes) in [
        ("struct.pack('>I2<i3', 258, -2)", "0102feffff"),
        (
            "struct.pack('bBhHlTi', -1, 255, -2, 65535, -3, 5, -6)",
            "fffffeffffff fdffffffffffffff 0500000000000000 faffffff",
        ),
        ("struct.pack('!4bi', 1, 2)", "0100000002000000"),
        ("struct.pack('!bd', 1, 2.5)", "01000000000000000000000000000440"),
        ("struct.pack('!i3i', 1, 2)", "000001000000000002000000"),
        ("struct.pack('>f d', 1.5, -2.25)", "3fc00000c002000000000000"),
        ("struct.pack('Bc0xsc2', 3, 'abc', 'de', 'fgh')", "03616263006465006667"),
        ("struct.pack('i16', -5)", "fbffffffffffffff0000000000000000"),
        ("cmsgpack.pack(-1, -33, 127, 128, 256, 65536, 2^32)", "ffd0df7fcc80cd0100ce00010000cf0000000100000000"),
        ("cmsgpack.pack(-129, -32769, -2147483649)", "d1ff7fd2ffff7fffd3ffffffff7fffffff"),
        ("cmsgpack.pack(1.5, 0.1, 1/0)", "ca3fc00000cb3fb999999999999aca7f800000"),
        ("cmsgpack.pack('a', true, false, nil, type)", "a161c3c2c0c0"),
        ("cmsgpack.pack({{1}, {a = {}}}, {1, nil, 3})", "92910181a161908201010303"),
        ("cmsgpack.pack(('x'):rep(255)):sub(1, 3)", "d9ff78"),
        ("cmsgpack.pack(('x'):rep(70000)):sub(1, 5)", "db00011170"),
    ] {
        returns(&format!("{hex} return hex({packed})"), Reply::text(bytes.replace(' ', "")));
    }
    for (unpacked, values) in [
        ("struct.unpack('>I2<i3', '\\1\\2\\254\\255\\255')", "258 -2 6"),
        ("struct.unpack('!4bi', '\\1\\0\\0\\0\\2\\0\\0\\0')", "1 2 9"),
        ("struct.unpack('Bc0s', '\\3abcd\\0')", "abc d 7"),
        ("struct.unpack('>dx', struct.pack('>dx', 2.25))", "2.25 10"),
        ("struct.unpack('<f', struct.pack('<f', -0.5))", "-0.5 5"),
        ("struct.unpack('i16I16', struct.pack('i16I16', -5, 5))", "-5 5 33"),
        ("struct.unpack('>H', '\\0\\0\\1\\2', 3)", "258 5"),
        ("struct.size('!bd>ix')", "21"),
        ("cmsgpack.unpack(cmsgpack.pack(-5, 0.1, 'x', true, -129, 2^40))", "-5 0.1 x true -129 1099511627776"),
        ("unpack(cmsgpack.unpack(cmsgpack.pack({1, 'b'})))", "1 b"),
        ("cmsgpack.unpack(cmsgpack.pack({a = {b = 'c'}})).a.b", "c"),
        ("cmsgpack.unpack_one('\\1\\2')", "1 1"),
        ("cmsgpack.unpack_one('\\1\\2', 1)", "-1 2"),
        ("cmsgpack.unpack_limit('\\1\\2\\3', 2)", "2 1 2"),
        ("cmsgpack.unpack_limit('\\1\\2\\3', 0)", "1 2 3"),
        ("cmsgpack.unpack('\\220\\0\\1\\5')[1]", "5"),
        ("cmsgpack.unpack('\\147\\217\\1a\\218\\0\\1b\\219\\0\\0\\0\\1c')[3]", "c"),
    ] {
        let all = "local function all(...) local t = {...} for i = 1, #t do t[i] = tostring(t[i]) end return t end";
        returns(&format!("{all} return table.concat(all({unpacked}), ' ')"), Reply::text(values));
    }
    for (text, reason) in [
        ("struct.pack('c5', 'abc')", "string too short"),
        ("struct.pack('q', 5)", "invalid format option 'q'"),
        ("struct.pack('I33', 5)", "integral size 33 is larger than limit of 32"),
        ("struct.pack('i')", "a format has more values than were given"),
        ("struct.unpack('Bc0', '\\9abc')", "data string too short"),
        ("struct.unpack('B', 'a', 9)", "data string too short"),
        ("struct.unpack('c0', 'abc')", "needs a previous size"),
        ("struct.size('c99999999999')", "integral size overflow"),
        ("cmsgpack.unpack('\\221\\255\\255\\255\\255')", "Missing bytes in input."),
        ("cmsgpack.unpack('\\193')", "Bad data format in input."),
        ("cmsgpack.unpack('\\129\\192\\1')", "a key in input is nil"),
        ("cmsgpack.unpack(('\\145'):rep(100000))", "too many nested tables"),
        ("cmsgpack.pack()", "needs input"),
    ] {
        let Ended::Done(Reply::Error(said)) = ended(&format!("return {text}")) else { panic!("{text} worked") };
        assert!(said.starts_with("ERR ") && said.contains(reason), "{text}: {said}");
    }
}

#[test]
fn a_script_takes_any_number_of_keys_and_arguments() {
    let words = |count: usize| (0..count).map(|number| Bytes::from(number.to_string())).collect::<Vec<_>>();
    let text = "return {#KEYS, #ARGV, KEYS[#KEYS], #redis.call('args', unpack(ARGV, 1, 7899))}";
    let expected = vec![Reply::Integer(20_000), Reply::Integer(9_000), Reply::text("19999"), Reply::Integer(7_899)];
    assert_eq!(ended_with(text, words(20_000), words(9_000), Duration::MAX), Ended::Done(Reply::Array(expected)));
}

/// Every function that the gateway implements, with as many strings as Lua passes, and with more.
#[test]
fn numbers_do_not_count_against_the_limit_on_arguments() {
    let numbers = "local a = {} for i = 1, 7950 do a[i] = 1 end";
    returns(&format!("{numbers} return bit.band(3, 3, unpack(a))"), Reply::Integer(1));
    returns(&format!("{numbers} return #cmsgpack.pack('a', unpack(a))"), Reply::Integer(7_952));
}

#[test]
fn no_function_panics_at_many_arguments_or_results() {
    let run = |text: &str| ended_with(text, Vec::new(), vec![Bytes::from("1"); 7_997], Duration::MAX);
    let variadic = "redis.call redis.pcall redis.log redis.setresp redis.sha1hex cmsgpack.pack struct.pack bit.band \
        bit.bor bit.bxor";
    let fixed = "redis.error_reply redis.status_reply cjson.encode cjson.decode cmsgpack.unpack cmsgpack.unpack_one \
        cmsgpack.unpack_limit struct.unpack struct.size bit.tobit bit.lshift bit.tohex os.clock math.random \
        math.randomseed";
    for (names, is_refused) in [(variadic, true), (fixed, false)] {
        for name in names.split(' ') {
            let more = format!("local function f(...) return {name}('1', '1', '1', '1', '1', ...) end");
            for text in [format!("return {name}(unpack(ARGV))"), format!("{more} return f(unpack(ARGV))")] {
                let Ended::Done(reply) = run(&text) else { panic!("{text} was stopped") };
                let limit = format!("a function accepts at most {}", variadic::VALUES_MAX);
                let said = matches!(&reply, Reply::Error(said) if said.contains(&limit) || said.contains("overflow"));
                assert!(said || !is_refused, "{text}: {reply:?}");
            }
        }
    }
    let Ended::Done(Reply::Error(said)) = run("return struct.unpack(('c1'):rep(9000), ('x'):rep(9000))") else {
        panic!("9,000 strings were unpacked")
    };
    assert!(said.contains("too many results"), "{said}");
}

/// Each value is small in Lua, and would take gigabytes outside.
#[test]
fn what_is_built_outside_lua_counts_against_the_memory_limit() {
    let values = "local s, t = ('x'):rep(2^20), {} for i = 1, 7000 do t[i] = s end";
    for text in [
        "return t",
        "local e = {err = s} for i = 1, #t do t[i] = e end return t",
        "local m = {} m[1] = m m[2] = m return m",
        "return #cmsgpack.pack(t)",
        "return #cjson.encode(t)",
        "return #struct.pack(('s'):rep(#t), unpack(t))",
        "return redis.call('one', unpack(t))",
        "return redis.log(0, unpack(t))",
    ] {
        let ended = ended_with(&format!("{values} {text}"), Vec::new(), Vec::new(), Duration::MAX);
        assert!(matches!(ended, Ended::Stopped(said) if said.contains("more than 64 MiB")), "{text}");
    }
}

#[test]
fn an_error_of_the_script_is_not_taken_for_a_lack_of_memory() {
    for text in ["error('not enough memory on host 7')", "error({err = 'not enough memory'})"] {
        assert!(matches!(ended(text), Ended::Done(Reply::Error(said)) if said.contains("not enough memory")), "{text}");
    }
}

#[test]
fn json_is_decoded_as_in_redis() {
    for holds in [
        "local n = cjson.decode('[NaN, -Infinity, 0x1F, 1e999, -0.5E1]') \
         return n[1] ~= n[1] and n[2] == -1/0 and n[3] == 31 and n[4] == 1/0 and n[5] == -5",
        "local s = '' for i = 0, 255 do s = s .. string.char(i) end \
         return cjson.decode(cjson.encode({[s] = s}))[s] == s",
        r#"return cjson.decode([[ "\u00e4\ud83c\udf4e\/" ]]) == 'ä🍎/'"#,
        "local t = {} for i = 1, 199 do t = {t} end return #cjson.decode(cjson.encode(t)) == 1",
        "for i = 1, 1000 do local s = ('1700000000.%07d'):format(i * 9973) \
         if cjson.decode(s) ~= tonumber(s) then return s end end return true",
    ] {
        returns(holds, Reply::Integer(1));
    }
    for (json, error) in [
        ("", "Expected value but found T_END at character 1"),
        ("nope", "Expected value but found invalid token at character 1"),
        ("[1", "Expected comma or array end but found T_END at character 3"),
        ("[1,]", "Expected value"),
        ("[,1]", "Expected value"),
        (r#"{"a":1,}"#, "Expected object key string"),
        (r#"{"a" 1}"#, "Expected colon"),
        (r#""\ud83d""#, "Expected value"),
        (r#""\q""#, "Expected value"),
        (r#""a"#, "Expected value"),
        ("1 2", "Expected the end"),
    ] {
        let ended = ended(&format!("return cjson.decode([==[{json}]==])"));
        assert!(matches!(&ended, Ended::Done(Reply::Error(said)) if said.contains(error)), "{json}: {ended:?}");
    }
}
