//! TLS handshakes that use this crate's verifier.
//!
//! Each connection gets its own verifier, because `rustls` can pass neither every host name that Go accepts
//! nor the text of a refusal. Sessions are never resumed, which would bypass replaced or revoked certificates.

mod accept;
mod connect;
mod error_text;
mod filtered;
mod server_name;
mod signature;
mod verifier;

pub use accept::{AcceptError, Accepted, Acceptor, ServerStream};
pub use connect::{ClientStream, Connector, ReadFailure};
pub use filtered::{Filtered, ReadFilter};
pub use server_name::{ServerNameFilter, fuzz_client_hello};
pub use verifier::{AllowedCertNames, Trust};

use std::sync::Arc;

use rustls::SupportedProtocolVersion;
use rustls::crypto::CryptoProvider;

/// The enabled cipher suites and TLS versions.
#[derive(Clone, Debug)]
pub struct Protocols {
    /// The cryptography, including the cipher suites.
    pub provider: Arc<CryptoProvider>,
    /// The TLS versions.
    pub versions: &'static [&'static SupportedProtocolVersion],
}

impl Default for Protocols {
    fn default() -> Self {
        Self {
            provider: Arc::new(rustls::crypto::aws_lc_rs::default_provider()),
            versions: rustls::DEFAULT_VERSIONS,
        }
    }
}
