//! Formats responses for output.
//!
//! Each format is a function of a [`Reply`]. The command fails if the format does not support the reply.
//!
//! Source: v3.7.1 `etcdctl/ctlv3/command/printer.go` and the files beside it.

mod fields;
mod json;
mod protobuf;
mod simple;
mod table;

use kvorum_proto::etcdserverpb::{
    AlarmResponse, AuthRoleGetResponse, AuthRoleListResponse, AuthStatusResponse,
    AuthUserGetResponse, AuthUserListResponse, DeleteRangeResponse, DowngradeResponse,
    HashKvResponse, LeaseGrantResponse, LeaseKeepAliveResponse, LeaseLeasesResponse,
    LeaseRevokeResponse, LeaseTimeToLiveResponse, MemberAddResponse, MemberListResponse,
    MemberPromoteResponse, MemberRemoveResponse, MemberUpdateResponse, MoveLeaderResponse,
    PutResponse, RangeResponse, ResponseHeader, StatusResponse, TxnResponse, WatchResponse,
};
use kvorum_proto::ids::MemberId;

use kvorum_cli::Failure;
use kvorum_cli::failure::BAD_FEATURE;
use kvorum_cli::print_bytes;

/// The value of `--write-out`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Format {
    Simple,
    Fields,
    Json,
    Protobuf,
    Table,
}

/// Prints replies in the selected format.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Printer {
    pub(crate) format: Format,
    /// Print bytes and some IDs in hex.
    pub(crate) hex: bool,
    /// Omit keys.
    pub(crate) values_only: bool,
}

pub(crate) enum Reply {
    Put(PutResponse),
    Range(RangeResponse),
    Delete(DeleteRangeResponse),
    Txn(TxnResponse),
    Watch(WatchResponse),
    LeaseGrant(LeaseGrantResponse),
    /// With the ID of the lease, which the response lacks.
    LeaseRevoke(i64, LeaseRevokeResponse),
    LeaseKeepAlive(LeaseKeepAliveResponse),
    /// The flag says whether keys were requested.
    LeaseTimeToLive(LeaseTimeToLiveResponse, bool),
    Leases(LeaseLeasesResponse),
    Alarms(AlarmResponse),
    Members(MemberListResponse),
    MemberAdded(MemberAddResponse),
    MemberRemoved(MemberId, MemberRemoveResponse),
    MemberUpdated(MemberId, MemberUpdateResponse),
    MemberPromoted(MemberId, MemberPromoteResponse),
    Health(Vec<Health>),
    Status(Vec<(String, StatusResponse)>),
    Hashes(Vec<(String, HashKvResponse)>),
    /// A header-only response and the message to print. The message is bytes because it may contain a key.
    Done(Vec<u8>, Option<ResponseHeader>),
    /// With the name of the role.
    Role(String, AuthRoleGetResponse),
    Roles(AuthRoleListResponse),
    /// With the name of the user.
    User(String, AuthUserGetResponse),
    Users(AuthUserListResponse),
    AuthStatus(AuthStatusResponse),
    /// With the name of the action.
    Downgrade(&'static str, DowngradeResponse),
    /// Old leader, new leader.
    LeaderMoved(MemberId, MemberId, MoveLeaderResponse),
}

pub(crate) struct Health {
    pub(crate) endpoint: String,
    pub(crate) healthy: bool,
    /// Formatted response time.
    pub(crate) took: String,
    /// Empty if healthy.
    pub(crate) error: String,
}

impl Reply {
    pub(crate) fn done(message: impl Into<Vec<u8>>, header: Option<ResponseHeader>) -> Self {
        Self::Done(message.into(), header)
    }
}

impl Printer {
    /// Writes the reply to standard output.
    ///
    /// # Errors
    /// The format does not support the reply.
    pub(crate) fn print(&self, reply: &Reply) -> Result<(), Failure> {
        let bytes = self.render(reply)?;
        print_bytes(&bytes);
        Ok(())
    }

    fn render(&self, reply: &Reply) -> Result<Vec<u8>, Failure> {
        let (name, rendered) = match self.format {
            Format::Simple => return Ok(simple::render(self, reply)),
            Format::Json => return Ok(json::render(self, reply).into_bytes()),
            Format::Fields => ("fields", fields::render(self, reply)),
            Format::Protobuf => return protobuf::render(reply),
            Format::Table => ("table", table::render(reply)),
        };
        rendered
            .map(String::into_bytes)
            .ok_or_else(|| unsupported(name))
    }
}

fn unsupported(format: &str) -> Failure {
    Failure::new(
        BAD_FEATURE,
        format!("{format} not supported as output format"),
    )
}
