//! Restricts what a member serves after its state has diverged from the majority.

use kvorum_runtime::MemberHandle;
use kvorum_transport::{Call, Code, Status};

use super::methods::{METHODS, RPCS, Rpc};

/// The services and methods that an operator needs to inspect and replace a diverged member.
const OPEN_SERVICES: [&str; 5] = [
    "/etcdserverpb.Maintenance/",
    "/etcdserverpb.Cluster/",
    "/etcdserverpb.Auth/",
    "/kvorumpb.Insight/Top",
    "/kvorumpb.Insight/Report",
];

/// Refuses calls that would expose diverged data. `Unavailable` makes clients retry reads on another member.
pub(super) fn reject_if_diverged(member: &MemberHandle, call: &Call) -> Result<(), Status> {
    let is_open = || {
        let path = METHODS[call.index].path;
        RPCS[call.index] != Rpc::Snapshot && OPEN_SERVICES.iter().any(|it| path.starts_with(it))
    };
    if member.has_diverged() && !is_open() {
        let text = "etcdserver: corrupt cluster: this member has diverged from the majority";
        return Err(Status::new(Code::Unavailable, text));
    }
    Ok(())
}
