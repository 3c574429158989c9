//! Continuous backup, to a real S3 server and to folders.

mod bucket;
mod folder;
mod setup;
