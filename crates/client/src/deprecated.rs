//! Former names of public items, kept so that released programs compile.

use std::net::IpAddr;

use crate::client::Client;
use crate::discovery::{look_up_srv, reverse_lookup};
use crate::error::{Error, Status};
use crate::recipes::{ElectionObserver, Mutex, Session};

/// Former name of [`crate::verifier_override`].
#[deprecated(note = "renamed to `verifier_override`")]
pub mod judged {
    pub use crate::verifier_override::{
        PresentedChain, VerificationResult as Finding, wrap_client as caller,
        wrap_client_chain as caller_chain, wrap_server as server,
        wrap_server_chain as server_chain,
    };
}

/// Former name of [`ElectionObserver`].
#[deprecated(note = "renamed to `ElectionObserver`")]
pub type Observer = ElectionObserver;

/// Former name of [`look_up_srv`].
#[deprecated(note = "renamed to `look_up_srv`")]
pub async fn look_up_service(name: &str) -> Result<Vec<(String, u16)>, Error> {
    look_up_srv(name).await
}

/// Former name of [`reverse_lookup`].
#[deprecated(note = "renamed to `reverse_lookup`")]
pub async fn look_up_address(address: IpAddr) -> Result<Vec<String>, Error> {
    reverse_lookup(address).await
}

impl Client {
    /// Former name of [`Self::with_write_retries`].
    #[deprecated(note = "renamed to `with_write_retries`")]
    #[must_use]
    pub fn with_repeated_writes(&self) -> Self {
        self.with_write_retries()
    }
}

impl Status {
    /// Former name of [`Self::is_etcd_error`].
    #[deprecated(note = "renamed to `is_etcd_error`")]
    pub fn is_known(&self) -> bool {
        self.is_etcd_error()
    }
}

impl Error {
    /// Former name of [`Self::has_status_message`].
    #[deprecated(note = "renamed to `has_status_message`")]
    pub fn says(&self, text: &str) -> bool {
        self.has_status_message(text)
    }
}

impl Mutex {
    /// Former name of [`Self::lock_or_cancel`].
    #[deprecated(note = "renamed to `lock_or_cancel`")]
    pub async fn lock_or<S>(
        session: &Session,
        name: &str,
        stop: impl Future<Output = S>,
    ) -> Result<Result<Self, S>, Error> {
        Self::lock_or_cancel(session, name, stop).await
    }

    /// Former name of [`Self::lock_bytes_or_cancel`].
    #[deprecated(note = "renamed to `lock_bytes_or_cancel`")]
    pub async fn lock_bytes_or<S>(
        session: &Session,
        name: &[u8],
        stop: impl Future<Output = S>,
    ) -> Result<Result<Self, S>, Error> {
        Self::lock_bytes_or_cancel(session, name, stop).await
    }
}
