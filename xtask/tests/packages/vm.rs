//! The packages and the image on a kernel of their own, in QEMU.
//!
//! Hosts in namespaces share the machine's kernel, with its cgroups, its page cache and its file systems. A guest has its
//! own, so these tests can lose its caches, and use cgroup v2, swap, NFS, btrfs and container engines. The guest is
//! emulated and has no route out. `xtask/src/dist/guest_image.rs` builds it.
//!
//! | variable | meaning |
//! |---|---|
//! | `KVORUM_E2E_SEED` | chooses the moments of the power cuts and the blocks that they lose; new in each run by default |
//! | `KVORUM_E2E_HOLD` | if set, a failed test prints how to log in to its guest, and waits until that is powered off |

mod containers;
mod disk;
mod etcd_data;
mod file_systems;
mod guest;
mod inputs;
mod ledger;
mod load;
mod members;
mod memory;
mod nbd;
mod power_cuts;
mod stalled_watchers;
mod wait;
mod write_cache;
