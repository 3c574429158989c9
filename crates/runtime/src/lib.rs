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
//! (`core_driver`). Ranges run in the connection's task on the latest published view. Watchers have their own
//! thread, so a burst of events does not delay a put.

pub mod bootstrap;
pub mod data_directory;
pub mod errors;
pub mod huge_pages;
pub mod peer;
mod peer_port;

pub mod auto_compaction;
mod clock;
mod command;
mod command_queue;
mod core_thread;
pub mod corruption;
mod disk;
pub mod disk_space;
mod door;
pub mod elections;
mod entry;
pub mod freed;
pub mod handover;
mod heartbeats;
mod identity;
pub mod latency;
pub mod leader;
mod measure;
mod member;
mod pace;
mod priority;
pub mod promotion;
mod published_state;
mod receive;
pub mod reconfigure;
mod request_ids;
mod running;
mod scrub;
mod slices;
mod state_disk;
mod timeouts;
mod turn;
pub mod versions;
mod waiters;
mod watch_thread;
mod yield_to_writes;

pub use clock::Clock;
pub use core_thread::{Settings, StopReason};
pub use freed::return_freed;
pub use identity::Identity;
pub use measure::requested;
pub use member::{Member, MemberSettings};
pub(crate) use pace::{Disturbance, Latency, Pace};
pub use peer_port::PeerPort;
pub use priority::lower_priority;
pub use published_state::PublishedState;
pub use running::{PeerSettings, Requests, Running, Start};
pub use waiters::{LeaseAnswer, LeaseStream, LeaseWaiter};
pub use watch_thread::{Target, WatchHandle};
pub use yield_to_writes::YieldToWrites;
