//! Redis users: single commands, pipelines of reads, `MULTI`, `WATCH` and scripts, on any gateway.
//! Each database has its own history. Users move on to the next one when a history has many unknown outcomes.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;

use super::commands::{READ_ALL, command, is_on_database, writes};
use super::connection::Connection;
use super::history::{Call, History, Outcome};
use super::{Gateways, think};
use crate::checkers::redis::{Command, Commands, Reply};
use crate::random::Random;

/// Elements of the list that is copied while others write it.
const LONG_LIST: u64 = 60;

#[derive(Debug, Default)]
pub(super) struct Databases([History<Commands>; 16]);

impl Databases {
    /// The number of a database to use: mostly the first that is usable, sometimes the second.
    fn choose(&self, random: &mut Random) -> Option<usize> {
        let mut usable = self.0.iter().enumerate().filter(|(_, history)| !history.has_many_unknown());
        usable.nth(usize::from(random.chance(100))).map(|(number, _)| number)
    }

    pub(super) fn judge(&self) -> Result<(), String> {
        let mut histories = self.0.iter().enumerate();
        histories.try_for_each(|(number, history)| history.check().map_err(|text| format!("database {number}: {text}")))
    }
}

fn first_error(replies: &[Reply]) -> Option<&str> {
    replies.iter().find_map(|reply| match reply {
        Reply::Error(text) => Some(text.as_str()),
        Reply::Array(replies) => first_error(replies),
        _ => None,
    })
}

impl Gateways {
    pub(super) async fn use_redis(self: Arc<Self>, mut random: Random) {
        let mut connection = Connection::open(self.some_host(&mut random).await);
        while let Some(database) = self.databases.choose(&mut random).filter(|_| !self.is_stopping()) {
            if connection.host.is_dead() || random.chance(30) {
                connection = Connection::open(self.some_host(&mut random).await);
            }
            if self.select(&mut connection, database).await {
                match random.below(200) {
                    0 => self.flush_all(&mut connection).await,
                    1..25 => {
                        let commands = (0..random.between(2, 4)).map(|_| self.some_command(true, &mut random));
                        self.transact(&mut connection, None, commands.collect()).await;
                    }
                    25..35 => self.watch(&mut connection, &mut random).await,
                    35..55 => self.read_in_crowd(&connection, &mut random).await,
                    _ => drop(self.run(&mut connection, self.some_command(false, &mut random)).await),
                }
            }
            think(&mut random).await;
        }
    }

    /// Sends commands, and tells by the code of an error whether they may have had an effect.
    async fn send(&self, connection: &mut Connection, call: Call, commands: &[Command]) -> Outcome<Vec<Reply>> {
        let (gateway, database) = (connection.host.number, connection.database);
        self.world.note(format_args!("gateway {gateway}: database {database}: {commands:?}"));
        let Some(replies) = connection.send(commands).await else {
            if !connection.host.is_dead() {
                self.world.violate("gateways reply to every command", format!("{commands:?}"));
            }
            return Outcome::Unknown;
        };
        self.world.note(format_args!("gateway {gateway}: database {database}: {commands:?}: {replies:?}"));
        let Some(error) = first_error(&replies) else { return Outcome::Done(replies) };
        let code = error.trim_start_matches("NORESEND ").split(' ').next().unwrap_or_default();
        self.expect_failure(call, ["TRYAGAIN", "UNDETERMINED"].contains(&code), format_args!("{commands:?}: {error}"));
        if code == "UNDETERMINED" { Outcome::Unknown } else { Outcome::Refused }
    }

    fn record_commands(&self, database: usize, call: Call, commands: Vec<Command>, outcome: Outcome<Vec<Reply>>) {
        let Some(history) = self.databases.0.get(database) else { return };
        let writes = commands.iter().any(writes);
        self.record(history, (call, writes), outcome, |replies, now| Commands { commands, replies, now });
    }

    async fn select(&self, connection: &mut Connection, database: usize) -> bool {
        let select = [command(&format!("SELECT {database}"))];
        if connection.database != database
            && matches!(self.send(connection, self.call(), &select).await, Outcome::Done(_))
        {
            connection.database = database;
        }
        connection.database == database
    }

    /// Runs one command; true if it was served.
    async fn run(&self, connection: &mut Connection, command: Command) -> bool {
        let (call, commands) = (self.call(), vec![command]);
        let mut outcome = self.send(connection, call, &commands).await;
        // A blocking command also times out while the cluster is unavailable, so nil does not prove an empty list.
        let is_blocking = commands.iter().any(|command| command.first().is_some_and(|name| name == "BRPOP"));
        let is_nil = matches!(&outcome, Outcome::Done(replies) if replies[..] == [Reply::Nil]);
        if is_blocking && is_nil && !self.scenario.is_still() {
            outcome = Outcome::Refused;
        }
        let is_done = matches!(outcome, Outcome::Done(_));
        self.record_commands(connection.database, call, commands, outcome);
        is_done
    }

    /// Sends reads on several connections to one gateway at once, so that they share rounds. A pipeline of reads has
    /// one snapshot, so it is recorded as one operation, which also checks its order.
    async fn read_in_crowd(&self, beside: &Connection, random: &mut Random) {
        let read = |random: &mut Random| {
            let mut commands = std::iter::repeat_with(|| self.some_command(true, random));
            commands.find(|command| !writes(command) && !is_on_database(command))
        };
        let mut pipelines: Vec<Vec<Command>> = Vec::new();
        for length in [1, 1, random.between(1, 4)] {
            pipelines.push((0..length).filter_map(|_| read(random)).collect());
        }
        pipelines.extend(pipelines.first().cloned());
        let readers = pipelines.into_iter().map(async |commands| {
            let mut connection = Connection::open(beside.host.clone());
            if self.select(&mut connection, beside.database).await {
                let call = self.call();
                let outcome = self.send(&mut connection, call, &commands).await;
                self.record_commands(connection.database, call, commands, outcome);
            }
        });
        join_all(readers).await;
    }

    /// `FLUSHALL` is an operation on each database.
    async fn flush_all(&self, connection: &mut Connection) {
        let (call, commands) = (self.call(), vec![command("FLUSHALL")]);
        let outcome = self.send(connection, call, &commands).await;
        for database in 0..self.databases.0.len() {
            self.record_commands(database, call, commands.clone(), outcome.clone());
        }
    }

    /// Runs commands in `MULTI`. A read of a watched key must give the same reply at the moment of the transaction.
    async fn transact(&self, connection: &mut Connection, watched: Option<(Command, Reply)>, commands: Vec<Command>) {
        let call = self.call();
        let request = [vec![command("MULTI")], commands.clone(), vec![command("EXEC")]].concat();
        let (read, seen) = watched.unzip();
        let outcome = match self.send(connection, call, &request).await {
            Outcome::Done(mut replies) => match replies.pop() {
                Some(Reply::Array(replies)) => Outcome::Done(seen.into_iter().chain(replies).collect()),
                Some(Reply::Nil) if read.is_some() => return,
                other => Outcome::Done(other.into_iter().collect()),
            },
            failed => failed,
        };
        self.record_commands(connection.database, call, read.into_iter().chain(commands).collect(), outcome);
    }

    /// Writes one string if the other one has not changed.
    async fn watch(&self, connection: &mut Connection, random: &mut Random) {
        let (watched, written) = (random.below(2), random.below(2));
        let read = command(&format!("GET string:{watched}"));
        let request = [read.clone(), command(&format!("WATCH string:{watched}")), read.clone()];
        // An absent key that is created and deleted again counts as unchanged, so the key must have existed at the
        // `WATCH`. It did if both reads return the same value, since no value is written twice.
        if let Outcome::Done(mut replies) = self.send(connection, self.call(), &request).await
            && let Some(seen @ Reply::Text(_)) = replies.pop()
            && replies.first() == Some(&seen)
        {
            think(random).await;
            let write = command(&format!("SET string:{written} {}", self.next_id()));
            self.transact(connection, Some((read, seen)), vec![write]).await;
        }
        self.send(connection, self.call(), &[command("UNWATCH")]).await;
    }

    pub(super) async fn fill_long_list(&self, random: &mut Random) {
        let push = command("LPUSH jobs").into_iter().chain((0..LONG_LIST).map(|job| job.to_string()));
        self.run(&mut Connection::open(self.some_host(random).await), push.collect()).await;
    }

    /// Repeats one command on the gateway at `place`, which is never killed.
    pub(super) async fn contend(self: Arc<Self>, text: &str, place: usize) {
        let Some(host) = self.hosts.lock().get(place).cloned() else { return };
        let (mut connection, mut random) = (Connection::open(host), self.world.random());
        while !self.is_stopping() {
            self.run(&mut connection, command(text)).await;
            tokio::time::sleep(if place == 0 { Duration::from_millis(500) } else { random.millis(5, 30) }).await;
        }
    }

    /// Reads all keys of all databases that were used.
    pub(super) async fn read_databases(&self, random: &mut Random) {
        let mut connection = Connection::open(self.some_host(random).await);
        for (database, _) in self.databases.0.iter().enumerate().filter(|(_, history)| !history.is_empty()) {
            for read in READ_ALL {
                while !(self.select(&mut connection, database).await && self.run(&mut connection, command(read)).await)
                {
                    think(random).await;
                }
            }
        }
    }
}
