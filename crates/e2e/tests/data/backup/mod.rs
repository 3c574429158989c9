//! Continuous backup, to real S3 servers and to folders.

mod bucket;
mod copies;
mod damage;
mod folder;
mod formats;
mod health;
mod histories;
mod limited_servers;
mod setup;
mod swapped_folder;
mod times;
