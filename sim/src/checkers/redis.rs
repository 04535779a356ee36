//! A model of one Redis database, for the commands that the simulator sends. It shares no code with the gateway.
//! A key has one type throughout, and arguments are valid: errors are left to the differential test.

use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;

use super::expiring::{Entries, Entry, Window, outcomes};
use super::linearizable::Step;

/// A script that sets its slot if it finds no slot: it has write skew unless its range is validated.
pub const CLAIM_SLOT: &str =
    "if #redis.call('KEYS', 'slot:*') > 0 then return 0 end redis.call('SET', KEYS[1], ARGV[1]) return 1";
/// A script that moves the last element of a list into a string.
pub const TAKE_JOB: &str =
    "local job = redis.call('RPOP', KEYS[1]) if job then redis.call('SET', KEYS[2], job) end return job";

/// The name of a command, and its arguments.
pub type Command = Vec<String>;

/// A reply in RESP2.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// A null string or array.
    Nil,
    /// An integer.
    Integer(i64),
    /// A simple or bulk string.
    Text(String),
    /// An array.
    Array(Vec<Reply>),
    /// An error.
    Error(String),
}

/// Commands that take effect together.
#[derive(Clone, Debug)]
pub struct Commands {
    /// In order.
    pub commands: Vec<Command>,
    /// One for each command, if they are known.
    pub replies: Option<Vec<Reply>>,
    /// The cluster's time while they ran.
    pub now: Window,
}

/// The value of a key. Each type uses one field.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Value {
    text: Option<String>,
    list: VecDeque<String>,
    /// Fields of a hash, members of a set, or members of a sorted set with their scores.
    members: BTreeMap<String, String>,
}

impl Step for Commands {
    type State = Entries<Value>;

    fn apply(&self, state: &Self::State) -> Vec<Self::State> {
        outcomes(state, self.now, |entries| {
            let mut database = Database(entries);
            let run = |command: &Command| database.run(&command.iter().map(String::as_str).collect::<Vec<_>>());
            let replies: Vec<_> = self.commands.iter().map(run).collect();
            self.replies.as_ref().is_none_or(|seen| *seen == replies)
        })
    }
}

struct Database<'e>(&'e mut Entries<Value>);

fn text(text: Option<impl AsRef<str>>) -> Reply {
    text.map_or(Reply::Nil, |text| Reply::Text(text.as_ref().to_owned()))
}

fn texts(texts: impl IntoIterator<Item = impl AsRef<str>>) -> Reply {
    Reply::Array(texts.into_iter().map(Some).map(text).collect())
}

fn count(count: impl TryInto<i64>) -> Reply {
    Reply::Integer(count.try_into().unwrap_or(i64::MAX))
}

fn number(text: &str) -> i64 {
    text.parse().unwrap_or(0)
}

fn ok() -> Reply {
    text(Some("OK"))
}

/// The members of a sorted set with their scores, in order.
fn ranked(value: &Value) -> Vec<[String; 2]> {
    let mut ranked: Vec<_> = value.members.iter().map(|(member, score)| [member.clone(), score.clone()]).collect();
    ranked.sort_by_key(|[_, score]| number(score));
    ranked
}

impl Database<'_> {
    fn read<T>(&self, key: &str, read: impl FnOnce(&Value) -> T) -> T {
        read(self.0.get(key).map_or(&Value::default(), |entry| &entry.value))
    }

    /// Changes a value and keeps its time to live. An empty collection is deleted.
    fn change<T>(&mut self, key: &str, change: impl FnOnce(&mut Value) -> T) -> T {
        let mut entry =
            self.0.remove(key).map_or(Entry { value: Value::default(), expires: None }, Rc::unwrap_or_clone);
        let result = change(&mut entry.value);
        if entry.value != Value::default() {
            self.0.insert(key.to_owned(), Rc::new(entry));
        }
        result
    }

    fn set(&mut self, key: &str, text: &str) {
        self.0.remove(key);
        self.change(key, |value| value.text = Some(text.to_owned()));
    }

    /// Sets or removes the end of a key; returns the one that it had, if the key exists.
    fn expire(&mut self, key: &str, at_ms: Option<&str>) -> Option<Option<Window>> {
        let expires = at_ms.and_then(|ms| ms.parse().ok()).map(|ms| Window { earliest_ms: ms, latest_ms: ms });
        self.0.get_mut(key).map(|entry| std::mem::replace(&mut Rc::make_mut(entry).expires, expires))
    }

    fn run(&mut self, command: &[&str]) -> Reply {
        let reply = self.on_keys(command).or_else(|| self.on_strings(command)).or_else(|| self.on_lists(command));
        reply.or_else(|| self.on_members(command)).unwrap_or_else(|| Reply::Error("not in the model".to_owned()))
    }

    fn on_keys(&mut self, command: &[&str]) -> Option<Reply> {
        Some(match *command {
            ["DEL", ref keys @ ..] => count(keys.iter().filter_map(|key| self.0.remove(*key)).count()),
            ["KEYS", "*"] => texts(self.0.keys()),
            ["DBSIZE"] => count(self.0.len()),
            ["FLUSHDB" | "FLUSHALL", ..] => {
                self.0.clear();
                ok()
            }
            ["COPY", from, to, "REPLACE"] => {
                let copied = self.0.get(from).cloned().map(|entry| self.0.insert(to.to_owned(), entry));
                count(copied.is_some())
            }
            ["PEXPIREAT", key, at_ms] => count(self.expire(key, Some(at_ms)).is_some()),
            ["PERSIST", key] => count(self.expire(key, None).flatten().is_some()),
            ["PEXPIRETIME", key] => match self.0.get(key) {
                Some(entry) => entry.expires.map_or(count(-1), |expires| count(expires.latest_ms)),
                None => count(-2),
            },
            ["EVAL", CLAIM_SLOT, "1", slot, owner] => {
                let is_free = !self.0.keys().any(|key| key.starts_with("slot:"));
                if is_free {
                    self.set(slot, owner);
                }
                count(is_free)
            }
            ["EVAL", TAKE_JOB, "2", list, key] => {
                let job = self.change(list, |value| value.list.pop_back());
                text(job.inspect(|job| self.set(key, job)))
            }
            _ => return None,
        })
    }

    fn on_strings(&mut self, command: &[&str]) -> Option<Reply> {
        Some(match *command {
            ["GET", key] => self.read(key, |value| text(value.text.as_ref())),
            ["MGET", ref keys @ ..] => Reply::Array(keys.iter().map(|key| self.run(&["GET", key])).collect()),
            ["SET", key, _, "NX"] if self.0.contains_key(key) => Reply::Nil,
            ["SET", key, value, "PXAT", at_ms] => {
                self.set(key, value);
                self.expire(key, Some(at_ms));
                ok()
            }
            ["SET", key, value] | ["SET", key, value, "NX"] => {
                self.set(key, value);
                ok()
            }
            ["MSET", ref pairs @ ..] => {
                pairs.as_chunks().0.iter().for_each(|[key, value]| self.set(key, value));
                ok()
            }
            ["INCRBY", key, by] => self.change(key, |value| {
                let sum = value.text.as_deref().map_or(0, number) + number(by);
                value.text = Some(sum.to_string());
                count(sum)
            }),
            _ => return None,
        })
    }

    fn on_lists(&mut self, command: &[&str]) -> Option<Reply> {
        Some(match *command {
            ["LPUSH", key, ref elements @ ..] => self.change(key, |value| {
                elements.iter().for_each(|element| value.list.push_front((*element).to_owned()));
                count(value.list.len())
            }),
            ["LPOP", key] => text(self.change(key, |value| value.list.pop_front())),
            ["BRPOP", key, _] => {
                self.change(key, |value| value.list.pop_back()).map_or(Reply::Nil, |last| texts([key, &last]))
            }
            ["RPOPLPUSH", from, to] => {
                let last = self.change(from, |value| value.list.pop_back());
                text(last.inspect(|last| self.change(to, |value| value.list.push_front(last.clone()))))
            }
            ["LINDEX", key, "0"] => self.read(key, |value| text(value.list.front())),
            ["LINDEX", key, "-1"] => self.read(key, |value| text(value.list.back())),
            ["LLEN", key] => self.read(key, |value| count(value.list.len())),
            ["LRANGE", key, "0", "-1"] => self.read(key, |value| texts(&value.list)),
            ["LTRIM", key, "0", last] => {
                self.change(key, |value| value.list.truncate(last.parse().unwrap_or(0) + 1));
                ok()
            }
            _ => return None,
        })
    }

    fn on_members(&mut self, command: &[&str]) -> Option<Reply> {
        Some(match *command {
            ["HSET", key, member, with] | ["ZADD", key, with, member] => {
                count(self.change(key, |value| value.members.insert(member.to_owned(), with.to_owned())).is_none())
            }
            ["SADD", key, member] => self.run(&["HSET", key, member, ""]),
            ["HDEL" | "SREM" | "ZREM", key, member] => {
                count(self.change(key, |value| value.members.remove(member)).is_some())
            }
            ["HGET" | "ZSCORE", key, member] => self.read(key, |value| text(value.members.get(member))),
            ["SISMEMBER", key, member] => self.read(key, |value| count(value.members.contains_key(member))),
            ["HLEN" | "SCARD" | "ZCARD", key] => self.read(key, |value| count(value.members.len())),
            ["HGETALL", key] => self.read(key, |value| texts(value.members.iter().flat_map(<[&String; 2]>::from))),
            ["SMEMBERS", key] => self.read(key, |value| texts(value.members.keys())),
            ["SMOVE", from, to, member] => {
                let moved = self.run(&["SREM", from, member]);
                if moved == count(1) {
                    self.run(&["SADD", to, member]);
                }
                moved
            }
            ["ZRANGE", key, "0", "-1", "WITHSCORES"] => texts(self.read(key, ranked).concat()),
            ["ZPOPMIN", key] => self.change(key, |value| {
                let first = ranked(value).into_iter().next();
                texts(first.inspect(|[member, _]| drop(value.members.remove(member))).into_iter().flatten())
            }),
            _ => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::linearizable::{Operation, check};
    use super::*;

    /// Whether commands with these replies, calls and returns are linearizable.
    fn holds(history: &[(&[&str], Reply, u64, u64)]) -> bool {
        let operation = |(words, reply, called, returned): &(&[&str], Reply, u64, u64)| {
            let commands = vec![words.iter().map(|word| (*word).to_owned()).collect()];
            let now = Window { earliest_ms: *called, latest_ms: *returned };
            let step = Commands { commands, replies: Some(vec![reply.clone()]), now };
            Operation { step, called: *called, returned: Some(*returned) }
        };
        check(&history.iter().map(operation).collect::<Vec<_>>()).is_ok()
    }

    #[test]
    fn a_ring_is_never_empty() {
        let ring = |last| {
            holds(&[
                (&["LPUSH", "ring", "a", "b"], count(2), 1, 2),
                (&["RPOPLPUSH", "ring", "ring"], text(Some("a")), 3, 6),
                (&["LINDEX", "ring", "-1"], text(last), 4, 5),
            ])
        };
        assert!(ring(Some("a")) && ring(Some("b")) && !ring(None));
    }

    #[test]
    fn one_of_two_scripts_gets_a_slot() {
        let claims = |second| {
            holds(&[
                (&["EVAL", CLAIM_SLOT, "1", "slot:0", "a"], count(1), 1, 3),
                (&["EVAL", CLAIM_SLOT, "1", "slot:1", "b"], count(second), 2, 4),
            ])
        };
        assert!(claims(0) && !claims(1));
    }

    #[test]
    fn a_write_after_a_flush_stays_until_it_expires() {
        let read = |value, at| {
            holds(&[
                (&["FLUSHDB", "ASYNC"], ok(), 1, 2),
                (&["SET", "key", "a", "PXAT", "10"], ok(), 3, 4),
                (&["GET", "key"], text(value), at, at + 1),
            ])
        };
        assert!(read(Some("a"), 5) && !read(None, 5) && read(None, 10) && !read(Some("a"), 10));
    }
}
