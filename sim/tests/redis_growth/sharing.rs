//! The cost of reads by the number of connections that send them at once.
//! That shared reads are linearizable is checked by the simulator's gateway scenarios.

use futures_util::future::join_all;
use nokv_growth::{Cost, Meter};

use crate::node::Node;
use crate::{ELEMENTS, filled};

/// The cost of `count` connections that each send what `commands` makes of their number.
async fn crowd(node: &Node, count: usize, commands: impl Fn(usize) -> Vec<String>) -> Cost {
    let mut connections: Vec<_> = (0..count).map(|number| (node.connect(), commands(number))).collect();
    let meter = Meter::start();
    let items = join_all(connections.iter_mut().map(|(connection, commands)| connection.run(commands))).await;
    meter.stop(items.into_iter().sum())
}

#[tokio::test]
async fn identical_reads_of_a_collection_run_once_and_random_ones_each() {
    let node = filled(ELEMENTS).await;
    let steps = async |count, command: &str| crowd(&node, count, |_| vec![command.to_owned()]).await.steps;
    let alone = steps(1, "LRANGE list 0 -1").await;
    let together = crowd(&node, 20, |_| vec!["LRANGE list 0 -1".to_owned()]).await;
    assert_eq!(together.items, 20 * ELEMENTS as u64);
    assert!(together.steps < 2 * alone, "{together:?}, and {alone} steps alone");
    assert!(steps(20, "SRANDMEMBER set 50").await > 10 * steps(1, "SRANDMEMBER set 50").await);
}

#[tokio::test]
async fn values_that_are_too_large_for_a_shared_request_are_read_by_each_connection() {
    let node = Node::start();
    for number in 0..8 {
        node.connect().run(&[format!("SETRANGE large:{number} 1000000 x")]).await;
    }
    // The script fails unless it is given the whole string.
    let check = r#"EVAL_RO "assert(redis.call('STRLEN', KEYS[1]) == 1000001)" 1"#;
    let commands = |number| vec![format!("GET large:{number}"), format!("{check} large:{number}")];
    assert_eq!(crowd(&node, 8, commands).await.items, 16);
}
