//! Switching from etcd to Kvorum and back loses nothing, whatever the cluster's past and whichever binary is
//! started on a directory.

mod directory;
mod histories;
mod marker;
mod membership;
mod releases;
mod rollbacks;
mod scenario;
mod state;
