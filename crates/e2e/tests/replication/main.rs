//! Clusters: membership, faults, upgrades and mixed releases.

mod cluster;
mod faults;
mod histories;
mod joining;
mod lag;
mod lost_disks;
mod old_copies;
mod replicas;
mod trial;
mod versions;
