//! The `json` output format: a single line, bytes in base64, zero values omitted.
//!
//! Field names and order follow the Go structs: protobuf messages for keys and members, client library
//! structs for leases and watches.
//!
//! Source: v3.7.1 `etcdctl/ctlv3/command/printer_json.go`; `client/v3/lease.go`, `watch.go`.

use kvorum_proto::authpb::Permission;
use kvorum_proto::etcdserverpb::response_op::Response;
use kvorum_proto::etcdserverpb::{
    DeleteRangeResponse, HashKvResponse, Member, PutResponse, RangeResponse, ResponseHeader,
    StatusResponse, TxnResponse, WatchResponse,
};
use kvorum_proto::mvccpb::{Event, KeyValue};

use super::{EndpointHealth, PrintableReply, Printer};
use kvorum_cli::go::json_string;
use kvorum_cli::json::{ObjectBuilder, array, array_or_null, base64};

pub(super) fn render_reply(printer: &Printer, reply: &PrintableReply) -> String {
    let hex = printer.hex;
    let json = match reply {
        PrintableReply::Put(response) => put_json(response),
        PrintableReply::Range(response) => range_json(response),
        PrintableReply::Delete(response) => delete_json(response),
        PrintableReply::Txn(response) => txn_json(response),
        PrintableReply::Watch(response) => watch_json(response),
        PrintableReply::LeaseGrant(response) => header_fields(response.header)
            .raw_field("ID", response.id)
            .raw_field("TTL", response.ttl)
            .raw_field("Error", json_string(&response.error)),
        PrintableReply::LeaseKeepAlive(response) => header_fields(response.header)
            .raw_field("ID", response.id)
            .raw_field("TTL", response.ttl),
        PrintableReply::LeaseTimeToLive(response, _) => {
            let keys = response.keys.iter().map(|key| base64(key));
            header_fields(response.header)
                .raw_field("id", response.id)
                .raw_field("ttl", response.ttl)
                .raw_field("granted-ttl", response.granted_ttl)
                .raw_field("keys", array_or_null(keys))
        }
        PrintableReply::Leases(response) => {
            let leases = response
                .leases
                .iter()
                .map(|lease| ObjectBuilder::new().raw_field("id", lease.id));
            header_fields(response.header).raw_field("leases", array(leases))
        }
        PrintableReply::LeaseRevoke(_, response) => with_header(response.header),
        PrintableReply::LeaderMoved(_, _, response) => with_header(response.header),
        PrintableReply::Confirmation(_, header) => with_header(*header),
        PrintableReply::Role(_, response) => {
            let permission = |permission: &Permission| {
                ObjectBuilder::new()
                    .number_field("permType", permission.perm_type)
                    .bytes_field("key", &permission.key)
                    .bytes_field("range_end", &permission.range_end)
            };
            let permissions = response.perm.iter().map(permission);
            with_header(response.header).array_field("perm", permissions)
        }
        PrintableReply::Roles(response) => {
            with_header(response.header).string_array_field("roles", &response.roles)
        }
        PrintableReply::User(_, response) => {
            with_header(response.header).string_array_field("roles", &response.roles)
        }
        PrintableReply::Users(response) => {
            with_header(response.header).string_array_field("users", &response.users)
        }
        PrintableReply::AuthStatus(response) => with_header(response.header)
            .bool_field("enabled", response.enabled)
            .number_field("authRevision", response.auth_revision),
        PrintableReply::Downgrade(_, response) => {
            with_header(response.header).string_field("version", &response.version)
        }
        PrintableReply::Alarms(response) => {
            let alarm = |alarm: &kvorum_proto::etcdserverpb::AlarmMember| {
                ObjectBuilder::new()
                    .number_field("memberID", alarm.member_id)
                    .number_field("alarm", alarm.alarm)
            };
            let alarms = response.alarms.iter().map(alarm);
            with_header(response.header).array_field("alarms", alarms)
        }
        PrintableReply::Members(response) | PrintableReply::MemberChanged(.., response) => {
            membership_json(hex, response.header, None, &response.members)
        }
        PrintableReply::MemberAdded(response) => membership_json(
            hex,
            response.header,
            response.member.as_ref(),
            &response.members,
        ),
        PrintableReply::Health(all) => return array_or_null(all.iter().map(health_json)) + "\n",
        PrintableReply::Status(all) => return endpoints_json(all, "Status", status_json),
        PrintableReply::Hashes(all) => return endpoints_json(all, "HashKV", hash_json),
    };
    json.finish() + "\n"
}

/// Begins a response with its field `header`, if it has one.
fn with_header(header: Option<ResponseHeader>) -> ObjectBuilder {
    ObjectBuilder::new().optional_field("header", header.map(|_| header_fields(header)))
}

/// Begins an object with the fields of the header itself.
fn header_fields(header: Option<ResponseHeader>) -> ObjectBuilder {
    let header = header.unwrap_or_default();
    ObjectBuilder::new()
        .number_field("cluster_id", header.cluster_id)
        .number_field("member_id", header.member_id)
        .number_field("revision", header.revision)
        .number_field("raft_term", header.raft_term)
}

pub(super) fn key_value_json(kv: &KeyValue) -> ObjectBuilder {
    ObjectBuilder::new()
        .bytes_field("key", &kv.key)
        .number_field("create_revision", kv.create_revision)
        .number_field("mod_revision", kv.mod_revision)
        .number_field("version", kv.version)
        .bytes_field("value", &kv.value)
        .number_field("lease", kv.lease)
}

fn put_json(response: &PutResponse) -> ObjectBuilder {
    with_header(response.header)
        .optional_field("prev_kv", response.prev_kv.as_ref().map(key_value_json))
}

fn range_json(response: &RangeResponse) -> ObjectBuilder {
    with_header(response.header)
        .array_field("kvs", response.kvs.iter().map(key_value_json))
        .bool_field("more", response.more)
        .number_field("count", response.count)
}

fn delete_json(response: &DeleteRangeResponse) -> ObjectBuilder {
    with_header(response.header)
        .number_field("deleted", response.deleted)
        .array_field("prev_kvs", response.prev_kvs.iter().map(key_value_json))
}

fn txn_json(response: &TxnResponse) -> ObjectBuilder {
    let operation = |operation: &kvorum_proto::etcdserverpb::ResponseOp| {
        let (name, json) = match &operation.response {
            Some(Response::ResponseRange(response)) => ("response_range", range_json(response)),
            Some(Response::ResponsePut(response)) => ("response_put", put_json(response)),
            Some(Response::ResponseDeleteRange(response)) => {
                ("response_delete_range", delete_json(response))
            }
            Some(Response::ResponseTxn(response)) => ("response_txn", txn_json(response)),
            None => return ObjectBuilder::new().raw_field("Response", "{}"),
        };
        let response = ObjectBuilder::new().raw_field(name, json);
        ObjectBuilder::new().raw_field("Response", response)
    };
    with_header(response.header)
        .bool_field("succeeded", response.succeeded)
        .array_field("responses", response.responses.iter().map(operation))
}

fn watch_json(response: &WatchResponse) -> ObjectBuilder {
    let event = |event: &Event| {
        ObjectBuilder::new()
            .number_field("type", event.r#type)
            .optional_field("kv", event.kv.as_ref().map(key_value_json))
            .optional_field("prev_kv", event.prev_kv.as_ref().map(key_value_json))
    };
    let header = header_fields(response.header);
    let events = array_or_null(response.events.iter().map(event));
    ObjectBuilder::new()
        .raw_field("Header", header)
        .raw_field("Events", events)
        .raw_field("CompactRevision", response.compact_revision)
        .raw_field("Canceled", response.canceled)
        .raw_field("Created", response.created)
        .raw_field("CancelReason", json_string(&response.cancel_reason))
}

fn membership_json(
    hex: bool,
    header: Option<ResponseHeader>,
    added: Option<&Member>,
    members: &[Member],
) -> ObjectBuilder {
    let object = if hex {
        let header = header.unwrap_or_default();
        let object = ObjectBuilder::new()
            .raw_field("cluster_id", format_args!("\"{:x}\"", header.cluster_id));
        let object = object.raw_field("member_id", format_args!("\"{:x}\"", header.member_id));
        let object = object
            .number_field("revision", header.revision)
            .number_field("raft_term", header.raft_term);
        ObjectBuilder::new().raw_field("header", object)
    } else {
        with_header(header)
    };
    let listed = array(members.iter().map(|listed| member_json(hex, listed)));
    object
        .optional_field("member", added.map(|added| member_json(hex, added)))
        .raw_field_unless(!hex && members.is_empty(), "members", listed)
}

fn member_json(hex: bool, member: &Member) -> ObjectBuilder {
    let object = if hex {
        ObjectBuilder::new().raw_field("ID", format_args!("\"{:x}\"", member.id))
    } else {
        ObjectBuilder::new().number_field("ID", member.id)
    };
    let object = object
        .string_field("name", &member.name)
        .string_array_field("peerURLs", &member.peer_ur_ls);
    object
        .string_array_field("clientURLs", &member.client_ur_ls)
        .bool_field("isLearner", member.is_learner)
}

fn endpoints_json<T>(all: &[(String, T)], name: &str, to_json: fn(&T) -> ObjectBuilder) -> String {
    array_or_null(all.iter().map(|(endpoint, response)| {
        ObjectBuilder::new()
            .raw_field("Endpoint", json_string(endpoint))
            .raw_field(name, to_json(response))
    })) + "\n"
}

fn health_json(health: &EndpointHealth) -> ObjectBuilder {
    ObjectBuilder::new()
        .raw_field("endpoint", json_string(&health.endpoint))
        .raw_field("health", health.error.is_empty())
        .raw_field("took", json_string(&health.took))
        .string_field("error", &health.error)
}

fn status_json(response: &StatusResponse) -> ObjectBuilder {
    let downgrade = response.downgrade_info.as_ref().map(|downgrade| {
        let info = ObjectBuilder::new().bool_field("enabled", downgrade.enabled);
        info.string_field("targetVersion", &downgrade.target_version)
    });
    with_header(response.header)
        .string_field("version", &response.version)
        .number_field("dbSize", response.db_size)
        .number_field("leader", response.leader)
        .number_field("raftIndex", response.raft_index)
        .number_field("raftTerm", response.raft_term)
        .number_field("raftAppliedIndex", response.raft_applied_index)
        .string_array_field("errors", &response.errors)
        .number_field("dbSizeInUse", response.db_size_in_use)
        .bool_field("isLearner", response.is_learner)
        .string_field("storageVersion", &response.storage_version)
        .number_field("dbSizeQuota", response.db_size_quota)
        .optional_field("downgradeInfo", downgrade)
}

fn hash_json(response: &HashKvResponse) -> ObjectBuilder {
    with_header(response.header)
        .number_field("hash", response.hash)
        .number_field("compact_revision", response.compact_revision)
        .number_field("hash_revision", response.hash_revision)
}
