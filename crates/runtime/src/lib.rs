//! The running member: the threads that drive the state machines.
//!
//! ```text
//!  connections (tokio) ──Command──► core thread ──Job──► wal, wal-background, state, copier threads
//!        ▲     │ ranges on a view      │  ▲                  │
//!        │     ▼                       │  └────JobDone───────┘
//!        └──ReplySink── replies ◄──────┤
//!        └──StreamSink─ watch thread ◄─┘ events with their view
//! ```
//!
//! The core thread only drives the [`Core`](kvorum_member::core::Core): it batches the requests of all
//! connections and dispatches the outputs. It never encodes a range response, and its only file I/O is small
//! WAL writes in a single-member cluster. While it is idle, a connection may drive the state machines itself
//! (`driver`). Light ranges run in the connection's task on the latest published view. Watchers have their own
//! thread, so a burst of events does not delay a put.

pub mod admission;
pub mod bootstrap;
pub mod cluster;
pub mod disk;
pub mod errors;
pub mod memory;
pub mod memory_monitor;
pub mod peer;
pub mod peer_port;
pub mod telemetry;

mod clock;
mod commands;
mod driver;
mod identity;
mod member;
mod pacing;
mod published_state;
mod running;
mod wait_log;
mod watch_thread;

pub use clock::MonotonicClock;
pub use commands::command::LeaseRequest;
pub use commands::waiters::{LeaseResult, LeaseResultSink, LeaseWaiter};
pub use driver::core_thread::{CoreSettings, EntrySink, StopReason};
pub use identity::MemberIdentity;
pub use member::{Admitted, MemberHandle, MemberSettings, enforce_quota_file};
pub(crate) use pacing::io_throttle::{BackgroundIoGuard, IoThrottle, WalLatency};
pub use pacing::priority::lower_priority;
pub use pacing::yield_to_writes::YieldToWrites;
pub use peer_port::PeerPortHandler;
pub use published_state::PublishedState;
pub use running::{MemberStartOptions, PeerSettings, RunningMember};
pub use telemetry::measure::record_request_duration;
pub use wait_log::WaitLog;
pub use watch_thread::{WatchDestination, WatchHandle};
