//! The `user`, `role` and `auth` commands of v2 mode.

use kvorum_cli::{CommandError, ParsedArgs};
use serde_json::{Value, json};

use super::api::V2HttpClient;
use super::text::{
    canonical_path, exact_arguments, json_array_items, json_str, json_strings,
    percent_encode_url_path, plain_error, print_line,
};
use crate::password::split_or_prompt_password;

pub(super) async fn set_auth_enabled(enable: bool, line: &ParsedArgs) -> Result<(), CommandError> {
    exact_arguments::<0>(line, "No arguments accepted")?;
    let api = connect_for_auth_command(line).await?;
    let (method, state) = if enable {
        ("PUT", "Enabled")
    } else {
        ("DELETE", "Disabled")
    };
    api.send_admin_request(method, "/v2/auth/enable", None)
        .await?;
    print_line(format!("Authentication {state}"));
    Ok(())
}

/// Runs a v2 user or role subcommand. `kind` is `user` or `role`.
pub(super) async fn run_user_or_role_command(
    kind: &str,
    verb: &str,
    line: &ParsedArgs,
) -> Result<(), CommandError> {
    if verb == "list" {
        exact_arguments::<0>(line, "No arguments accepted")?;
        let list = connect_for_auth_command(line)
            .await?
            .send_admin_request("GET", &format!("/v2/auth/{kind}s"), None)
            .await?;
        json_array_items(&list[format!("{kind}s")])
            .for_each(|item| print_line(json_str(&item[kind])));
        return Ok(());
    }
    let (title, usage) = if kind == "user" {
        ("User", "Please provide a username")
    } else {
        ("Role", "Please provide a role name")
    };
    let [name] = exact_arguments(line, usage)?;
    let body = match (kind, verb) {
        ("user", "add" | "passwd") => {
            let (user, password) =
                split_or_prompt_password(&name, "New password: ", plain_error).await?;
            json!({"user": user, "password": password})
        }
        ("user", "grant" | "revoke") if line.list_flag("roles").is_empty() => {
            return Err(plain_error("No roles specified; please use `--roles`"));
        }
        ("user", "grant" | "revoke") => json!({"user": name, verb: line.list_flag("roles")}),
        (_, "grant" | "revoke") => {
            json!({"role": name, verb: {"kv": permissions_from_flags(line)?}})
        }
        _ => json!({kind: name}),
    };
    let name = json_str(&body[kind]).to_owned();
    let path = format!(
        "/v2/auth/{kind}s/{}",
        percent_encode_url_path(name.as_bytes())
    );
    let api = connect_for_auth_command(line).await?;
    let before = match (kind, verb) {
        ("role", "grant" | "revoke") => Some(api.send_admin_request("GET", &path, None).await?),
        _ => None,
    };
    if (kind, verb) == ("role", "add") && api.send_admin_request("GET", &path, None).await.is_ok() {
        return Err(plain_error(format!("Role {name} already exists")));
    }
    let method = match verb {
        "get" => "GET",
        "remove" => "DELETE",
        _ => "PUT",
    };
    let response = api
        .send_admin_request(method, &path, (method == "PUT").then_some(body))
        .await?;
    print_line(match verb {
        "get" if kind == "user" => describe_user(&name, &response),
        "get" => describe_role(&name, &response),
        // etcdctl 3.4 prints these two messages without a line break between them.
        "revoke" if before.as_ref() == Some(&response) => {
            format!("Role unchanged; already revokedRole {name} updated")
        }
        "add" => format!("{title} {name} created"),
        "remove" => format!("{title} {name} removed"),
        "passwd" => "Password updated".into(),
        _ => format!("{title} {name} updated"),
    });
    Ok(())
}

/// Connects for an auth command. With `--debug`, prints the endpoints a second time, as etcdctl 3.4 does.
async fn connect_for_auth_command(line: &ParsedArgs) -> Result<V2HttpClient, CommandError> {
    V2HttpClient::connect(line)
        .await
        .inspect(V2HttpClient::print_endpoints_if_debug)
}

fn describe_user(name: &str, response: &Value) -> String {
    let roles: Vec<_> = json_array_items(&response["roles"])
        .map(|role| json_str(&role["role"]))
        .collect();
    // etcdctl 3.4 puts extra spaces before the roles.
    let padding = " ".repeat(roles.len());
    format!("User: {name}\nRoles: {padding}{}", roles.join(" "))
}

fn describe_role(name: &str, response: &Value) -> String {
    let paths = |access: &str| {
        json_strings(&response["permissions"]["kv"][access])
            .into_iter()
            .flat_map(|path| ["\n\t", path])
            .collect::<String>()
    };
    format!(
        "Role: {name}\nKV Read:{}\nKV Write:{}",
        paths("read"),
        paths("write")
    )
}

fn permissions_from_flags(line: &ParsedArgs) -> Result<Value, CommandError> {
    let path = line.string_flag("path");
    if path.is_empty() {
        return Err(plain_error("No path specified; please use `--path`"));
    }
    let canonical = canonical_path(path.as_bytes());
    let canonical = String::from_utf8_lossy(&canonical);
    if path != canonical {
        return Err(plain_error(format!(
            "Not canonical path; please use `--path={canonical}`"
        )));
    }
    match (
        line.bool_flag("read"),
        line.bool_flag("write"),
        line.bool_flag("readwrite") || line.bool_flag("rw"),
    ) {
        (true, false, false) => Ok(json!({"read": [path]})),
        (false, true, false) => Ok(json!({"write": [path]})),
        (false, false, true) => Ok(json!({"read": [path], "write": [path]})),
        _ => Err(plain_error(
            "Please specify exactly one of --read, --write or --readwrite",
        )),
    }
}
