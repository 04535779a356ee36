//! Binds commands to their databases just before they run, and runs them again if that turns out to be outdated:
//! the cluster has begun another history, or a database that they read as absent has been created.

use nokv_spaces::Database;

use super::Connection;
use super::multi::Watched;
use super::serve::Shared;
use crate::contention::Strategy;
use crate::limits::budget::Budget;
use crate::redis::commands::ranges::Range;
use crate::redis::exec::attempt::Attempt;
use crate::redis::exec::call::Call;
use crate::redis::exec::execute::not_executed;
use crate::redis::exec::transact::{Batch, Ran};
use crate::redis::protocol::reply::Reply;

const ACCOUNT_IN_DOUBT: &str =
    "UNDETERMINED the account may have been deleted during the command; authenticate and read before writing again";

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
            let is_denial = |text: &str| text.starts_with("NOPERM ") || text.starts_with("NOAUTH ");
            let is_denied = |reply: &Reply| matches!(reply, Reply::Error(text) if is_denial(text));
            if replies.iter().any(is_denied) && Box::pin(self.shared.has_gained_account()).await {
                // The library connects and logs in again.
                self.ends = true;
            }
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
        let mut absent = shared.bind(calls, group, false).await.map_err(|error| shared.failed(&error))?;
        // All but pipelines are in boxes, so that the future of every pipeline stays small.
        if !absent.is_empty() && !matches!(group, Group::Range(_)) && calls.iter().any(|call| call.command.writes()) {
            match Box::pin(Budget::new().run(shared.rehearse(calls, group))).await.map_err(|it| shared.failed(&it)) {
                Ok(Some(replies)) => return Ok(shared.are_absent(absent).await?.then_some(replies)),
                Err(failed) if failed.ends_pipeline() => return Err(failed),
                // Commands that write cannot be repeated, so all databases of their group are created.
                Ok(None) | Err(_) => {
                    absent = shared.bind(calls, group, true).await.map_err(|error| shared.failed(&error))?;
                }
            }
        }
        let mut replies = match (group, &*calls) {
            (Group::Range(range), [call]) => vec![Box::pin(self.run_range(*range, call)).await],
            (Group::Exec(watched), calls) => {
                vec![Box::pin(shared.run_exactly(calls, watched)).await?.into_exec_reply()]
            }
            (_, calls) => Budget::new().run(shared.run(calls)).await,
        };
        if calls.iter().any(|call| call.command.writes()) {
            shared.confirm_account(calls, &mut replies).await;
        }
        if replies.last().is_some_and(Reply::ends_pipeline) {
            return Ok(Some(replies));
        }
        Ok(shared.are_absent(absent).await?.then_some(replies))
    }
}

impl Shared {
    /// The deletion of an account waits only as long as a login is trusted. A write that ends later may be discarded
    /// with the account, so it is acknowledged only if the account still exists.
    ///
    /// Reads before such a write keep their replies. Those behind it fail, as behind any write with an unknown outcome.
    async fn confirm_account(&self, calls: &[Call], replies: &mut [Reply]) {
        // The one reply of a block stands for all its commands.
        let is_one = replies.len() == 1;
        let writes = |place: usize| is_one || calls.get(place).is_some_and(|call| call.command.writes());
        let first = replies.iter().enumerate().position(|(place, reply)| writes(place) && acknowledges(reply));
        let Some(first) = first else { return };
        if self.check_login().await.is_ok() {
            return;
        }
        for (place, reply) in replies.iter_mut().enumerate().skip(first) {
            if !writes(place) {
                *reply = not_executed();
            } else if acknowledges(reply) {
                *reply = Reply::error(ACCOUNT_IN_DOUBT);
            }
        }
    }

    /// No database is ever dropped, so one that is absent now was absent all the while.
    async fn are_absent(&self, numbers: Vec<usize>) -> Result<bool, Reply> {
        for number in numbers {
            let found = Box::pin(self.databases.find(self.gateway.client(), number)).await;
            if found.map_err(|error| self.failed(&error))? != self.databases.absent() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Runs commands without a commit. Returns the replies of their group if they have changed nothing.
    async fn rehearse(&self, calls: &[Call], group: &Group<'_>) -> nokv_client::Result<Option<Vec<Reply>>> {
        let mut attempt = Attempt::of_transaction(self, Strategy::default(), false).await?;
        attempt.is_rehearsal = true;
        let replies = match group {
            Group::Exec(watched) => match attempt.run_batch(Batch::block(calls, watched)).await? {
                Ran::All(replies) => vec![Reply::Array(replies)],
                discarded => return Ok(Some(vec![discarded.into_exec_reply()])),
            },
            _ => attempt.run(calls).await?,
        };
        Ok(attempt.view.changes().is_empty().then_some(replies))
    }

    /// Sets the databases of commands and watched keys, and returns the numbers of those that are taken as absent.
    async fn bind(&self, calls: &mut [Call], group: &mut Group<'_>, creates: bool) -> nokv_client::Result<Vec<usize>> {
        let watched: &mut [Watched] = match group {
            // They do not use the selected database.
            Group::Range(Range::FlushAll | Range::Scripts(_)) => return Ok(Vec::new()),
            Group::Range(_) | Group::Pipeline => &mut [],
            Group::Exec(watched) => watched,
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

/// False for errors, and for an `EXEC` or a blocking command that did nothing.
fn acknowledges(reply: &Reply) -> bool {
    !matches!(reply, Reply::Error(_) | Reply::OverBudget | Reply::HistoryEnded | Reply::NilArray)
}
