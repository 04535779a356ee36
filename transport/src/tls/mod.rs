//! Encrypted and authenticated connections (feature `connect`). Whoever dials or accepts asks [`Tls`], which holds the
//! certificates as they are now; without one, connections are plain TCP.
//!
//! ```text
//!   files ──load──► Loaded (checked as a whole) ──► Tls ─┬─ dial(address)   ─► Stream ─► HTTP/2, or raft's protocol
//!     └─ changed? every 10 s ─► load ─► swapped in       └─ accept(stream)  ─► Stream, by the protocol that was agreed
//! ```
//!
//! | file | what it is |
//! | --- | --- |
//! | `advice.rs` | what is wrong with certificates, in words that say what to do |
//! | `all_lists.rs` | the revocation lists that follow the first of their authority |
//! | `allowed_clients.rs` | whose certificates are accepted: those with a name that is allowed |
//! | `dial.rs` | connections to others: [`dial`] |
//! | `failures.rs` | who has failed too often to say who it is, by address: [`Failures`] |
//! | `files.rs` | where certificates lie, and what is wrong with them, in words that name the file |
//! | `handshake_threads.rs` | the threads on which handshakes run |
//! | `load.rs` | configurations of both ends, from the files |
//! | `identity.rs` | [`Tls`]: the current configurations, accepting, reloading |
//! | `open_connections.rs` | how many connections there are, and the end of those that are not valid any more |
//! | `peer.rs` | who is at the other end: [`Peer`] |
//! | `revocations.rs` | [`Revocations`]: a summary of the revoked certificates, to compare nodes by |
//! | `revoked_servers.rs` | the end of a client's connections to nodes whose certificates were revoked |
//! | `refuse_plain.rs` | what who speaks without TLS is answered |
//! | `stand_in.rs` | plain connections to those who do not speak TLS yet |
//! | `token.rs` | [`Token`]: what a program shows that has no certificate |
//! | `stream.rs` | [`Stream`]: a connection, plain or encrypted |
//!
//! # Invariants
//! - A connection that was asked to be encrypted never becomes a plain one. Only while a cluster moves to TLS is
//!   another made instead, to whom gives an answer that is none of TLS.
//! - A connection ends soon after its certificate has: [`Peer::ended`].
//! - What is swapped in was checked as a whole; if a change is not usable, the old certificates stay.
//! - Nothing is resumed: each connection is checked against the certificates of its time.

mod advice;
mod all_lists;
mod allowed_clients;
mod dial;
mod failures;
mod files;
mod handshake_threads;
mod identity;
mod load;
mod open_connections;
mod peer;
mod refuse_plain;
mod revocations;
mod revoked_servers;
mod stand_in;
mod stream;
mod token;

#[cfg(feature = "grpc")]
pub(crate) use dial::is_bad_certificate;
pub use dial::{Protocol, dial};
pub use failures::Failures;
pub use files::{CertFiles, TlsError};
#[cfg(feature = "grpc")]
pub(crate) use identity::HANDSHAKE_MAX;
pub use identity::{Tls, TlsMode, TlsOptions, is_lost};
pub use load::check_private;
pub use peer::{Peer, PeerName};
pub use revocations::Revocations;
pub use stream::Stream;
pub use token::{BadToken, Token};
