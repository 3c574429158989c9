//! The `fields` output format: one name and value per line.
//!
//! Source: v3.7.1 `etcdctl/ctlv3/command/printer_fields.go`.

use std::fmt::{Display, Write as _};

use kvorum_proto::etcdserverpb::response_op::Response;
use kvorum_proto::etcdserverpb::{
    DeleteRangeResponse, HashKvResponse, Member, PutResponse, RangeResponse, ResponseHeader,
    StatusResponse, TxnResponse, WatchResponse,
};
use kvorum_proto::mvccpb::KeyValue;

use super::{EndpointHealth, PrintableReply, Printer};
use kvorum_cli::go;

const PAIR_NAMES: [&str; 6] = [
    "Key",
    "CreateRevision",
    "ModRevision",
    "Version",
    "Value",
    "Lease",
];
const PREVIOUS_PAIR_NAMES: [&str; 6] = [
    "PrevKey",
    "PrevCreateRevision",
    "PrevModRevision",
    "PrevVersion",
    "PrevValue",
    "PrevLease",
];

/// Renders a reply in the `fields` output format, or returns `None` if the format does not support it.
pub(super) fn render_reply(printer: &Printer, reply: &PrintableReply) -> Option<String> {
    let mut fields = FieldsWriter {
        hex: printer.hex,
        text: String::new(),
    };
    match reply {
        PrintableReply::Put(response) => fields.write_put(response),
        PrintableReply::Range(response) => fields.write_range(response),
        PrintableReply::Delete(response) => fields.write_delete(response),
        PrintableReply::Txn(response) => fields.write_txn(response),
        PrintableReply::Watch(response) => fields.write_watch(response),
        PrintableReply::LeaseGrant(response) => {
            fields.write_header(response.header.as_ref());
            fields.write_lease_id("ID", response.id);
            fields.write_field("TTL", response.ttl);
        }
        PrintableReply::LeaseRevoke(_, response) => fields.write_header(response.header.as_ref()),
        PrintableReply::LeaseKeepAlive(response) => {
            fields.write_header(response.header.as_ref());
            fields.write_lease_id("ID", response.id);
            fields.write_field("TTL", response.ttl);
        }
        PrintableReply::LeaseTimeToLive(response, _) => {
            fields.write_header(response.header.as_ref());
            fields.write_lease_id("ID", response.id);
            fields.write_field("TTL", response.ttl);
            fields.write_field("GrantedTTL", response.granted_ttl);
            for key in &response.keys {
                fields.write_quoted_field("Key", key);
            }
        }
        PrintableReply::Leases(response) => {
            fields.write_header(response.header.as_ref());
            for lease in &response.leases {
                fields.write_lease_id("ID", lease.id);
            }
        }
        PrintableReply::Alarms(response) => {
            fields.write_header(response.header.as_ref());
            for alarm in &response.alarms {
                fields.write_cluster_or_member_id("MemberID", alarm.member_id);
                fields.write_field("AlarmType", super::simple::alarm_name(alarm.alarm));
                fields.write_blank_line();
            }
        }
        PrintableReply::Members(response) => {
            fields.write_header(response.header.as_ref());
            for member in &response.members {
                fields.write_member(member);
            }
        }
        PrintableReply::Health(endpoints) => {
            for health in endpoints {
                fields.write_health(health);
            }
        }
        PrintableReply::Status(endpoints) => {
            for (endpoint, response) in endpoints {
                fields.write_status(endpoint, response);
            }
        }
        PrintableReply::Hashes(endpoints) => {
            for (endpoint, response) in endpoints {
                fields.write_hash(endpoint, response);
            }
        }
        PrintableReply::Confirmation(_, header) => fields.write_header(header.as_ref()),
        PrintableReply::Role(_, response) => {
            fields.write_header(response.header.as_ref());
            for permission in &response.perm {
                // etcd prints two spaces before the permission type.
                let kind = permission.perm_type().as_str_name();
                fields.write_field("PermType", format_args!(" {kind}"));
                fields.write_quoted_field("Key", &permission.key);
                fields.write_quoted_field("RangeEnd", &permission.range_end);
            }
        }
        PrintableReply::Roles(response) => {
            fields.write_header(response.header.as_ref());
            fields.text += "\"Roles\" :";
            for role in &response.roles {
                fields.text += &format!(" {}", go::quote(role.as_bytes()));
            }
            fields.text.push('\n');
        }
        PrintableReply::User(..)
        | PrintableReply::Users(_)
        | PrintableReply::AuthStatus(_)
        | PrintableReply::Downgrade(..)
        | PrintableReply::MemberAdded(_)
        | PrintableReply::MemberChanged(..)
        | PrintableReply::LeaderMoved(..) => return None,
    }
    Some(fields.text)
}

struct FieldsWriter {
    hex: bool,
    text: String,
}

impl FieldsWriter {
    fn write_field(&mut self, name: &str, value: impl Display) {
        self.write_name(name);
        writeln!(self.text, "{value}").expect("a string takes any text");
    }

    fn write_quoted_field(&mut self, name: &str, value: impl AsRef<[u8]>) {
        self.write_name(name);
        go::push_quoted(&mut self.text, value.as_ref());
        self.text.push('\n');
    }

    fn write_name(&mut self, name: &str) {
        self.text.push('"');
        self.text += name;
        self.text += "\" : ";
    }

    fn write_blank_line(&mut self) {
        self.text.push('\n');
    }

    /// Writes the ID in hex with `--hex`, otherwise in decimal.
    fn write_cluster_or_member_id(&mut self, name: &str, id: u64) {
        if self.hex {
            self.write_field(name, format_args!("{id:x}"));
        } else {
            self.write_field(name, id);
        }
    }

    fn write_lease_id(&mut self, name: &str, id: i64) {
        if self.hex {
            self.write_field(name, format_args!("{id:016x}"));
        } else {
            self.write_field(name, id);
        }
    }

    fn write_header(&mut self, header: Option<&ResponseHeader>) {
        let header = header.copied().unwrap_or_default();
        self.write_cluster_or_member_id("ClusterID", header.cluster_id);
        self.write_cluster_or_member_id("MemberID", header.member_id);
        // Non-KV responses have no revision.
        if header.revision > 0 {
            self.write_field("Revision", header.revision);
        }
        self.write_field("RaftTerm", header.raft_term);
    }

    fn write_key_value(&mut self, names: &[&str; 6], kv: &KeyValue) {
        let [key, create_revision, mod_revision, version, value, lease] = names;
        self.write_quoted_field(key, &kv.key);
        self.write_field(create_revision, kv.create_revision);
        self.write_field(mod_revision, kv.mod_revision);
        self.write_field(version, kv.version);
        self.write_quoted_field(value, &kv.value);
        self.write_lease_id(lease, kv.lease);
    }

    fn write_put(&mut self, response: &PutResponse) {
        self.write_header(response.header.as_ref());
        if let Some(previous) = &response.prev_kv {
            self.write_key_value(&PREVIOUS_PAIR_NAMES, previous);
        }
    }

    fn write_range(&mut self, response: &RangeResponse) {
        self.write_header(response.header.as_ref());
        for kv in &response.kvs {
            self.write_key_value(&PAIR_NAMES, kv);
        }
        self.write_field("More", response.more);
        self.write_field("Count", response.count);
    }

    fn write_delete(&mut self, response: &DeleteRangeResponse) {
        self.write_header(response.header.as_ref());
        self.write_field("Deleted", response.deleted);
        for kv in &response.prev_kvs {
            self.write_key_value(&PREVIOUS_PAIR_NAMES, kv);
        }
    }

    fn write_txn(&mut self, response: &TxnResponse) {
        self.write_header(response.header.as_ref());
        self.write_field("Succeeded", response.succeeded);
        for operation in &response.responses {
            match &operation.response {
                Some(Response::ResponsePut(response)) => self.write_put(response),
                Some(Response::ResponseRange(response)) => self.write_range(response),
                Some(Response::ResponseDeleteRange(response)) => self.write_delete(response),
                // etcdctl never nests transactions.
                Some(Response::ResponseTxn(_)) | None => self.write_quoted_field("Unknown", ""),
            }
        }
    }

    fn write_watch(&mut self, response: &WatchResponse) {
        self.write_header(response.header.as_ref());
        for event in &response.events {
            self.write_field("Type", event.r#type().as_str_name());
            if let Some(previous) = &event.prev_kv {
                self.write_key_value(&PREVIOUS_PAIR_NAMES, previous);
            }
            self.write_key_value(&PAIR_NAMES, &event.kv.clone().unwrap_or_default());
        }
    }

    fn write_member(&mut self, member: &Member) {
        self.write_cluster_or_member_id("ID", member.id);
        self.write_quoted_field("Name", &member.name);
        for url in &member.peer_ur_ls {
            self.write_quoted_field("PeerURL", url);
        }
        for url in &member.client_ur_ls {
            self.write_quoted_field("ClientURL", url);
        }
        self.write_field("IsLearner", member.is_learner);
        self.write_blank_line();
    }

    fn write_health(&mut self, health: &EndpointHealth) {
        self.write_quoted_field("Endpoint", &health.endpoint);
        self.write_field("Health", health.error.is_empty());
        self.write_field("Took", &health.took);
        self.write_field("Error", &health.error);
        self.write_blank_line();
    }

    fn write_status(&mut self, endpoint: &str, response: &StatusResponse) {
        self.write_header(response.header.as_ref());
        let downgrade = response.downgrade_info.clone().unwrap_or_default();
        self.write_quoted_field("Version", &response.version);
        self.write_quoted_field("StorageVersion", &response.storage_version);
        self.write_field("DBSize", response.db_size);
        self.write_field("DBSizeInUse", response.db_size_in_use);
        self.write_field("DBSizeQuota", response.db_size_quota);
        self.write_field("Leader", response.leader);
        self.write_field("IsLearner", response.is_learner);
        self.write_field("RaftIndex", response.raft_index);
        self.write_field("RaftTerm", response.raft_term);
        self.write_field("RaftAppliedIndex", response.raft_applied_index);
        self.write_field("Errors", format_args!("[{}]", response.errors.join(" ")));
        self.write_quoted_field("Endpoint", endpoint);
        self.write_quoted_field("DowngradeTargetVersion", &downgrade.target_version);
        self.write_field("DowngradeEnabled", downgrade.enabled);
        self.write_blank_line();
    }

    fn write_hash(&mut self, endpoint: &str, response: &HashKvResponse) {
        self.write_header(response.header.as_ref());
        self.write_quoted_field("Endpoint", endpoint);
        self.write_field("Hash", response.hash);
        self.write_field("HashRevision", response.hash_revision);
        self.write_blank_line();
    }
}
