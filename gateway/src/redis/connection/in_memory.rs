//! The Redis protocol without a listener, for the simulator.
//! Everything from the bytes of a connection on is the code that serves sockets.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use nokv_transport::connections::Requests;
use tokio::io::DuplexStream;
use tokio::sync::watch;

use super::Connection;
use super::serve::Shared;
use crate::Gateway;
use crate::redis::commands::scripts::Scripts;

/// The Redis port of one gateway.
#[derive(Clone)]
pub struct InMemoryRedis(Arc<Shared>);

impl InMemoryRedis {
    /// A port without connections.
    pub fn new(gateway: Gateway) -> Self {
        Self(Arc::new(Shared::new(gateway)))
    }

    /// The same with another time limit for scripts.
    #[doc(hidden)]
    pub fn with_script_time_max(gateway: Gateway, time_max: Duration) -> Self {
        let mut shared = Shared::new(gateway);
        shared.scripts = Arc::new(Scripts::with_time_max(time_max));
        Self(Arc::new(shared))
    }

    /// Serves one connection until it closes.
    pub async fn serve(self, stream: DuplexStream) {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let session = self.0.sessions.begin(address, address);
        let (_stopping, mut stopped) = watch::channel(false);
        Connection::new(self.0, session, None).run(Box::new(stream), Requests::default(), &mut stopped).await;
    }
}

impl std::fmt::Debug for InMemoryRedis {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("InMemoryRedis").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use nokv_client::{Client, Options, Timestamp};
    use nokv_spaces::{Database, SpaceId};
    use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};

    use super::*;
    use crate::redis::exec::database::Databases;
    use crate::redis::exec::key_locks::KeyLocks;
    use crate::redis::exec::view::Key;

    /// If only the first command failed, the others would be committed without it once the cluster responds.
    #[tokio::test(start_paused = true)]
    async fn a_transaction_fails_as_a_whole_if_its_database_cannot_be_opened() {
        let client = Client::connect_to_cluster([], Options::default());
        let redis = InMemoryRedis::new(Gateway::new(client, slog::Logger::root(slog::Discard, slog::o!())));
        // With the time known, a transaction without commands needs no cluster, and would succeed.
        redis.0.clock.note(Timestamp(1));
        assert_exec_fails(redis, "-ERR").await;
    }

    /// Clients take an array for the replies of a transaction that has run.
    #[tokio::test(start_paused = true)]
    async fn a_transaction_fails_as_a_whole_if_it_waits_too_long_for_a_key() {
        let client = Client::connect_to_cluster([], Options::default());
        let mut shared = Shared::new(Gateway::new(client, slog::Logger::root(slog::Discard, slog::o!())));
        let databases = [SpaceId(1), SpaceId(2)].map(Database::new);
        shared.databases = Databases::of(databases);
        let (shared, key) = (Arc::new(shared), Key { database: databases[0], name: "b".into() });
        let _turn = KeyLocks::take(&shared, [key].into(), shared.deadline()).await.unwrap();
        assert_exec_fails(InMemoryRedis(shared), "-TRYAGAIN").await;
    }

    async fn assert_exec_fails(redis: InMemoryRedis, code: &str) {
        let (mut near, far) = tokio::io::duplex(4 << 10);
        near.write_all(b"MULTI\r\nSET a 1\r\nSET b 1\r\nEXEC\r\nQUIT\r\n").await.unwrap();
        redis.serve(far).await;
        let mut replies = String::new();
        near.read_to_string(&mut replies).await.unwrap();
        let codes: Vec<_> = replies.lines().filter_map(|line| line.split(' ').next()).collect();
        assert_eq!(codes, ["+OK", "+QUEUED", "+QUEUED", code, "+OK"], "{replies}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_pipeline_ends_at_a_command_that_is_not_served_and_the_next_one_runs() {
        check_pipeline(Databases::default()).await;
        check_pipeline(Databases::of([SpaceId(1), SpaceId(2)].map(Database::new))).await;
    }

    #[tokio::test(start_paused = true)]
    async fn a_pipeline_that_may_have_more_to_come_is_not_to_be_resent() {
        const PART_BYTES: usize = 1 << 10;
        let client = Client::connect_to_cluster([], Options::default());
        let mut shared = Shared::new(Gateway::new(client, slog::Logger::root(slog::Discard, slog::o!())));
        let databases = [SpaceId(1), SpaceId(2)].map(Database::new);
        shared.databases = Databases::of(databases);
        let (shared, key) = (Arc::new(shared), Key { database: databases[0], name: "b".into() });
        let _turn = KeyLocks::take(&shared, [key].into(), shared.deadline()).await.unwrap();
        let (near, far) = tokio::io::duplex(PART_BYTES);
        tokio::spawn(InMemoryRedis(shared).serve(far));
        let mut lines = BufReader::new(near).lines();
        // The first part ends behind the second command, within it, and behind the first.
        for (bytes, pings, code) in [
            (PART_BYTES - 6, 2, "-NORESEND TRYAGAIN "),
            (PART_BYTES - 3, 1, "-NORESEND TRYAGAIN "),
            (PART_BYTES, 1, "-NORESEND TRYAGAIN "),
            (PART_BYTES, 0, "-TRYAGAIN "),
            (20, 2, "-TRYAGAIN "),
        ] {
            let pipeline = format!("{:1<1$}\r\n", "MSET a 1 b 1", bytes - 2) + &"PING\r\n".repeat(pings);
            lines.get_mut().write_all(pipeline.as_bytes()).await.unwrap();
            let first = lines.next_line().await.unwrap().unwrap();
            assert!(first.starts_with(code), "{bytes} bytes and {pings} more commands: {first}");
            for _ in 0..pings {
                assert_eq!(lines.next_line().await.unwrap().unwrap(), "+PONG");
            }
        }
    }

    /// A client that gives up on a pipeline resends it, so the failure of its first part must fail the rest at once.
    #[tokio::test(start_paused = true)]
    async fn nothing_runs_that_was_sent_before_the_reply_of_a_failure() {
        let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let client = Client::connect_to_cluster([silent.local_addr().unwrap().to_string()], Options::default());
        let redis = InMemoryRedis::new(Gateway::new(client, slog::Logger::root(slog::Discard, slog::o!())));
        let (near, far) = tokio::io::duplex(1 << 20);
        tokio::spawn(redis.serve(far));
        let mut lines = BufReader::new(near).lines();
        let skipped = "-TRYAGAIN not executed because an earlier command failed";
        lines.get_mut().write_all("INCR a\r\n".repeat(10_000).as_bytes()).await.unwrap();
        assert!(lines.next_line().await.unwrap().unwrap().starts_with("-NORESEND TRYAGAIN "));
        for _ in 1..10_000 {
            assert_eq!(lines.next_line().await.unwrap().unwrap(), skipped);
        }
        lines.get_mut().write_all(b"INCR a\r\nINCR").await.unwrap();
        let first = lines.next_line().await.unwrap().unwrap();
        assert!(first.starts_with("-NORESEND TRYAGAIN ") && !first.contains("not executed"), "{first}");
        // A writer with a buffer never stops between two commands. Those that it begins later run.
        lines.get_mut().write_all(b" b\r\nINCR c\r\nINCR").await.unwrap();
        assert_eq!(lines.next_line().await.unwrap().unwrap(), skipped);
        assert_ne!(lines.next_line().await.unwrap().unwrap(), skipped);
    }

    #[tokio::test(start_paused = true)]
    async fn a_blocking_command_waits_out_an_unavailable_cluster() {
        let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        for databases in [Databases::default(), Databases::of([Database::new(SpaceId(1))])] {
            let client = Client::connect_to_cluster([silent.local_addr().unwrap().to_string()], Options::default());
            let mut shared = Shared::new(Gateway::new(client, slog::Logger::root(slog::Discard, slog::o!())));
            shared.databases = databases;
            let (near, far) = tokio::io::duplex(4 << 10);
            tokio::spawn(InMemoryRedis(Arc::new(shared)).serve(far));
            let mut lines = BufReader::new(near).lines();
            for seconds in [1, 60] {
                let began = tokio::time::Instant::now();
                lines.get_mut().write_all(format!("BRPOP queue {seconds}\r\n").as_bytes()).await.unwrap();
                assert_eq!(lines.next_line().await.unwrap().unwrap(), "*-1");
                assert!(began.elapsed().as_secs() >= seconds);
            }
        }
    }

    /// The first command fails when it opens its database, or when it runs if that is open.
    async fn check_pipeline(databases: Databases) {
        let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let client = Client::connect_to_cluster([silent.local_addr().unwrap().to_string()], Options::default());
        let gateway = Gateway::new(client, slog::Logger::root(slog::Discard, slog::o!()));
        let mut shared = Shared::new(gateway);
        shared.databases = databases;
        let redis = InMemoryRedis(Arc::new(shared));
        let (near, far) = tokio::io::duplex(4 << 10);
        tokio::spawn(redis.serve(far));
        let mut lines = BufReader::new(near).lines();
        let skipped = "-TRYAGAIN not executed because an earlier command failed";
        for _ in 0..2 {
            lines.get_mut().write_all(b"SET a 1\r\nFLUSHDB\r\nINCR b\r\nMULTI\r\nINCR b\r\nEXEC\r\n").await.unwrap();
            let first = lines.next_line().await.unwrap().unwrap();
            assert!(first.starts_with("-TRYAGAIN") && first != skipped, "{first}");
            for expected in [skipped, skipped, "+OK", "+QUEUED", skipped] {
                assert_eq!(lines.next_line().await.unwrap().unwrap(), expected);
            }
        }
    }
}
