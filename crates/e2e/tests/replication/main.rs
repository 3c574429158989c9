//! Clusters: membership, faults, upgrades and mixed releases.

mod cluster;
mod faults;
mod joining;
mod lag;
mod lost_disks;
mod replicas;
mod versions;
