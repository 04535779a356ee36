//! A backup location whose calls take time, so that jobs interleave and are killed between any two of them.
//! A write that has begun takes effect even if its caller is gone, as on a disk or in S3.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use nokv_backup::{Listing, Locations, MemoryTarget, Result, Target};
use parking_lot::Mutex;
use tokio::time::sleep;

use crate::random::Random;
use crate::world::World;

#[derive(Debug)]
struct SlowTarget {
    files: MemoryTarget,
    random: Mutex<Random>,
}

/// To be called before the nodes start.
pub(super) fn install(world: &World) {
    let target: Arc<dyn Target> = Arc::new(SlowTarget { files: world.backup_target(), random: world.random().into() });
    let location = "file:///backups".parse().expect("a valid constant");
    world.tuning.lock().backup.locations = Locations::new(vec![(location, target)], None);
}

impl SlowTarget {
    fn call<T, F>(&self, name: &str, call: impl FnOnce(MemoryTarget, String) -> F) -> BoxFuture<'static, T>
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        let (mut random, called) = (self.random.lock(), call(self.files.clone(), name.to_owned()));
        let delay = if random.chance(30) { random.millis(0, 200) } else { random.millis(0, 5) };
        let delayed = async move {
            sleep(delay).await;
            called.await
        };
        Box::pin(async move { tokio::spawn(delayed).await.expect("nobody aborts it") })
    }
}

impl Target for SlowTarget {
    fn put<'a>(&'a self, name: &'a str, content: Bytes) -> BoxFuture<'a, Result<()>> {
        self.call(name, |files, name| async move { files.put(&name, content).await })
    }

    fn get<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Bytes>> {
        self.call(name, |files, name| async move { files.get(&name).await })
    }

    fn list<'a>(&'a self, folder: &'a str) -> BoxFuture<'a, Result<Listing>> {
        self.call(folder, |files, folder| async move { files.list(&folder).await })
    }

    fn delete<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<()>> {
        self.call(name, |files, name| async move { files.delete(&name).await })
    }
}
