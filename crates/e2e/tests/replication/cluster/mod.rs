//! Tests for multi-member clusters: elections, replication and membership changes.

mod absences;
mod catch_up;
mod discovery;
mod disk_space;
mod drop_in;
mod etcd_followers;
mod failover;
mod faulty_peer;
mod first_links;
mod forwarding;
mod full_disks;
mod hung_disks;
mod late_posts;
mod membership;
mod mixed;
mod oversized;
pub(crate) mod peer_port;
mod peer_tls;
mod priority;
mod removal;
mod rescue;
mod saved_changes;
mod shared_state;
mod snapshot_compression;
mod snapshots;
mod stalled_disks;
mod warnings;
