//! Replies, and their bytes in either version of the protocol.
//! What only the third has, a map for instance, becomes what clients of the second expect in its place.

use bytes::{BufMut as _, Bytes, BytesMut};
use nokv_client::{Error, InvalidInput, Refusal};

use super::number::float_text;
use crate::limits::budget::{Budget, is_over_budget, over_budget};
use crate::limits::memory::Held;

/// The text of [`Reply::HistoryEnded`].
pub(crate) const HISTORY_ENDED: &str = "TRYAGAIN the cluster was restored, recovered or given another replication role";

/// Version of the protocol that a connection speaks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Protocol {
    #[default]
    Resp2 = 2,
    Resp3 = 3,
}

/// The reply to a command.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Reply {
    /// A word of the protocol's own, such as `OK`.
    Simple(&'static str),
    /// The same, as a script chose it.
    Status(String),
    /// Its first word is a code that clients look at.
    Error(String),
    Integer(i64),
    Bulk(Bytes),
    /// Text for people.
    Verbatim(Bytes),
    Array(Vec<Reply>),
    Set(Vec<Reply>),
    /// Keys and values in turn.
    Map(Vec<(Reply, Reply)>),
    /// Pairs in order.
    Pairs(Vec<(Reply, Reply)>),
    Double(f64),
    /// There is no such string.
    Nil,
    /// There is no array.
    NilArray,
    /// The error of commands that together exceeded the byte budget. None of them has written anything.
    OverBudget,
    /// The error of a command whose database or time belongs to an earlier history. It has written nothing.
    HistoryEnded,
}

impl Reply {
    pub(crate) const OK: Self = Self::Simple("OK");

    pub(crate) fn error(text: impl Into<String>) -> Self {
        Self::Error(text.into())
    }

    pub(crate) fn text(text: impl Into<Bytes>) -> Self {
        Self::Bulk(text.into())
    }

    pub(crate) fn length(length: usize) -> Self {
        Self::Integer(i64::try_from(length).unwrap_or(i64::MAX))
    }

    /// The reply to a command that the cluster did not serve. By its first word clients know whether it was written.
    pub(crate) fn failed(error: &Error) -> Self {
        if is_over_budget(error) {
            return Self::OverBudget;
        }
        if error.code() == nokv_client::ErrorCode::HistoryEnded {
            return Self::HistoryEnded;
        }
        let code = match error {
            _ if error.code() == nokv_client::ErrorCode::ReadOnly => "READONLY",
            Error::Aborted { .. } | Error::Unavailable { .. } | Error::Locked { .. } => "TRYAGAIN",
            Error::Undetermined { .. } if error.unconfirmed_commit().is_some() => "UNCONFIRMED",
            Error::Undetermined { .. } => "UNDETERMINED",
            Error::Refused { .. } if matches!(error.refusal(), Some(Refusal::NotPermitted { .. })) => "NOPERM",
            Error::InvalidInput(_) | Error::Refused { .. } | Error::Protocol(_) => "ERR",
        };
        let advice = match error {
            Error::InvalidInput(InvalidInput::TransactionTooLarge { .. }) => {
                "; nothing was written: change fewer elements at a time, such as by trimming in several steps (each \
                 element counts as one key, a member of a sorted set as two)"
            }
            _ => "",
        };
        Self::error(format!("{code} {error}{advice}"))
    }

    /// True for the errors after which the rest of a pipeline must not run, because the client may send it again.
    pub(crate) fn ends_pipeline(&self) -> bool {
        let codes = ["TRYAGAIN ", "UNDETERMINED ", "UNCONFIRMED "];
        matches!(self, Self::HistoryEnded)
            || matches!(self, Self::Error(text) if codes.iter().any(|code| text.starts_with(code)))
    }

    /// The memory that it takes beyond its own size, in bytes. Strings that it shares were counted when they were read.
    pub(crate) fn memory(&self) -> usize {
        let element = |reply: &Self| size_of::<Self>() + reply.memory();
        match self {
            Self::Status(text) | Self::Error(text) => text.len(),
            Self::Bulk(bytes) | Self::Verbatim(bytes) if bytes.is_unique() => bytes.len(),
            Self::Array(replies) | Self::Set(replies) => replies.iter().map(element).sum(),
            Self::Map(pairs) | Self::Pairs(pairs) => {
                pairs.iter().map(|(one, other)| element(one) + element(other)).sum()
            }
            _ => 0,
        }
    }

    /// Adds its memory to `held`. Fails if the request has exceeded its budget, or its deadline: a command that meets
    /// the deadline stops early, and its reply and its changes must be discarded.
    pub(crate) async fn count(&self, held: &mut Held) -> Result<(), Error> {
        Budget::check()?;
        Budget::grow(held, self.memory()).await
    }

    /// Appends its own bytes, and returns the elements that follow them. An array may name one large value many times,
    /// so it is encoded only as fast as it is sent.
    pub(crate) fn encode_head(self, protocol: Protocol, out: &mut BytesMut) -> Vec<Reply> {
        let is_third = protocol == Protocol::Resp3;
        let mut list = |kind: u8, length: usize, elements: Vec<Reply>| {
            length_line(out, kind, length);
            elements
        };
        let flat = |pairs: Vec<(Reply, Reply)>| pairs.into_iter().flat_map(<[Reply; 2]>::from).collect();
        match self {
            Self::Set(replies) if is_third => return list(b'~', replies.len(), replies),
            Self::Array(replies) | Self::Set(replies) => return list(b'*', replies.len(), replies),
            Self::Map(pairs) if is_third => return list(b'%', pairs.len(), flat(pairs)),
            Self::Pairs(pairs) if is_third => {
                let pair = |(one, other)| Self::Array(vec![one, other]);
                return list(b'*', pairs.len(), pairs.into_iter().map(pair).collect());
            }
            Self::Map(pairs) | Self::Pairs(pairs) => return list(b'*', pairs.len() * 2, flat(pairs)),
            Self::Simple(word) => line(out, b'+', word.as_bytes()),
            Self::Status(word) => line(out, b'+', word.replace(['\r', '\n'], " ").as_bytes()),
            // A line end within would begin another reply.
            Self::Error(text) => line(out, b'-', text.replace(['\r', '\n'], " ").as_bytes()),
            Self::HistoryEnded => line(out, b'-', HISTORY_ENDED.as_bytes()),
            Self::OverBudget => line(out, b'-', format!("ERR {}", over_budget()).as_bytes()),
            Self::Integer(number) => line(out, b':', number.to_string().as_bytes()),
            Self::Verbatim(text) if is_third => string(out, b'=', b"txt:", &text),
            Self::Bulk(bytes) | Self::Verbatim(bytes) => string(out, b'$', &[], &bytes),
            Self::Double(number) if is_third => line(out, b',', float_text(number).as_bytes()),
            Self::Double(number) => string(out, b'$', &[], float_text(number).as_bytes()),
            Self::Nil | Self::NilArray if is_third => out.put_slice(b"_\r\n"),
            Self::Nil => out.put_slice(b"$-1\r\n"),
            Self::NilArray => out.put_slice(b"*-1\r\n"),
        }
        Vec::new()
    }

    /// Appends all of its bytes.
    #[cfg(test)]
    pub(crate) fn encode(&self, protocol: Protocol, out: &mut BytesMut) {
        self.clone().encode_head(protocol, out).iter().for_each(|element| element.encode(protocol, out));
    }
}

fn line(out: &mut BytesMut, kind: u8, text: &[u8]) {
    out.reserve(text.len() + 3);
    out.put_u8(kind);
    out.put_slice(text);
    out.put_slice(b"\r\n");
}

/// A line with a length, which every element of a reply has: it is made without an allocation.
fn length_line(out: &mut BytesMut, kind: u8, mut length: usize) {
    let mut line = [b'\r'; 24];
    let [digits @ .., _, end] = &mut line;
    *end = b'\n';
    let mut places = digits.iter_mut().enumerate().rev();
    for (_, digit) in places.by_ref() {
        *digit = b'0' + u8::try_from(length % 10).unwrap_or_default();
        length /= 10;
        if length == 0 {
            break;
        }
    }
    let first = places.next().map_or(0, |(place, first)| {
        *first = kind;
        place
    });
    out.put_slice(line.get(first..).unwrap_or_default());
}

fn string(out: &mut BytesMut, kind: u8, format: &[u8], text: &[u8]) {
    length_line(out, kind, format.len() + text.len());
    out.reserve(format.len() + text.len() + 2);
    if !format.is_empty() {
        out.put_slice(format);
    }
    out.put_slice(text);
    out.put_slice(b"\r\n");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lengths_are_decimal() {
        for length in [0, 9, 10, 99, 100, 65_536, usize::MAX] {
            let mut out = BytesMut::new();
            length_line(&mut out, b'$', length);
            assert_eq!(out, format!("${length}\r\n"));
        }
    }

    #[test]
    fn each_version_has_its_own_bytes() {
        let scores = Reply::Pairs(vec![(Reply::text("a"), Reply::Double(1.5))]);
        let info = Reply::Map(vec![(Reply::text("a"), Reply::Set(vec![Reply::Integer(-1)]))]);
        for (reply, second, third) in [
            (Reply::OK, "+OK\r\n", "+OK\r\n"),
            (Reply::error("ERR two\r\nlines"), "-ERR two  lines\r\n", "-ERR two  lines\r\n"),
            (Reply::Nil, "$-1\r\n", "_\r\n"),
            (Reply::NilArray, "*-1\r\n", "_\r\n"),
            (scores, "*2\r\n$1\r\na\r\n$3\r\n1.5\r\n", "*1\r\n*2\r\n$1\r\na\r\n,1.5\r\n"),
            (info, "*2\r\n$1\r\na\r\n*1\r\n:-1\r\n", "%1\r\n$1\r\na\r\n~1\r\n:-1\r\n"),
            (Reply::Verbatim("a:1".into()), "$3\r\na:1\r\n", "=7\r\ntxt:a:1\r\n"),
        ] {
            for (protocol, expected) in [(Protocol::Resp2, second), (Protocol::Resp3, third)] {
                let mut out = BytesMut::new();
                reply.encode(protocol, &mut out);
                assert_eq!(out, expected.as_bytes(), "{reply:?}");
            }
        }
    }
}
