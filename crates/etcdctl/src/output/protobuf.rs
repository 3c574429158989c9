//! The `protobuf` output format: the encoded message, without a newline.
//!
//! Two quirks of the official tool are kept, because scripts may rely on them: lease responses print only
//! their header, and `lease revoke` is unsupported.
//!
//! Source: v3.7.1 `etcdctl/ctlv3/command/printer_protobuf.go`.

use kvorum_proto::etcdserverpb::{AuthUserDeleteResponse, ResponseHeader, WatchResponse};
use prost::Message as _;

use super::{PrintableReply, unsupported_format_error};
use kvorum_cli::CommandError;

pub(super) fn render_reply(reply: &PrintableReply) -> Result<Vec<u8>, CommandError> {
    let header = |header: &Option<ResponseHeader>| header.unwrap_or_default().encode_to_vec();
    Ok(match reply {
        PrintableReply::Put(response) => response.encode_to_vec(),
        PrintableReply::Range(response) => response.encode_to_vec(),
        PrintableReply::Delete(response) => response.encode_to_vec(),
        PrintableReply::Txn(response) => response.encode_to_vec(),
        PrintableReply::Watch(response) => {
            let shown = WatchResponse {
                watch_id: 0,
                cancel_reason: String::new(),
                fragment: false,
                ..response.clone()
            };
            shown.encode_to_vec()
        }
        PrintableReply::LeaseGrant(response) => header(&response.header),
        PrintableReply::LeaseKeepAlive(response) => header(&response.header),
        PrintableReply::LeaseTimeToLive(response, _) => header(&response.header),
        PrintableReply::Leases(response) => header(&response.header),
        PrintableReply::LeaseRevoke(..) => {
            let text = "marshal unsupported for type *clientv3.LeaseRevokeResponse";
            return Err(CommandError::bad_feature(text));
        }
        PrintableReply::Alarms(response) => response.encode_to_vec(),
        PrintableReply::Members(response) => response.encode_to_vec(),
        PrintableReply::MemberAdded(response) => response.encode_to_vec(),
        PrintableReply::MemberChanged(.., response) => response.encode_to_vec(),
        PrintableReply::LeaderMoved(_, _, response) => response.encode_to_vec(),
        // All header-only responses have the same encoding.
        PrintableReply::Confirmation(_, header) => {
            AuthUserDeleteResponse { header: *header }.encode_to_vec()
        }
        PrintableReply::Role(_, response) => response.encode_to_vec(),
        PrintableReply::Roles(response) => response.encode_to_vec(),
        PrintableReply::User(_, response) => response.encode_to_vec(),
        PrintableReply::Users(response) => response.encode_to_vec(),
        PrintableReply::AuthStatus(response) => response.encode_to_vec(),
        PrintableReply::Downgrade(_, response) => response.encode_to_vec(),
        PrintableReply::Health(_) | PrintableReply::Status(_) | PrintableReply::Hashes(_) => {
            return Err(unsupported_format_error("protobuf"));
        }
    })
}
