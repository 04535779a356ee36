//! The background tasks of a node, which run until it shuts down.
//! They are cancelled at their next `await`, so each must be safe to interrupt there.

use tokio::task::JoinHandle;

/// Tasks that are stopped together. Dropping this leaves them running.
#[derive(Debug, Default)]
pub(super) struct Tasks(Vec<JoinHandle<()>>);

impl Tasks {
    /// Runs `task` until [`Tasks::stop`].
    pub(super) fn spawn(&mut self, task: impl Future<Output = ()> + Send + 'static) {
        self.0.push(tokio::spawn(task));
    }

    /// Cancels all tasks without waiting for them.
    pub(super) fn stop(self) {
        self.0.iter().for_each(JoinHandle::abort);
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::mpsc;

    use super::*;

    #[tokio::test]
    async fn every_task_runs_until_it_is_stopped() {
        let (sender, mut running) = mpsc::unbounded_channel();
        let mut tasks = Tasks::default();
        for sender in [sender.clone(), sender] {
            tasks.spawn(async move {
                sender.send(()).unwrap();
                std::future::pending().await
            });
        }
        assert_eq!([running.recv().await, running.recv().await], [Some(()); 2]);
        assert!(!running.is_closed());
        tasks.stop();
        assert_eq!(running.recv().await, None);
    }
}
