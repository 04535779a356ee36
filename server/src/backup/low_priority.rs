//! Runs the reading and compressing of a backup file at a lower CPU priority than requests.
//! Each piece of work gets a thread of its own, because an unprivileged thread cannot raise its priority again.

use std::io;

/// Added to the nice value. It leaves about a tenth of a busy core, so a backup also finishes on a saturated node.
#[cfg(target_os = "linux")]
const NICENESS: i32 = 10;

/// Runs `work`, which continues if the future is dropped.
pub(super) async fn run<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> io::Result<T> {
    let (done, result) = tokio::sync::oneshot::channel();
    std::thread::Builder::new().name("nokv-backup".to_owned()).spawn(move || {
        // Elsewhere the nice value belongs to the whole process.
        #[cfg(target_os = "linux")]
        #[allow(unsafe_code)]
        // SAFETY: the call takes no pointer. If it fails, the thread keeps its priority.
        unsafe {
            libc::nice(NICENESS);
        }
        drop(done.send(work()));
    })?;
    result.await.map_err(io::Error::other)
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use super::*;

    fn nice_value() -> i32 {
        let stat = std::fs::read_to_string("/proc/thread-self/stat").unwrap();
        stat.rsplit_once(')').unwrap().1.split_whitespace().nth(16).unwrap().parse().unwrap()
    }

    #[tokio::test]
    async fn only_the_work_runs_at_the_lower_priority() {
        let before = nice_value();
        assert_eq!(run(nice_value).await.unwrap(), (before + NICENESS).min(19));
        assert_eq!(nice_value(), before);
    }
}
