//! How a command is run: perhaps first without the right to it, or as a dry run, and then perhaps killed halfway, or
//! while a node restarts. Whenever it says that nothing has changed, that is checked.

use std::time::Duration;

use futures_util::future::{LocalBoxFuture, join};
use tokio::time::{sleep, timeout};
use tonic::{Code, Status};

use super::cluster::Reach;
use super::tally::Ending;
use super::{Fallible, Story, histories};
use crate::world::Loss;

/// Why a command has not succeeded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Failure {
    /// It says that it has changed nothing.
    Refused(String),
    /// It may have changed something.
    Unknown(String),
}

/// The id or timestamp that a command reports, or 1 for yes.
pub(super) type Outcome = Result<u64, Failure>;

/// One run of a command.
pub(super) struct Call {
    pub(super) addr: Reach,
    pub(super) peer: Reach,
    pub(super) is_dry: bool,
    pub(super) request_id: u64,
}

pub(super) type Command<'a> = &'a dyn Fn(Call) -> LocalBoxFuture<'a, Outcome>;

impl From<Status> for Failure {
    fn from(status: Status) -> Self {
        let refusals = [Code::FailedPrecondition, Code::PermissionDenied, Code::InvalidArgument, Code::NotFound];
        (if refusals.contains(&status.code()) && !histories::has_deleted(&status) {
            Self::Refused
        } else {
            Self::Unknown
        })(status.message().to_owned())
    }
}

impl Story {
    pub(super) fn call(&self, is_dry: bool) -> Call {
        Call {
            addr: self.addr().reach(),
            peer: self.peer().reach(),
            is_dry,
            request_id: self.addr().world.random().number() | 1,
        }
    }

    pub(super) fn count(&mut self, ending: Ending) {
        self.tally.count(self.step.name, ending);
    }

    /// Runs the command of the present step. After an interruption it is mostly run again; if that is refused, the
    /// outcome is unknown.
    pub(super) async fn attempt(&mut self, has_dry_run: bool, command: Command<'_>) -> Fallible<Outcome> {
        if self.random.chance(120) {
            let (before, call) = (self.configuration().await?, self.call(false));
            (if self.step.has_peer() && self.random.chance(500) { &call.peer } else { &call.addr }).link.restrict();
            let outcome = command(call).await;
            self.note(format_args!("without rights: {outcome:?}"));
            if outcome.is_ok() {
                return Ok(outcome);
            }
            self.expect_no_change(Ending::Denied, &before).await?;
        }
        if has_dry_run && histories::HAS_GUARDS && self.random.chance(250) {
            let before = self.configuration().await?;
            let outcome = command(self.call(true)).await;
            self.note(format_args!("dry run: {outcome:?}"));
            self.expect_no_change(if outcome.is_ok() { Ending::Previewed } else { Ending::Refused }, &before).await?;
        }
        let before = self.configuration().await?;
        let mut outcome =
            if self.random.chance(200) { self.interrupt(command).await } else { command(self.call(false)).await };
        self.note(format_args!("{outcome:?}"));
        if let Err(Failure::Unknown(_)) = outcome {
            self.count(Ending::Unknown);
            // What it has sent arrives.
            sleep(Duration::from_millis(300)).await;
            if self.random.chance(750) {
                let again = command(self.call(false)).await;
                self.note(format_args!("again: {again:?}"));
                outcome = again.or(outcome);
            }
        }
        match outcome {
            Ok(_) => self.count(Ending::Done),
            Err(Failure::Refused(_)) => self.expect_no_change(Ending::Refused, &before).await?,
            Err(Failure::Unknown(_)) => {}
        }
        Ok(outcome)
    }

    async fn interrupt(&mut self, command: Command<'_>) -> Outcome {
        let (running, mut random) = (command(self.call(false)), self.random.fork());
        let longest_ms = random.pick(&[20, 80, 400]).copied().unwrap_or(1);
        let after = random.millis(1, longest_ms);
        if random.chance(700) {
            return timeout(after, running).await.unwrap_or_else(|_| Err(Failure::Unknown("killed".to_owned())));
        }
        let data = &(if self.step.has_peer() && random.chance(500) { self.peer() } else { self.addr() }).world;
        let world = data.options.placement.as_ref().filter(|_| random.chance(500)).unwrap_or(data);
        let restart = async {
            sleep(after).await;
            random.pick(&world.nodes()).into_iter().for_each(|node| world.kill(node.store, Loss::Everything, None));
            sleep(random.millis(1, 200)).await;
            world.start_all();
        };
        join(running, restart).await.0
    }

    /// What only a command changes in placement's records.
    async fn configuration(&self) -> Fallible<Vec<String>> {
        let mut lines = Vec::new();
        for cluster in &self.clusters {
            let state = cluster.state().await?;
            let (it, log) = (state.replication(), state.log_backup().map(|task| task.target));
            let replication = (it.role(), it.link_id, it.peer_cluster_id, it.forced);
            lines.push(format!(
                "{:?}",
                (cluster.name, replication, state.backup_schedule(), log, histories::commanded(&state))
            ));
        }
        Ok(lines)
    }

    async fn expect_no_change(&mut self, ending: Ending, before: &[String]) -> Fallible {
        self.count(ending);
        let rule = if ending == Ending::Previewed { "a dry run changes nothing" } else { "a refusal changes nothing" };
        if let Some((after, before)) =
            self.configuration().await?.iter().zip(before).find(|(after, before)| after != before)
        {
            return Err(format!("{rule}: {before} has become {after}").into());
        }
        if self.is_recovering {
            return Ok(());
        }
        self.audit().await.map_err(|broken| format!("{rule}: {broken}").into())
    }
}
