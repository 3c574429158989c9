//! The client library, the command line tools, the proxies, the examples and the manual.

mod bench;
mod dialing;
mod differences;
mod etcdctl;
mod etcdctl_v2;
mod examples;
mod manual;
mod own_client;
mod own_client_fluent;
mod own_client_leases;
mod own_client_promises;
mod own_etcdctl;
mod own_etcdutl;
mod own_failover;
mod own_restart;
mod own_snapshot;
mod own_terminal;
mod proxies;
mod runbooks;
mod tools_io;
