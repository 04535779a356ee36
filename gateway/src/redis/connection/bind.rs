//! Binds commands to their databases just before they run, and runs them again if that turns out to be outdated:
//! the cluster has begun another history, or a database that they read as absent has been created.

use nokv_spaces::Database;

use super::Connection;
use super::multi::Watched;
use super::serve::Shared;
use crate::limits::budget::Budget;
use crate::redis::commands::ranges::Range;
use crate::redis::exec::call::Call;
use crate::redis::protocol::reply::Reply;

/// How commands run.
pub(crate) enum Group<'w> {
    /// In order, with a reply for each.
    Pipeline,
    /// One command on a whole database.
    Range(Range),
    /// As a transaction, with one reply for all.
    Exec(&'w mut [Watched]),
}

impl Connection {
    /// Moves to the current history, if the connection's has ended. True if it has.
    pub(super) fn follow_history(&mut self) -> bool {
        let has_ended = self.shared.pin.has_ended();
        if has_ended {
            self.shared = self.shared.current();
            self.session.watched.iter_mut().for_each(Watched::invalidate);
        }
        has_ended
    }

    /// Runs `calls`. An error means that their databases could not be looked up or created, and nothing was written.
    pub(super) async fn run_group(&mut self, calls: &mut [Call], mut group: Group<'_>) -> Result<Vec<Reply>, Reply> {
        loop {
            if let (true, Group::Exec(watched)) = (self.follow_history(), &mut group) {
                watched.iter_mut().for_each(Watched::invalidate);
            }
            let outcome = self.run_once(calls, &mut group).await;
            let Some(outcome) = outcome.transpose() else { continue };
            let replies = outcome.as_ref().map_or_else(std::slice::from_ref, Vec::as_slice);
            if !(replies.iter().all(|reply| matches!(reply, Reply::HistoryEnded)) && self.shared.pin.has_ended()) {
                return outcome;
            }
        }
    }

    /// The same for one command.
    pub(crate) async fn run_single(&mut self, call: &mut Call, group: Group<'_>) -> Reply {
        let outcome = Box::pin(self.run_group(std::slice::from_mut(call), group)).await;
        outcome.map_or_else(|failed| failed, |mut replies| replies.pop().unwrap_or(Reply::Nil))
    }

    /// `None` if a database was created while it was read as absent.
    async fn run_once(&self, calls: &mut [Call], group: &mut Group<'_>) -> Result<Option<Vec<Reply>>, Reply> {
        let shared = &self.shared;
        shared.check_login().await?;
        let absent = shared.bind(calls, group).await.map_err(|error| shared.failed(&error))?;
        // The others are in boxes, so that the future of every pipeline stays small.
        let replies = match (group, &*calls) {
            (Group::Range(range), [call]) => vec![Box::pin(self.run_range(*range, call)).await],
            (Group::Exec(watched), calls) => vec![match Box::pin(shared.run_exactly(calls, watched)).await? {
                Some(replies) => Reply::Array(replies),
                None => Reply::NilArray,
            }],
            (_, calls) => Budget::new().run(shared.run(calls)).await,
        };
        if replies.last().is_some_and(Reply::ends_pipeline) {
            return Ok(Some(replies));
        }
        // No database is ever dropped, so one that is absent now was absent all the while.
        for number in absent {
            let found = Box::pin(shared.databases.find(shared.gateway.client(), number)).await;
            if found.map_err(|error| shared.failed(&error))? != shared.databases.absent() {
                return Ok(None);
            }
        }
        Ok(Some(replies))
    }
}

impl Shared {
    /// Sets the databases of commands and watched keys, and returns the numbers of those that are taken as absent.
    /// Commands that write cannot be repeated, so all databases of their group are created.
    async fn bind(&self, calls: &mut [Call], group: &mut Group<'_>) -> nokv_client::Result<Vec<usize>> {
        let writes = calls.iter().any(|call| call.command.writes());
        let (creates, watched): (bool, &mut [Watched]) = match group {
            // They do not use the selected database.
            Group::Range(Range::FlushAll | Range::Scripts(_)) => return Ok(Vec::new()),
            Group::Range(_) => (false, &mut []),
            Group::Pipeline => (writes, &mut []),
            Group::Exec(watched) => (writes, watched),
        };
        let mut absent = Vec::new();
        for call in calls {
            call.database = self.database(call.selected, creates, &mut absent).await?;
        }
        for watched in watched {
            watched.key.database = self.database(watched.selected, creates, &mut absent).await?;
        }
        Ok(absent)
    }

    async fn database(&self, number: usize, creates: bool, absent: &mut Vec<usize>) -> nokv_client::Result<Database> {
        let (databases, client) = (&self.databases, self.gateway.client());
        if creates {
            return databases.open(client, number).await;
        }
        let database = match databases.last_seen(number) {
            Some(database) => database,
            None => Box::pin(databases.find(client, number)).await?,
        };
        if database == databases.absent() && !absent.contains(&number) {
            absent.push(number);
        }
        Ok(database)
    }
}
