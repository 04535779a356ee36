//! The data on which the commands run, and the kinds of history that it may have.
//! Elements are called `m0000`, `m0001` and so on in all collections, and their number is their score.

use crate::node::{Connection, Node};

/// Elements of each collection where their number is not what is varied.
pub const FEW: usize = 12;

/// What is left behind that no command shows any more.
#[derive(Clone, Copy, Debug)]
pub enum History {
    /// Elements and keys before, among and behind the live ones.
    Deleted,
    /// Earlier values of the live keys, and then transactions that read them and wrote another key.
    Versions,
    /// Expired keys and deleted collections, before the background deletion has reached them.
    Unswept,
}

/// Creates the keys that `rows.rs` uses: collections of `size` elements, and as many strings beside them.
pub async fn fill(connection: &mut Connection, size: usize) {
    let each = |words: fn(usize) -> String| (0..size).map(words).collect::<Vec<_>>().join(" ");
    let members = each(|number| format!("m{number:04}"));
    let commands = [
        "DEL list".to_owned(),
        "MSET string text number 1".to_owned(),
        "SADD few m0001 m0002 other".to_owned(),
        format!("MSET {}", each(|number| format!("key:{number:04} x"))),
        format!("HSET hash {}", each(|number| format!("m{number:04} 1"))),
        format!("ZADD zset {}", each(|number| format!("{number} m{number:04}"))),
        format!("SADD set {members}"),
        format!("RPUSH list {members}"),
    ];
    connection.run(&commands).await;
}

impl History {
    /// Its name in the manual.
    pub fn name(self) -> &'static str {
        match self {
            Self::Deleted => "deleted elements",
            Self::Versions => "old versions",
            Self::Unswept => "expired keys and deleted collections",
        }
    }

    /// Makes `amount` of it, on data that was filled.
    pub async fn make(self, node: &Node, amount: usize) {
        let connection = &mut node.connect();
        match self {
            Self::Deleted => delete(connection, amount).await,
            Self::Versions => overwrite(connection, amount).await,
            Self::Unswept => {
                let make = |number| [format!("SET expired:{number} x EX 1"), format!("SADD deleted:{number} x")];
                connection.run(&(0..amount).flat_map(make).collect::<Vec<_>>()).await;
                connection.run(&(0..amount).map(|number| format!("DEL deleted:{number}")).collect::<Vec<_>>()).await;
                node.wait_a_minute();
            }
        }
    }
}

async fn delete(connection: &mut Connection, amount: usize) {
    let (mut create, mut remove) = (Vec::new(), Vec::new());
    for number in 0..amount {
        let (name, score) = [("a", "-1"), ("m0001-", "1.5"), ("z", "1e9")][number % 3];
        let (name, end) = (format!("{name}{number}"), ["L", "R"][number % 2]);
        let commands = [
            (format!("SET {name} x"), format!("DEL {name}")),
            (format!("HSET hash {name} 1"), format!("HDEL hash {name}")),
            (format!("SADD set {name}"), format!("SREM set {name}")),
            (format!("ZADD zset {score} {name}"), format!("ZREM zset {name}")),
            (format!("{end}PUSH list x"), format!("{end}POP list")),
        ];
        for (one, other) in commands {
            create.push(one);
            remove.push(other);
        }
    }
    connection.run(&create).await;
    connection.run(&remove).await;
}

async fn overwrite(connection: &mut Connection, amount: usize) {
    let writes = [
        "MSET string text number 1",
        "HSET hash m0001 1",
        "LSET list 1 m0001",
        "SREM set m0001",
        "SADD set m0001",
        "ZREM zset m0001",
        "ZADD zset 1 m0001",
    ];
    let reads = ["WATCH number", "MULTI", "GET string", "HLEN hash", "LLEN list", "SCARD set", "ZCARD zset"];
    for commands in [writes.to_vec(), [&reads[..], &["INCR hits", "EXEC"]].concat()] {
        for _ in 0..amount {
            connection.run(&commands).await;
        }
    }
}
