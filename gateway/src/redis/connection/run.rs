//! Runs the commands that a connection has collected, each group under a [`Budget`].
//! A pipeline that exceeds it runs in smaller groups, whose replies are sent before the next one starts.

use std::io;

use tokio::time::Instant;

use super::bind::Group;
use super::{Connection, Wire};
use crate::limits::budget::Budget;
use crate::redis::commands::ranges::Range;
use crate::redis::exec::call::Call;
use crate::redis::exec::execute::not_executed;
use crate::redis::protocol::reply::Reply;

impl Connection {
    /// Runs what has come, and puts its replies into the output.
    pub(super) async fn flush(&mut self, wire: &mut Wire) -> io::Result<()> {
        let (mut calls, mut replies) = (std::mem::take(&mut self.calls), std::mem::take(&mut self.replies));
        self.call_bytes = 0;
        calls.last().into_iter().for_each(|last| self.session.show(last.command.name));
        let (mut at_once, mut outcomes) = (calls.len(), Vec::new().into_iter());
        for reply in replies.drain(..) {
            if reply.is_none() && outcomes.len() == 0 {
                if self.output.is_full() {
                    self.send(wire).await?;
                }
                let started = Instant::now();
                let mut group = self.run_some(&mut calls, &mut at_once).await;
                self.observe(started);
                // The last command of a group fails if the group, or any part of it, was not served.
                if group.last().is_some_and(Reply::ends_pipeline) {
                    self.fail_pipeline(wire);
                    group.extend(calls.drain(..).map(|_| not_executed()));
                }
                outcomes = group.into_iter();
            }
            let mut reply = reply.or_else(|| outcomes.next()).unwrap_or(Reply::Nil);
            if let Some(error) = self.pipeline.note_reply(&reply)
                && !self.may_be_resent(&reply, wire).await
            {
                reply = self.keep_from_repeating(error, calls.is_empty());
            }
            if matches!(reply, Reply::Error(_) | Reply::OverBudget | Reply::HistoryEnded) {
                self.shared.gateway.metrics().redis_errors.inc();
            }
            self.output.push(reply, self.session.protocol);
        }
        (self.calls, self.replies) = (calls, replies);
        if self.output.is_full() {
            self.send(wire).await?;
        }
        Ok(())
    }

    /// Records the latency of commands that have gone to the cluster together.
    pub(super) fn observe(&self, started: Instant) {
        self.shared.gateway.metrics().redis_seconds.observe(started.elapsed().as_secs_f64());
    }

    /// Runs and removes the first of `calls`: `at_once` of them, which is lowered until they fit the budget.
    async fn run_some(&mut self, calls: &mut Vec<Call>, at_once: &mut usize) -> Vec<Reply> {
        loop {
            let count = (*at_once).min(calls.len());
            let replies = match self.run_group(calls.get_mut(..count).unwrap_or_default(), Group::Pipeline).await {
                Ok(replies) if count > 1 && replies.iter().all(|reply| *reply == Reply::OverBudget) => {
                    *at_once = count.div_ceil(4);
                    continue;
                }
                // Those that only read need no database to be created.
                Err(refused) if count > 1 && !refused.ends_pipeline() => {
                    *at_once = 1;
                    continue;
                }
                outcome => outcome.unwrap_or_else(|failed| vec![failed]),
            };
            self.pipeline.note_outcomes(calls, &replies);
            calls.drain(..replies.len().min(count));
            return replies;
        }
    }

    pub(super) async fn run_range(&self, range: Range, call: &Call) -> Reply {
        let writes = matches!(range, Range::FlushDb | Range::FlushAll | Range::Scripts(_));
        let budget = if writes { Budget::without_deadline() } else { Budget::new() };
        let running = async {
            let reply = self.shared.run_range(range, call).await?;
            reply.count(&mut Budget::held()).await.map(|()| reply)
        };
        let started = Instant::now();
        let reply = budget.run(running).await;
        self.observe(started);
        reply.unwrap_or_else(|error| self.shared.failed(&error))
    }
}
