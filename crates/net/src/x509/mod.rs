//! Decides whether a certificate chain is valid. Reads no file and no clock.
//!
//! The verdicts are those of Go, also where Go departs from RFC 5280, except that weak keys are rejected.
//! `x509-parser` decodes the certificates and `aws-lc-rs` checks the signatures. The end-to-end test
//! `generated_chains_get_the_verdicts_of_go` compares the two implementations.
//!
//! Source: Go 1.26 `crypto/x509` (`ParseCertificate`, `Certificate.Verify`) and `crypto/tls`
//! (`processCertsFromClient`, `verifyServerCertificate`).

mod certificate;
mod chain;
mod constraints;
mod der;
mod extensions;
mod hostname;
mod key;
mod policy;
mod refusal;
mod subject;
mod syntax;

pub use certificate::{Certificate, Purpose, Serial};
pub use chain::Chain;
pub use refusal::{Refusal, RefusalKind};

pub(crate) use certificate::serial_from_der;

#[cfg(test)]
mod tests;
