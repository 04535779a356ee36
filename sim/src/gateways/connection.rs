//! The client's end of a Redis connection, in RESP2.
//! It has no timeout: a gateway must reply to every command unless it is killed.

use std::fmt::Write as _;
use std::sync::Arc;

use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader, DuplexStream};

use super::host::Host;
use crate::checkers::redis::{Command, Reply};

pub(crate) struct Connection {
    pub(super) host: Arc<Host>,
    /// The database that is selected.
    pub(super) database: usize,
    stream: BufReader<DuplexStream>,
}

impl Connection {
    pub(crate) fn open(host: Arc<Host>) -> Self {
        Connection { stream: BufReader::new(host.connect()), host, database: 0 }
    }

    /// Sends the commands at once, and returns their replies; `None` if the connection closes first.
    pub(crate) async fn send(&mut self, commands: &[Command]) -> Option<Vec<Reply>> {
        let mut request = String::new();
        for command in commands {
            write!(request, "*{}\r\n", command.len()).ok()?;
            command.iter().try_for_each(|word| write!(request, "${}\r\n{word}\r\n", word.len())).ok()?;
        }
        self.stream.write_all(request.as_bytes()).await.ok()?;
        self.replies(commands.len()).await
    }

    async fn replies(&mut self, count: usize) -> Option<Vec<Reply>> {
        let mut replies = Vec::new();
        for _ in 0..count {
            let mut line = String::new();
            self.stream.read_line(&mut line).await.ok()?;
            replies.push(match line.strip_suffix("\r\n")?.split_at_checked(1)? {
                ("$" | "*", "-1") => Reply::Nil,
                ("+", text) => Reply::Text(text.to_owned()),
                ("-", text) => Reply::Error(text.to_owned()),
                (":", number) => Reply::Integer(number.parse().ok()?),
                ("*", count) => Reply::Array(Box::pin(self.replies(count.parse().ok()?)).await?),
                ("$", length) => {
                    let mut bytes = vec![0; length.parse::<usize>().ok()? + 2];
                    self.stream.read_exact(&mut bytes).await.ok()?;
                    Reply::Text(String::from_utf8(bytes).ok()?.strip_suffix("\r\n")?.to_owned())
                }
                _ => return None,
            });
        }
        Some(replies)
    }
}
