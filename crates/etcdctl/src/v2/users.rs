//! `user`, `role` and `auth`.

use kvorum_cli::{Failure, Line};
use serde_json::{Value, json};

use super::api::{Api, arguments, escape, failure, items, say, text, texts, with_password};

pub(super) async fn switch(api: &Api, enable: bool) -> Result<(), Failure> {
    let (method, state) = if enable {
        ("PUT", "Enabled")
    } else {
        ("DELETE", "Disabled")
    };
    api.manage(method, "/v2/auth/enable", None).await?;
    say(format!("Authentication {state}"));
    Ok(())
}

/// `kind` is `user` or `role`.
pub(super) async fn run(api: &Api, kind: &str, verb: &str, line: &Line) -> Result<(), Failure> {
    if verb == "list" {
        let list = api
            .manage("GET", &format!("/v2/auth/{kind}s"), None)
            .await?;
        items(&list[format!("{kind}s")]).for_each(|item| say(text(&item[kind])));
        return Ok(());
    }
    let (title, usage) = if kind == "user" {
        ("User", "Please provide a username")
    } else {
        ("Role", "Please provide a role name")
    };
    let [name] = arguments(line, usage)?;
    let body = match (kind, verb) {
        ("user", "add" | "passwd") => {
            let (user, password) = with_password(&name, "New password: ").await?;
            json!({"user": user, "password": password})
        }
        ("user", "grant" | "revoke") if line.list("roles").is_empty() => {
            return Err(failure("No roles specified; please use `--roles`"));
        }
        ("user", "grant" | "revoke") => json!({"user": name, verb: line.list("roles")}),
        (_, "grant" | "revoke") => json!({"role": name, verb: {"kv": permissions(line)?}}),
        _ => json!({kind: name}),
    };
    let name = text(&body[kind]).to_owned();
    let path = format!("/v2/auth/{kind}s/{}", escape(name.as_bytes()));
    if (kind, verb) == ("role", "add") && api.manage("GET", &path, None).await.is_ok() {
        return Err(failure(format!("Role {name} already exists")));
    }
    let method = match verb {
        "get" => "GET",
        "remove" => "DELETE",
        _ => "PUT",
    };
    let response = api
        .manage(method, &path, (method == "PUT").then_some(body))
        .await?;
    say(match verb {
        "get" if kind == "user" => {
            let roles: Vec<_> = items(&response["roles"])
                .map(|role| text(&role["role"]))
                .collect();
            // etcdctl 3.4 puts extra spaces before the roles.
            let padding = " ".repeat(roles.len());
            format!("User: {name}\nRoles: {padding}{}", roles.join(" "))
        }
        "get" => {
            let paths = |access: &str| {
                texts(&response["permissions"]["kv"][access])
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
        "add" => format!("{title} {name} created"),
        "remove" => format!("{title} {name} removed"),
        "passwd" => "Password updated".into(),
        _ => format!("{title} {name} updated"),
    });
    Ok(())
}

fn permissions(line: &Line) -> Result<Value, Failure> {
    let path = line.text("path");
    if path.is_empty() {
        return Err(failure("No path specified; please use `--path`"));
    }
    if !path.starts_with('/') {
        return Err(failure(format!(
            "Not canonical path; please use `--path=/{path}`"
        )));
    }
    match (
        line.flag("read"),
        line.flag("write"),
        line.flag("readwrite") || line.flag("rw"),
    ) {
        (true, false, false) => Ok(json!({"read": [path]})),
        (false, true, false) => Ok(json!({"write": [path]})),
        (false, false, true) => Ok(json!({"read": [path], "write": [path]})),
        _ => Err(failure(
            "Please specify exactly one of --read, --write or --readwrite",
        )),
    }
}
