//! The `table` output format, for replies that are lists.
//!
//! Source: v3.7.1 `etcdctl/ctlv3/command/printer_table.go` and `printer.go`.

use kvorum_proto::etcdserverpb::{HashKvResponse, MemberListResponse, StatusResponse};

use kvorum_cli::frame::render_table;

use super::PrintableReply;
use kvorum_cli::go;

const MEMBER_COLUMNS: &[&str] = &[
    "ID",
    "STATUS",
    "NAME",
    "PEER ADDRS",
    "CLIENT ADDRS",
    "IS LEARNER",
];
const HEALTH_COLUMNS: &[&str] = &["ENDPOINT", "HEALTH", "TOOK", "ERROR"];
const HASH_COLUMNS: &[&str] = &["ENDPOINT", "HASH", "HASH REVISION"];
const STATUS_COLUMNS: &[&str] = &[
    "ENDPOINT",
    "ID",
    "VERSION",
    "STORAGE VERSION",
    "DB SIZE",
    "IN USE",
    "PERCENTAGE NOT IN USE",
    "QUOTA",
    "IS LEADER",
    "IS LEARNER",
    "RAFT TERM",
    "RAFT INDEX",
    "RAFT APPLIED INDEX",
    "ERRORS",
    "DOWNGRADE TARGET VERSION",
    "DOWNGRADE ENABLED",
];

/// Renders the reply as a table, or returns `None` if it is not a list.
pub(super) fn render_reply(reply: &PrintableReply) -> Option<String> {
    let (header, rows) = match reply {
        PrintableReply::Members(response) => (MEMBER_COLUMNS, member_rows(response)),
        PrintableReply::Status(endpoints) => (STATUS_COLUMNS, status_rows(endpoints)),
        PrintableReply::Hashes(endpoints) => (HASH_COLUMNS, hash_rows(endpoints)),
        PrintableReply::Health(endpoints) => {
            let row = |health: &super::EndpointHealth| {
                let healthy = health.error.is_empty().to_string();
                vec![
                    health.endpoint.clone(),
                    healthy,
                    health.took.clone(),
                    health.error.clone(),
                ]
            };
            (HEALTH_COLUMNS, endpoints.iter().map(row).collect())
        }
        _ => return None,
    };
    Some(render_table(header, &rows))
}

pub(super) fn member_rows(response: &MemberListResponse) -> Vec<Vec<String>> {
    let row = |member: &kvorum_proto::etcdserverpb::Member| {
        let status = if member.name.is_empty() {
            "unstarted"
        } else {
            "started"
        };
        vec![
            format!("{:x}", member.id),
            status.to_owned(),
            super::columns::escape_name(&member.name),
            member.peer_ur_ls.join(","),
            member.client_ur_ls.join(","),
            member.is_learner.to_string(),
        ]
    };
    response.members.iter().map(row).collect()
}

pub(super) fn status_rows(endpoints: &[(String, StatusResponse)]) -> Vec<Vec<String>> {
    let row = |(endpoint, response): &(String, StatusResponse)| {
        let member = response.header.unwrap_or_default().member_id;
        let downgrade = response.downgrade_info.clone().unwrap_or_default();
        let size = |bytes: i64| go::humanize_bytes(bytes.max(0).unsigned_abs());
        // A database size of zero is reported as 0% unused.
        let in_use = response
            .db_size_in_use
            .wrapping_mul(100)
            .checked_div(response.db_size);
        vec![
            endpoint.clone(),
            format!("{member:x}"),
            response.version.clone(),
            response.storage_version.clone(),
            size(response.db_size),
            size(response.db_size_in_use),
            format!("{}%", 100 - in_use.unwrap_or(100)),
            size(response.db_size_quota),
            (response.leader == member).to_string(),
            response.is_learner.to_string(),
            response.raft_term.to_string(),
            response.raft_index.to_string(),
            response.raft_applied_index.to_string(),
            response.errors.join(", "),
            downgrade.target_version,
            downgrade.enabled.to_string(),
        ]
    };
    endpoints.iter().map(row).collect()
}

pub(super) fn hash_rows(endpoints: &[(String, HashKvResponse)]) -> Vec<Vec<String>> {
    let row = |(endpoint, response): &(String, HashKvResponse)| {
        vec![
            endpoint.clone(),
            response.hash.to_string(),
            response.hash_revision.to_string(),
        ]
    };
    endpoints.iter().map(row).collect()
}
