//! The replies of a connection that are not sent yet. They are encoded a chunk at a time, as the client takes them.
//! A client may send a whole pipeline before it reads a reply, so its requests are received meanwhile.

use std::collections::VecDeque;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};
use tokio::time::{sleep, timeout};

use super::input::Input;
use super::{KEPT_BYTES_MAX, SILENCE_MAX};
use crate::limits::Share;
use crate::limits::budget::DATA;
use crate::redis::protocol::reply::{Protocol, Reply};

/// Bytes of replies that are encoded before they are sent.
const CHUNK_BYTES: usize = 256 << 10;
/// Time that sending takes before more requests are received. Until then, TCP slows the client down.
const READ_AHEAD_AFTER: Duration = Duration::from_millis(20);

/// Replies in order: `encoded`, then `waiting`.
#[derive(Default)]
pub(super) struct Output {
    encoded: BytesMut,
    /// Lists of replies, or what is left of an array.
    waiting: VecDeque<(std::vec::IntoIter<Reply>, Protocol)>,
    /// The memory that `waiting` has had since it was empty.
    waiting_bytes: usize,
}

impl Output {
    pub(super) fn push(&mut self, reply: Reply, protocol: Protocol) {
        let is_next = self.waiting.is_empty() && !self.is_full();
        let rest = if is_next { reply.encode_head(protocol, &mut self.encoded) } else { vec![reply] };
        if !rest.is_empty() {
            self.waiting_bytes += rest.iter().map(|reply| size_of::<Reply>() + reply.memory()).sum::<usize>();
            self.waiting.push_back((rest.into_iter(), protocol));
            self.encode();
        }
    }

    /// True if it is to be sent before more commands run.
    pub(super) fn is_full(&self) -> bool {
        self.encoded.len() >= CHUNK_BYTES
    }

    /// Encodes replies until a chunk is full.
    fn encode(&mut self) {
        while !self.is_full()
            && let Some((replies, protocol)) = self.waiting.front_mut()
        {
            let protocol = *protocol;
            match replies.next().map(|reply| reply.encode_head(protocol, &mut self.encoded)) {
                None => drop(self.waiting.pop_front()),
                Some(elements) if elements.is_empty() => {}
                Some(elements) => self.waiting.push_front((elements.into_iter(), protocol)),
            }
        }
    }

    /// Sends all replies. While the client is slow to take them, its requests are added to `input`, up to `input_max`.
    pub(super) async fn send(
        &mut self,
        socket: impl AsyncRead + AsyncWrite,
        (input, input_max): (&mut Input, usize),
        share: Option<&Share>,
    ) -> io::Result<()> {
        if self.encoded.is_empty() {
            return Ok(());
        }
        let (mut reader, writer) = tokio::io::split(socket);
        let has_received = AtomicBool::new(false);
        let read_ahead = async {
            sleep(READ_AHEAD_AFTER).await;
            while input.unread_bytes() < input_max {
                // After an error the replies are still sent; the connection ends at its next read.
                match input.receive(&mut reader).await {
                    Ok(0) | Err(_) => break,
                    Ok(_) => has_received.store(true, Ordering::Relaxed),
                }
            }
            std::future::pending().await
        };
        tokio::select! {
            biased;
            sent = self.write(writer, &has_received, share) => sent,
            failed = read_ahead => failed,
        }
    }

    async fn write(
        &mut self,
        mut writer: impl AsyncWrite + Unpin,
        has_received: &AtomicBool,
        share: Option<&Share>,
    ) -> io::Result<()> {
        let is_large = self.encoded.len() > KEPT_BYTES_MAX;
        let mut held = None;
        while !self.encoded.is_empty() {
            if is_large {
                held.get_or_insert_with(|| DATA.open()).set_unchecked(self.encoded.len() + self.waiting_bytes);
            }
            share.iter().for_each(|share| share.use_up(self.encoded.len()));
            loop {
                let step = async {
                    match self.encoded.is_empty() {
                        // TLS keeps what the socket did not take.
                        true => writer.flush().await.map(|()| None),
                        false => writer.write_buf(&mut self.encoded).await.map(Some),
                    }
                };
                match timeout(SILENCE_MAX, step).await {
                    Err(_) if has_received.swap(false, Ordering::Relaxed) => {}
                    written => match written?? {
                        None => break,
                        Some(0) => return Err(io::ErrorKind::WriteZero.into()),
                        Some(_) => {}
                    },
                }
            }
            self.encode();
        }
        self.waiting_bytes = 0;
        if is_large {
            *self = Self::default();
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use tokio::io::AsyncReadExt as _;

    use super::*;

    #[tokio::test]
    async fn replies_are_encoded_as_they_are_sent_and_their_memory_is_released() {
        let value = Reply::Bulk(Bytes::from(vec![b'x'; 100 << 10]));
        let nested = Reply::Pairs(vec![(Reply::Array(vec![value.clone(); 9]), Reply::Double(1.5)); 9]);
        let (mut output, mut expected) = (Output::default(), BytesMut::new());
        for protocol in [Protocol::Resp2, Protocol::Resp3] {
            for reply in [Reply::Nil, nested.clone(), value.clone(), Reply::Array(Vec::new())] {
                reply.encode(protocol, &mut expected);
                output.push(reply, protocol);
            }
        }
        assert!(output.encoded.len() < 2 * CHUNK_BYTES, "{} bytes are encoded", output.encoded.len());
        let (mut sent, mut input) = (Vec::new(), Input::new());
        output.send(tokio::io::join(tokio::io::empty(), &mut sent), (&mut input, 0), None).await.unwrap();
        assert!(sent == expected);
        assert!(!output.encoded.try_reclaim(KEPT_BYTES_MAX), "the buffer is kept");
    }

    /// Whether a client gets its reply if it first sends `bytes`, a kilobyte every ten seconds.
    async fn is_answered(bytes: usize, input_max: usize) -> bool {
        let (mut client, server) = tokio::io::duplex(1 << 10);
        tokio::spawn(async move {
            for _ in 0..bytes >> 10 {
                sleep(Duration::from_secs(10)).await;
                client.write_all(&[0; 1 << 10]).await?;
            }
            client.read_to_end(&mut Vec::new()).await
        });
        let mut output = Output::default();
        output.push(Reply::text(vec![0; 1 << 20]), Protocol::Resp2);
        output.send(server, (&mut Input::new(), input_max), None).await.is_ok()
    }

    #[tokio::test(start_paused = true)]
    async fn requests_are_received_up_to_a_limit_while_a_reply_waits() {
        assert!(is_answered(50 << 10, 64 << 10).await);
        assert!(!is_answered(100 << 10, 64 << 10).await);
    }
}
