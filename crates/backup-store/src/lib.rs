//! Reads and writes backups in a bucket or a folder.
