//! Black-box tests with real processes: Kvorum and official etcd, with our own and third-party clients.
//!
//! Checks run against an official release, which validates the check, and against Kvorum; see
//! [`on_each_server!`](crate::on_each_server). `cargo xtask peers` installs the third-party programs. If one
//! is missing, the test fails with the reason, except that the test tiers report it as skipped ([`peers::record_skip`]).
//!
//! | variable | meaning |
//! |---|---|
//! | `KVORUM_ETCD` | path of our server; built if unset |
//! | `KVORUM_ETCD_RELEASED` | path of our previous release's server; by default the one that `./run ci previous-release` builds |
//! | `KVORUM_ETCD_OFFICIAL` | path of an etcd 3.7 to run in place of 3.7.1 |
//! | `KVORUM_ETCDCTL` | path of our etcdctl; built if unset |
//! | `KVORUM_ETCDUTL` | path of our etcdutl; built if unset |
//! | `KVORUM_BENCH` | path of our load generator; built if unset |
//! | `KVORUM_EXAMPLES` | directory of our Rust examples; built if unset |
//! | `KVORUM_SKIP_LOG` | file in which a test records why it cannot run, instead of failing |
//! | `KVORUM_E2E_KILLS` | kills per crash scenario; default [`recorder::KILLS`] |
//! | `KVORUM_E2E_FAULTS` | repetitions of each cluster fault; default 1. With 2 or more, official members are tested too |
//! | `KVORUM_E2E_SOAK_MINUTES` | how long the random operator tries new seeds; default 30 |
//! | `KVORUM_E2E_PLAN` | one plan of the random operator to replay; with `KVORUM_E2E_SHRINK=1`, a failing plan is shrunk |
//! | `KVORUM_E2E_TWIN` | the cells of the twin test to run, such as `inodes,memory/start` |
//! | `KVORUM_E2E_TWIN_RUNS` | in how many runs in a row a cell must be worse than on etcd; default 5 |
//! | `KVORUM_E2E_TWIN_RESUME` | if set, the twin test keeps the verdicts that this build of the server already has |
//! | `KVORUM_E2E_SEEDS` | number of random histories to compare with etcd |
//! | `KVORUM_E2E_MEMORY_SEEDS` | seeds of the random test of the memory limit, such as `0..10` |
//! | `KVORUM_E2E_START_SEEDS` | seeds of the comparison of `--kvorum-check` with the start, such as `0..500` |
//! | `KVORUM_E2E_SEED` | seed of a single history to rerun, or the random operator's first |

pub mod certificates;
pub mod cluster;
pub mod folder;
pub mod grpc;
pub mod history;
pub mod hosts;
pub mod http;
pub mod hung_disk;
pub mod machine_time;
pub mod memory_guard;
pub mod name_server;
pub mod network;
pub mod official;
pub mod peers;
mod ports;
pub mod process;
pub mod recorder;
pub mod rng;
pub mod server;
pub mod small_disk;
mod socket_inode;
pub mod terminal;
pub mod transcript;
pub mod warnings;
