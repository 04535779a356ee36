//! The background tasks of a node, which run until it shuts down.
//! They are cancelled at their next `await`, so each must be safe to interrupt there.

use nokv_server::node::{Task, Until};
use tokio::task::JoinHandle;

/// The tasks of a node. Dropping this leaves them running.
#[derive(Debug, Default)]
pub(super) struct Tasks(Vec<(Until, JoinHandle<()>)>);

impl Tasks {
    /// Runs the tasks of the assembly.
    pub(super) fn start(tasks: impl IntoIterator<Item = Task>) -> Self {
        Self(tasks.into_iter().map(|task| (task.until, tokio::spawn(task.work))).collect())
    }

    /// Runs a task that looks after the machine, until shutdown begins.
    pub(super) fn spawn(&mut self, task: impl Future<Output = ()> + Send + 'static) {
        self.0.push((Until::Shutdown, tokio::spawn(task)));
    }

    /// Cancels the tasks that run until `now`, without waiting for them.
    pub(super) fn stop(&self, now: Until) {
        self.0.iter().filter(|(until, _)| *until == now).for_each(|(_, task)| task.abort());
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::mpsc;

    use super::*;

    #[tokio::test]
    async fn every_task_runs_until_it_is_stopped() {
        let (sender, mut running) = mpsc::unbounded_channel();
        let (mut ask, asked) = tokio::sync::oneshot::channel::<()>();
        let work = Box::pin(async { asked.await.unwrap() });
        let mut tasks = Tasks::start([Task { name: "late", until: Until::Drained, work }]);
        for sender in [sender.clone(), sender] {
            tasks.spawn(async move {
                sender.send(()).unwrap();
                std::future::pending().await
            });
        }
        assert_eq!([running.recv().await, running.recv().await], [Some(()); 2]);
        assert!(!running.is_closed());
        tasks.stop(Until::Shutdown);
        assert_eq!(running.recv().await, None);
        assert!(!ask.is_closed());
        tasks.stop(Until::Drained);
        ask.closed().await;
    }
}
