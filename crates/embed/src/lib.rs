//! Runs members inside a Rust program. The `etcd` binary starts its member this way too.
//!
//! ```no_run
//! # async fn run() -> Result<(), kvorum_embed::Error> {
//! let server = kvorum_embed::Server::builder().data_dir("data").start()?;
//! server.ready().await?;
//! println!("serving {:?}", server.client_urls());
//! # Ok(()) }
//! ```
//!
//! Each [`Server`] has its own threads and tokio runtimes, so its futures work with any executor. It logs through
//! `tracing`, inside a span `member` that has its name. It leaves signals, resource limits and the allocator alone.
//!
//! A member that fails or panics stops, and [`Server::stopped`] says why. To notice panics, the first server adds
//! a panic hook that also calls the previous one. A hook that you set later must do the same.

#[cfg_attr(not(feature = "backup"), path = "no_backup.rs")]
mod backup;
mod builder;
mod diversion;
mod error;
mod free_ports;
mod last_snapshot;
mod limits;
mod member;
mod ports;
mod preview;
mod publish;
mod restore;
mod security;
mod server;
mod serving;
mod start;
mod start_names;
mod upkeep;
mod write_limits;

pub use builder::Builder;
pub use error::Error;
pub use kvorum_runtime::StopReason;
pub use server::Server;

/// What only the `etcd` binary needs. It may change in any release.
#[doc(hidden)]
pub mod binary {
    pub use crate::backup::BackupSettings;
    pub use crate::error::UnusableSetting;
    pub use crate::limits::{OpenFileLimitTooLow, client_connections_max};
    pub use crate::preview::{PreviewedStep, StartPreview, preview_start};
    pub use crate::security::{ClientPortTlsConfigs, PeerTlsAndDialer, certificate_problems};
    pub use crate::server::{Opened, downgrade_target, wait_until_admitted};
    pub use crate::serving::Host;
    pub use crate::start_names::{name_of_failure, name_of_obstacle};
}
