//! On-disk storage: file system access ([`vfs`]), the write-ahead log ([`wal`]), the key history in immutable
//! files ([`segment`]), the manifest ([`checkpoint`]) and etcd's database format ([`bolt`]).
//!
//! All I/O goes through [`vfs::Vfs`], so the simulator can substitute a disk that crashes, tears writes and
//! loses directory entries. The crate uses no threads or clocks.

pub mod bolt;
pub mod checkpoint;
pub mod cpu_cache;
pub mod reserve;
pub mod segment;
pub mod vfs;
pub mod wal;
