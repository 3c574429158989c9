//! Continuous backup, to real S3 servers and to folders.

mod bucket;
mod copies;
mod damage;
mod drills;
mod folder;
mod formats;
mod founding;
mod health;
mod histories;
mod limited_servers;
mod mock_s3;
mod owners;
mod readback;
mod replies;
mod secrets;
mod setup;
mod swapped_folder;
mod times;
