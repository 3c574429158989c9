//! Data directories and snapshots: crashes, damage, full disks, and exchange with official etcd.

mod backup;
mod bolt_files;
mod conversions;
mod damage;
mod disks;
mod interrupted_release;
mod kill;
mod limits;
mod log_exchange;
mod official_data;
mod official_members;
mod released_data;
mod snapshot;
mod space;
mod state_files;
mod swapped_directories;
mod switching;
mod volumes;
