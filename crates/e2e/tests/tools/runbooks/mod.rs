//! Routines that operators run with our tools: those written for etcd 3.4 to 3.6, and those that meet a failure.

mod bulk_limits;
mod bulk_scale;
mod dead_endpoints;
mod doctor;
mod exports;
mod failover;
mod guarded_writes;
mod help_texts;
mod init;
mod inspect;
mod lost_keys;
mod member_names;
mod objects;
mod offline;
mod outcomes;
mod signals;
mod slow_links;
mod slow_stages;
mod status;
mod timeouts;
mod times;
mod tools;
mod undo;
mod undo_model;
