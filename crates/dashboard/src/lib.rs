//! The built-in, read-only dashboard under `/dashboard/`. `docs/dashboard.md` is the manual.
//!
//! A request passes `guard` (may this browser talk to us?), `client_port` (which file or call?) and `viewer` (what may
//! this user see?). `health` answers questions about the cluster without needing a quorum; `data` reads keys, leases and
//! users. `grpc_port` serves the same to `etcdctl`.
//!
//! The front end is in `web/`; its built files are committed, so that building the server needs no Node.

mod client_port;
mod dashboard;
mod data;
mod grpc_port;
mod guard;
mod health;
mod input;
mod peer_port;
mod sessions;
mod top;
mod viewer;

pub use dashboard::Dashboard;
