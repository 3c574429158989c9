//! Tests of switching from etcd: `--kvorum-check`, and the flags and routines of older releases.

mod agreement;
mod certificates;
mod check;
mod directories;
mod json;
mod kubeadm;
mod old_flags;
mod report;
mod routines;
mod write_limits;
