//! Formats responses for output.
//!
//! Each format is a function of a [`PrintableReply`]. The command fails if the format does not support the reply.
//!
//! Source: v3.7.1 `etcdctl/ctlv3/command/printer.go` and the files beside it.

pub(crate) mod changes;
pub(crate) mod columns;
mod fields;
pub(crate) mod findings;
pub(crate) mod history;
pub(crate) mod insight;
mod json;
pub(crate) mod objects;
mod protobuf;
mod simple;
pub(crate) mod slow_requests;
pub(crate) mod status;
mod story;
mod table;
pub(crate) mod undo_objects;
pub(crate) mod usage;
pub(crate) mod yaml;

use kvorum_proto::etcdserverpb::{
    AlarmResponse, AuthRoleGetResponse, AuthRoleListResponse, AuthStatusResponse,
    AuthUserGetResponse, AuthUserListResponse, DeleteRangeResponse, DowngradeResponse,
    HashKvResponse, LeaseGrantResponse, LeaseKeepAliveResponse, LeaseLeasesResponse,
    LeaseRevokeResponse, LeaseTimeToLiveResponse, MemberAddResponse, MemberListResponse,
    MoveLeaderResponse, PutResponse, RangeResponse, ResponseHeader, StatusResponse, TxnResponse,
    WatchResponse,
};
use kvorum_proto::ids::MemberId;

pub(crate) use kvorum_cli::OutputFormat;
use kvorum_cli::json::escape_invisible;
use kvorum_cli::{CommandError, print_bytes};

/// The smallest share of a page that a thread decodes, so that a few objects are not split up.
pub(crate) const PAIRS_PER_THREAD_MIN: usize = 16;

/// Prints replies in the selected format.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Printer {
    pub(crate) format: OutputFormat,
    /// Print YAML instead, which only `get`, `watch` and `export` offer. They call [`yaml`] themselves.
    pub(crate) is_yaml: bool,
    /// Print bytes and some IDs in hex.
    pub(crate) hex: bool,
    /// Print values without their keys.
    pub(crate) values_only: bool,
}

pub(crate) enum PrintableReply {
    Put(PutResponse),
    Range(RangeResponse),
    Delete(DeleteRangeResponse),
    Txn(TxnResponse),
    Watch(WatchResponse),
    LeaseGrant(LeaseGrantResponse),
    /// A lease revoke response and the lease's ID, which the response lacks.
    LeaseRevoke(i64, LeaseRevokeResponse),
    LeaseKeepAlive(LeaseKeepAliveResponse),
    /// A lease's TTL response, and whether its keys were requested.
    LeaseTimeToLive(LeaseTimeToLiveResponse, bool),
    Leases(LeaseLeasesResponse),
    Alarms(AlarmResponse),
    Members(MemberListResponse),
    MemberAdded(MemberAddResponse),
    /// What was done to which member, and the response. Those of all three changes are encoded like a member list.
    MemberChanged(&'static str, MemberId, MemberListResponse),
    Health(Vec<EndpointHealth>),
    Status(Vec<(String, StatusResponse)>),
    Hashes(Vec<(String, HashKvResponse)>),
    /// A header-only response and the message to print. The message is bytes because it may contain a key.
    Confirmation(Vec<u8>, Option<ResponseHeader>),
    /// A role's name and its permissions.
    Role(String, AuthRoleGetResponse),
    Roles(AuthRoleListResponse),
    /// A user's name and roles.
    User(String, AuthUserGetResponse),
    Users(AuthUserListResponse),
    AuthStatus(AuthStatusResponse),
    /// The name of a downgrade action and its response.
    Downgrade(&'static str, DowngradeResponse),
    /// A leadership transfer: the old leader, the new leader and the response.
    LeaderMoved(MemberId, MemberId, MoveLeaderResponse),
}

pub(crate) struct EndpointHealth {
    pub(crate) endpoint: String,
    /// The formatted duration of the endpoint's health check.
    pub(crate) took: String,
    /// Why the endpoint is unhealthy; empty if it is healthy.
    pub(crate) error: String,
}

impl Printer {
    /// For our own commands, which have only two formats.
    pub(crate) fn wants_json(&self) -> Result<bool, CommandError> {
        match self.format {
            OutputFormat::Simple => Ok(false),
            OutputFormat::Json => Ok(true),
            _ => Err(CommandError::bad_feature(
                "the output format must be simple or json",
            )),
        }
    }

    /// Writes the reply to standard output.
    ///
    /// # Errors
    /// The format does not support the reply.
    pub(crate) fn print(&self, reply: &PrintableReply) -> Result<(), CommandError> {
        let supported = |name: &str, text: Option<String>| {
            text.map(String::into_bytes)
                .ok_or_else(|| unsupported_format_error(name))
        };
        let bytes = match self.format {
            OutputFormat::Simple => simple::render_reply(self, reply),
            OutputFormat::Json => escape_invisible(json::render_reply(self, reply)).into_bytes(),
            OutputFormat::Fields => supported("fields", fields::render_reply(self, reply))?,
            OutputFormat::Protobuf => protobuf::render_reply(reply)?,
            OutputFormat::Table => supported("table", table::render_reply(reply))?,
        };
        print_bytes(&bytes);
        Ok(())
    }

    /// Prints a response that has only a header.
    pub(crate) fn confirm(
        &self,
        message: impl Into<Vec<u8>>,
        header: Option<ResponseHeader>,
    ) -> Result<(), CommandError> {
        self.print(&PrintableReply::Confirmation(message.into(), header))
    }
}

fn unsupported_format_error(format: &str) -> CommandError {
    CommandError::bad_feature(format!("{format} not supported as output format"))
}
