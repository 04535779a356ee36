//! Commands about the connection itself.
//! They need no cluster, and take effect at once, also before those that were sent earlier are done.

use bytes::Bytes;

use super::strings::wrong_number;
use crate::redis::connection::session::{Context, Shown};
use crate::redis::exec::database::number_of_database;
use crate::redis::exec::view::{Outcome, Stop};
use crate::redis::protocol::number::integer;
use crate::redis::protocol::reply::Reply;

fn reply(outcome: Outcome) -> Reply {
    outcome.unwrap_or_else(|stop| match stop {
        Stop::Error(text) => Reply::error(text),
        // Nothing is read here.
        _ => Reply::error("ERR not allowed here"),
    })
}

pub(crate) fn ping(_: &mut Context<'_>, args: &[Bytes]) -> Reply {
    match args {
        [_] => Reply::Simple("PONG"),
        [_, text] => Reply::Bulk(text.clone()),
        _ => reply(Err(wrong_number("ping"))),
    }
}

pub(crate) fn echo(_: &mut Context<'_>, args: &[Bytes]) -> Reply {
    args.get(1).cloned().map_or(Reply::Nil, Reply::Bulk)
}

pub(crate) fn select(context: &mut Context<'_>, args: &[Bytes]) -> Reply {
    let number = args.get(1).map_or(Err(Stop::SYNTAX), |number| number_of_database(number));
    reply(number.map(|number| {
        context.session.database = number;
        Reply::OK
    }))
}

pub(crate) fn id(context: &mut Context<'_>, _: &[Bytes]) -> Reply {
    Reply::Integer(i64::try_from(context.session.id).unwrap_or(i64::MAX))
}

pub(crate) fn getname(context: &mut Context<'_>, _: &[Bytes]) -> Reply {
    let name = context.session.shown.state.lock().name.clone();
    if name.is_empty() { Reply::Nil } else { Reply::Bulk(name) }
}

pub(crate) fn setname(context: &mut Context<'_>, args: &[Bytes]) -> Reply {
    args.get(2).map_or(Reply::OK, |name| name_it(context, name).map_or_else(Reply::error, |()| Reply::OK))
}

pub(crate) fn name_it(context: &Context<'_>, name: &Bytes) -> Result<(), &'static str> {
    if !name.iter().all(u8::is_ascii_graphic) {
        return Err("ERR Client names cannot contain spaces, newlines or special characters.");
    }
    context.session.shown.state.lock().name = name.clone();
    Ok(())
}

pub(crate) fn setinfo(context: &mut Context<'_>, args: &[Bytes]) -> Reply {
    let [_, _, field, value] = args else { return reply(Err(Stop::SYNTAX)) };
    if !value.iter().all(u8::is_ascii_graphic) {
        let field = String::from_utf8_lossy(field);
        return Reply::error(format!("ERR {field} cannot contain spaces, newlines or special characters."));
    }
    let mut state = context.session.shown.state.lock();
    match &field.to_ascii_lowercase()[..] {
        b"lib-name" => state.library = value.clone(),
        b"lib-ver" => state.library_version = value.clone(),
        _ => return Reply::error(format!("ERR Unrecognized option '{}'", String::from_utf8_lossy(field))),
    }
    Reply::OK
}

/// Has this connection stay when others are closed for want of memory, which does not happen.
pub(crate) fn no_evict(_: &mut Context<'_>, args: &[Bytes]) -> Reply {
    let is_known =
        args.get(2).is_some_and(|word| word.eq_ignore_ascii_case(b"on") || word.eq_ignore_ascii_case(b"off"));
    if is_known { Reply::OK } else { reply(Err(Stop::SYNTAX)) }
}

pub(crate) fn info(context: &mut Context<'_>, _: &[Bytes]) -> Reply {
    context.session.show("client|info");
    Reply::Verbatim(format!("{}\n", context.session.shown.line()).into())
}

pub(crate) fn list(context: &mut Context<'_>, args: &[Bytes]) -> Reply {
    context.session.show("client|list");
    let own = context.session.shown.state.lock().user.clone();
    let all = context.shared.sessions.all.lock();
    // Others' connections are their own business.
    let lines = |has: &dyn Fn(&Shown) -> bool| {
        let shown = all.values().filter(|shown| shown.state.lock().user == own && has(shown));
        shown.map(|shown| shown.line() + "\n").collect::<String>()
    };
    let options = args.get(2..).unwrap_or_default();
    let word = options.first().map(|word| word.to_ascii_lowercase()).unwrap_or_default();
    let text = match (&word[..], options.get(1..).unwrap_or_default()) {
        (_, _) if options.is_empty() => lines(&|_| true),
        (b"type", [kind]) => match &kind.to_ascii_lowercase()[..] {
            b"normal" => lines(&|_| true),
            b"master" | b"replica" | b"slave" | b"pubsub" => String::new(),
            _ => return Reply::error(format!("ERR Unknown client type '{}'", String::from_utf8_lossy(kind))),
        },
        (b"id", ids @ [_, ..]) => {
            let ids = ids.iter().map(|id| integer(id));
            let Some(ids) = ids.collect::<Option<Vec<_>>>() else { return Reply::error("ERR Invalid client ID") };
            lines(&|shown| i64::try_from(shown.id).is_ok_and(|id| ids.contains(&id)))
        }
        _ => return reply(Err(Stop::SYNTAX)),
    };
    Reply::Verbatim(text.into())
}
