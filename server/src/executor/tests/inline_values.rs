//! Longer values lie within their records only once no node of release 0.3 can read them.
//! Release 0.3 takes a record with more than 255 bytes of value for damage.

use nokv_engine::Cf;
use nokv_proto::version::Version;

use super::in_memory_locks::with_oracle;
use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn longer_values_are_inline_from_cluster_version_0_4() {
    let (rig, _) = with_oracle(ExecutorOptions::default()).await;
    for (minor, is_apart) in [(3, true), (4, false)] {
        rig.raftstore.cluster_version().assume(Version::new(0, minor));
        for (commit_by, bytes) in [(CommitBy::OnePhase, 2_048), (CommitBy::Async { secondaries: Vec::new() }, 512)] {
            let mut command = Prewrite { commit_by, ..prewrite(&[&format!("k{minor}-{bytes}")], 10) };
            command.mutations[0].op = MutationOp::Put(vec![7; bytes].into());
            let apart = command.mutations[0].key.append_ts(command.start_ts);
            assert!(rig.executor.prewrite(&context(1), command, Timestamp::ZERO).await.unwrap().errors.is_empty());
            assert_eq!(rig.raftstore.engine().get(Cf::Default, &apart).unwrap().is_some(), is_apart, "{bytes} bytes");
        }
    }
}
