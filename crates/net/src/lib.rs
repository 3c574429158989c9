//! Network code that servers and clients share. The same TLS files work as with etcd, and the same certificates are trusted.
//!
//! | module | job |
//! |---|---|
//! | [`x509`] | decides whether a certificate chain is valid, by the rules of Go's `crypto/x509` |
//! | [`files`] | reads certificates, keys, CAs and revocation lists, and reloads them |
//! | [`handshake`] | connects both to `rustls` |
//! | [`hpack`] | decodes HTTP/2 header blocks |
//! | [`dns`] | looks up hosts, SRV and PTR records, by the rules of Go's resolver |
//! | [`dial`] | opens outgoing connections, directly or through a forward proxy |
//! | [`listen()`] | binds TCP ports |
//!
//! Clients, members, proxies and tools all verify through this crate. `docs/design/certificates.md` says why
//! no existing verifier is used.

pub mod dial;
pub mod dns;
pub mod files;
pub mod handshake;
pub mod hpack;
mod keepalive;
mod listen;
mod problem;
mod race;
pub mod x509;

pub use keepalive::TcpKeepalive;
pub use listen::listen;
pub use problem::Problem;
pub use race::first_success;
