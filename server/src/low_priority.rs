//! Work at a lower CPU priority than requests: long reads, and the reading and compressing of backup files.
//! It has threads of its own, because an unprivileged thread cannot raise its priority again.

use std::io;

/// Added to the nice value. It leaves about a tenth of a busy core, so a backup also finishes on a saturated node.
const NICENESS: i32 = 10;

/// Runs `work` of a backup on a new thread. It continues if the future is dropped.
pub(crate) async fn run<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> io::Result<T> {
    let (done, result) = tokio::sync::oneshot::channel();
    std::thread::Builder::new().name("nokv-backup".to_owned()).spawn(move || {
        lower_priority(NICENESS);
        drop(done.send(work()));
    })?;
    result.await.map_err(io::Error::other)
}

/// Adds to the nice value of this thread, and returns the new one.
fn lower_priority(niceness: i32) -> i32 {
    // Elsewhere the nice value belongs to the whole process.
    if !cfg!(target_os = "linux") {
        return 0;
    }
    #[allow(unsafe_code)]
    // SAFETY: the call takes no pointer. If it fails, the thread keeps its priority.
    unsafe {
        libc::nice(niceness)
    }
}

/// Lowers the priority of a thread that yields often, and gives it the shortest time slice. Recent kernels charge a
/// thread that yields for the rest of its slice: with the default one, it would get 2% of a busy core.
#[cfg(target_os = "linux")]
pub(crate) fn give_way(niceness: i32) {
    let attributes = libc::sched_attr {
        size: size_of::<libc::sched_attr>() as u32,
        sched_policy: 0,
        sched_flags: libc::SCHED_FLAG_KEEP_POLICY as u64,
        sched_nice: lower_priority(niceness),
        sched_priority: 0,
        // Nanoseconds; ignored before Linux 6.12.
        sched_runtime: 100_000,
        sched_deadline: 0,
        sched_period: 0,
    };
    #[allow(unsafe_code)]
    // SAFETY: the kernel reads `size` bytes of `attributes`, which outlives the call. If it fails, nothing changes.
    unsafe {
        libc::syscall(libc::SYS_sched_setattr, 0, &raw const attributes, 0);
    }
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn give_way(_niceness: i32) {}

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

    #[test]
    fn a_thread_that_gives_way_has_the_lower_priority() {
        let lowered = std::thread::spawn(|| {
            give_way(5);
            nice_value()
        });
        assert_eq!(lowered.join().unwrap(), (nice_value() + 5).min(19));
    }
}
