//! Fixed times that tests of processes shorten through the environment. They are not settings: some are safe only
//! when all processes of a cluster agree. Builds without debug assertions ignore the variables.

use std::time::Duration;

/// `default`, or the milliseconds in the environment variable `name` if they are fewer.
pub fn shortened(name: &str, default: Duration) -> Duration {
    let given = std::env::var(name).ok().filter(|_| cfg!(debug_assertions));
    given.and_then(|ms| ms.parse().ok()).map_or(default, |ms| default.min(Duration::from_millis(ms)))
}
