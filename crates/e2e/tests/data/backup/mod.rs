//! Continuous backup, to real S3 servers and to folders.

mod bucket;
mod copies;
mod folder;
mod formats;
mod health;
mod limited_servers;
mod setup;
mod swapped_folder;
mod times;
