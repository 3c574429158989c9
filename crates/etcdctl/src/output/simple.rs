//! The `simple` output format: plain lines.
//!
//! Source: v3.7.1 `etcdctl/ctlv3/command/printer_simple.go`.

use std::io::Write as _;

use kvorum_cli::{go, print_stderr};
use kvorum_client::PermissionType;
use kvorum_proto::authpb::Permission;
use kvorum_proto::etcdserverpb::response_op::Response;
use kvorum_proto::etcdserverpb::{
    AlarmType, AuthRoleGetResponse, DeleteRangeResponse, LeaseTimeToLiveResponse, PutResponse,
    RangeResponse, TxnResponse,
};
use kvorum_proto::mvccpb::KeyValue;

use super::{PrintableReply, Printer, table};

/// `writeln!` for a `Vec`, which cannot fail.
macro_rules! line {
    ($out:expr, $($format:tt)*) => {{
        let _ = writeln!($out, $($format)*);
    }};
}

pub(super) fn render_reply(printer: &Printer, reply: &PrintableReply) -> Vec<u8> {
    let mut out = Vec::new();
    match reply {
        PrintableReply::Put(response) => write_put(printer, &mut out, response),
        PrintableReply::Range(response) => write_range(printer, &mut out, response),
        PrintableReply::Delete(response) => write_delete(printer, &mut out, response),
        PrintableReply::Txn(response) => write_txn(printer, &mut out, response),
        PrintableReply::Watch(response) => {
            for event in &response.events {
                line!(out, "{}", event.r#type().as_str_name());
                if let Some(previous) = &event.prev_kv {
                    write_key_value(printer, &mut out, previous);
                }
                write_key_value(printer, &mut out, &event.kv.clone().unwrap_or_default());
            }
        }
        PrintableReply::LeaseGrant(response) => line!(
            out,
            "lease {:016x} granted with TTL({}s)",
            response.id,
            response.ttl
        ),
        PrintableReply::LeaseRevoke(lease, _) => line!(out, "lease {lease:016x} revoked"),
        PrintableReply::LeaseKeepAlive(response) => {
            line!(
                out,
                "lease {:016x} keepalived with TTL({})",
                response.id,
                response.ttl
            );
        }
        PrintableReply::LeaseTimeToLive(response, keys) => {
            write_time_to_live(&mut out, response, *keys);
        }
        PrintableReply::Leases(response) => {
            line!(out, "found {} leases", response.leases.len());
            for lease in &response.leases {
                line!(out, "{:016x}", lease.id);
            }
        }
        PrintableReply::Alarms(response) => {
            for alarm in &response.alarms {
                let mut fields = Vec::new();
                if alarm.member_id != 0 {
                    fields.push(format!("memberID:{}", alarm.member_id));
                }
                if alarm.alarm != 0 {
                    fields.push(format!("alarm:{}", alarm_name(alarm.alarm)));
                }
                line!(out, "{}", fields.join(" "));
            }
        }
        PrintableReply::MemberAdded(response) => {
            let member = response.member.clone().unwrap_or_default();
            let role = if member.is_learner { " as learner" } else { "" };
            line!(
                out,
                "Member {:16x} added{role} to cluster {:16x}",
                member.id,
                response.header.unwrap_or_default().cluster_id
            );
        }
        PrintableReply::MemberChanged(change, member, response) => {
            let (member, cluster) = (member.0, response.header.unwrap_or_default().cluster_id);
            line!(out, "Member {member:16x} {change} cluster {cluster:16x}");
        }
        PrintableReply::Health(endpoints) => {
            for health in endpoints {
                let endpoint = &health.endpoint;
                if health.error.is_empty() {
                    line!(
                        out,
                        "{endpoint} is healthy: successfully committed proposal: took = {}",
                        health.took
                    );
                } else {
                    let error = &health.error;
                    print_stderr(&format!(
                        "{endpoint} is unhealthy: failed to commit proposal: {error}"
                    ));
                }
            }
        }
        PrintableReply::Members(response) => {
            write_comma_separated_rows(&mut out, table::member_rows(response));
        }
        PrintableReply::Status(endpoints) => {
            write_comma_separated_rows(&mut out, table::status_rows(endpoints));
        }
        PrintableReply::Hashes(endpoints) => {
            write_comma_separated_rows(&mut out, table::hash_rows(endpoints));
        }
        PrintableReply::Confirmation(what, _) => {
            out.extend_from_slice(what);
            out.push(b'\n');
        }
        PrintableReply::Role(name, response) => write_role(&mut out, name, response),
        PrintableReply::Roles(response) => write_names(&mut out, &response.roles),
        PrintableReply::User(name, response) => {
            let roles: String = response
                .roles
                .iter()
                .map(|role| format!(" {role}"))
                .collect();
            line!(out, "User: {name}\nRoles:{roles}");
        }
        PrintableReply::Users(response) => write_names(&mut out, &response.users),
        PrintableReply::AuthStatus(response) => {
            line!(out, "Authentication Status: {}", response.enabled);
            line!(out, "AuthRevision: {}", response.auth_revision);
        }
        PrintableReply::Downgrade(what, response) => {
            let version = &response.version;
            line!(out, "Downgrade {what} success, cluster version {version}");
        }
        PrintableReply::LeaderMoved(from, to, _) => {
            line!(
                out,
                "Leadership transferred from {:x} to {:x}",
                from.0,
                to.0
            );
        }
    }
    out
}

fn write_names(out: &mut Vec<u8>, names: &[String]) {
    for name in names {
        line!(out, "{}", super::columns::escape_name(name));
    }
}

/// The root role has full access without any grants.
const ROOT_ROLE: &str = "root";

fn write_role(out: &mut Vec<u8>, name: &str, response: &AuthRoleGetResponse) {
    line!(out, "Role {name}");
    let lists = [
        ("Read", PermissionType::Read),
        ("Write", PermissionType::Write),
    ];
    for (title, kind) in lists {
        line!(out, "KV {title}:");
        if name == ROOT_ROLE && response.perm.is_empty() {
            line!(out, "\t[, <open ended>");
        }
        let allows = |permission: &&Permission| {
            [kind, PermissionType::Readwrite].contains(&permission.perm_type())
        };
        for permission in response.perm.iter().filter(allows) {
            out.push(b'\t');
            write_permission_range(out, permission);
            out.push(b'\n');
        }
    }
}

fn write_permission_range(out: &mut Vec<u8>, permission: &Permission) {
    let Permission { key, range_end, .. } = permission;
    if range_end.is_empty() {
        return out.extend_from_slice(key);
    }
    out.extend(match &range_end[..] {
        [0] => [b"[", &key[..], b", <open ended>"].concat(),
        end => [b"[", &key[..], b", ", end, b")"].concat(),
    });
    if !key.is_empty() && kvorum_client::prefix_end(key) == range_end {
        out.extend([b" (prefix ", &key[..], b")"].concat());
    }
}

fn write_comma_separated_rows(out: &mut Vec<u8>, rows: Vec<Vec<String>>) {
    for row in rows {
        line!(out, "{}", row.join(", "));
    }
}

fn write_put(printer: &Printer, out: &mut Vec<u8>, response: &PutResponse) {
    line!(out, "OK");
    if let Some(previous) = &response.prev_kv {
        write_key_value(printer, out, previous);
    }
}

fn write_range(printer: &Printer, out: &mut Vec<u8>, response: &RangeResponse) {
    for kv in &response.kvs {
        write_key_value(printer, out, kv);
    }
}

fn write_delete(printer: &Printer, out: &mut Vec<u8>, response: &DeleteRangeResponse) {
    line!(out, "{}", response.deleted);
    for kv in &response.prev_kvs {
        write_key_value(printer, out, kv);
    }
}

fn write_txn(printer: &Printer, out: &mut Vec<u8>, response: &TxnResponse) {
    match response.succeeded {
        true => line!(out, "SUCCESS"),
        false => line!(out, "FAILURE"),
    }
    for operation in &response.responses {
        line!(out, "");
        match &operation.response {
            Some(Response::ResponsePut(response)) => write_put(printer, out, response),
            Some(Response::ResponseRange(response)) => write_range(printer, out, response),
            Some(Response::ResponseDeleteRange(response)) => write_delete(printer, out, response),
            // etcdctl never nests transactions.
            Some(Response::ResponseTxn(_)) | None => line!(out, "unexpected response"),
        }
    }
}

fn write_time_to_live(out: &mut Vec<u8>, response: &LeaseTimeToLiveResponse, keys: bool) {
    let LeaseTimeToLiveResponse {
        id,
        ttl,
        granted_ttl,
        ..
    } = response;
    if *granted_ttl == 0 && *ttl == -1 {
        return line!(out, "lease {id:016x} already expired");
    }
    let _ = write!(
        out,
        "lease {id:016x} granted with TTL({granted_ttl}s), remaining({ttl}s)"
    );
    if keys {
        let _ = write!(out, ", attached keys([");
        out.extend(response.keys.join(&b' '));
        let _ = write!(out, "])");
    }
    line!(out, "");
}

fn write_key_value(printer: &Printer, out: &mut Vec<u8>, kv: &KeyValue) {
    let mut text = |bytes: &[u8]| {
        if printer.hex {
            for byte in bytes {
                out.extend_from_slice(go::hex_escape(*byte).as_bytes());
            }
        } else {
            out.extend_from_slice(bytes);
        }
        out.push(b'\n');
    };
    if !printer.values_only {
        text(&kv.key);
    }
    text(&kv.value);
}

/// Returns the name of an alarm, or its number if it has none.
pub(super) fn alarm_name(alarm: i32) -> String {
    AlarmType::try_from(alarm).map_or(alarm.to_string(), |it| it.as_str_name().to_owned())
}
