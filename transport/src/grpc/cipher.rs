//! What encrypts a connection for raft messages once it is up. The threads that send and receive them use the socket
//! themselves, without an async runtime, and so they encrypt and decrypt themselves.

use std::io::{self, IoSlice, Read as _, Write};

use bytes::{Buf as _, BytesMut};
use rustls::Connection;
use tokio::net::TcpStream;

/// One connection's keys and state, after its handshake.
#[derive(Debug)]
pub(super) struct Cipher(Connection);

/// A socket that takes what it has room for, and never waits.
pub(super) struct NonBlocking<'a>(pub(super) &'a TcpStream);

impl Write for NonBlocking<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.try_write(bytes)
    }

    fn write_vectored(&mut self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        self.0.try_write_vectored(parts)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Cipher {
    pub(super) fn new(connection: Connection) -> Self {
        Self(connection)
    }

    /// Encrypts `plain` and sends it, behind what has been encrypted before. What was taken leaves `plain`; at most a
    /// buffer of 64 KiB waits here if the socket takes no more.
    ///
    /// # Errors
    /// The socket's, `WouldBlock` among them: to be called again once it has room.
    pub(super) fn send(&mut self, plain: &mut BytesMut, socket: &mut impl Write) -> io::Result<()> {
        loop {
            while self.0.wants_write() {
                if self.0.write_tls(socket)? == 0 {
                    return Err(io::ErrorKind::WriteZero.into());
                }
            }
            if plain.is_empty() {
                return Ok(());
            }
            let taken = self.0.writer().write(plain)?;
            plain.advance(taken);
        }
    }

    /// Decrypts what was `received`, and appends it to `arrived`.
    ///
    /// # Errors
    /// It is not what the other end has sent.
    pub(super) fn receive(&mut self, mut received: &[u8], arrived: &mut BytesMut) -> io::Result<()> {
        loop {
            // It takes a few KiB at a time, and holds little that nobody reads.
            if !received.is_empty() && self.0.read_tls(&mut received)? == 0 {
                return Ok(());
            }
            let state = self.0.process_new_packets().map_err(io::Error::other)?;
            let (from, bytes) = (arrived.len(), state.plaintext_bytes_to_read());
            arrived.resize(from + bytes, 0);
            self.0.reader().read_exact(arrived.get_mut(from..).unwrap_or_default())?;
            if received.is_empty() {
                return Ok(());
            }
        }
    }

    /// `words` and the end of the connection, encrypted.
    pub(super) fn encrypt_close_reason(&mut self, words: &str) -> Vec<u8> {
        let mut encrypted = Vec::new();
        let mut plain = BytesMut::from(words);
        // A buffer takes everything.
        let _ = self.send(&mut plain, &mut encrypted);
        self.0.send_close_notify();
        let _ = self.send(&mut plain, &mut encrypted);
        encrypted
    }
}
