//! Keeps a member within `--kvorum-memory-limit`.
//!
//! Traffic gets fixed shares of the limit (`plan`). Data cannot be limited that way, because committed entries must be
//! applied whoever proposed them. So near the limit the member stops proposing its own clients' writes (`monitor`).

mod monitor;
mod plan;
mod system;

pub use monitor::MemoryMonitor;
pub use plan::MemoryPlan;
