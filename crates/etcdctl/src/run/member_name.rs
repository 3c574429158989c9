//! Resolves an argument that is a member's ID or name.

use kvorum_cli::failure::refuse;
use kvorum_cli::{CommandError, go};
use kvorum_client::Client;
use kvorum_proto::etcdserverpb::Member;
use kvorum_proto::ids::MemberId;

use crate::failure::from_client_error;

/// IDs are 64-bit hashes, so a shorter hex number, such as `db1` or a container's host name, is more likely a name.
const ID_DIGITS_MIN: usize = 13;

/// Returns the member that `argument` means. An ID wins over a name. Unknown IDs are left to the server to reject.
pub(super) async fn resolve_member(
    client: &Client,
    argument: &[u8],
) -> Result<MemberId, CommandError> {
    let id = go::parse_uint(argument, 16).ok();
    if let Some(id) = id.filter(|_| argument.len() >= ID_DIGITS_MIN) {
        return Ok(MemberId(id));
    }
    // Linearizable, because a replaced member keeps its name but not its ID.
    let members = client
        .member_list(true)
        .await
        .map_err(from_client_error)?
        .members;
    // Members that have not started have no name.
    let matches: Vec<&Member> = members
        .iter()
        .filter(|member| !member.name.is_empty() && member.name.as_bytes() == argument)
        .collect();
    let quoted = go::quote(argument);
    match (id, matches.as_slice()) {
        (Some(id), _) if matches.is_empty() || members.iter().any(|member| member.id == id) => {
            Ok(MemberId(id))
        }
        (_, [only]) => Ok(MemberId(only.id)),
        (_, []) => refuse(format!(
            "{quoted} is neither an ID in hex nor the name of a member: {}",
            describe_members(members.iter())
        )),
        (_, several) => refuse(format!(
            "several members are named {quoted}; use an ID: {}",
            describe_members(several.iter().copied())
        )),
    }
}

fn describe_members<'a>(members: impl Iterator<Item = &'a Member>) -> String {
    let describe = |member: &Member| {
        if member.name.is_empty() {
            let urls = go::quote(member.peer_ur_ls.join(",").as_bytes());
            format!("one at {urls} that has not started ({:x})", member.id)
        } else {
            format!("{} ({:x})", go::quote(member.name.as_bytes()), member.id)
        }
    };
    members.map(describe).collect::<Vec<_>>().join(", ")
}
