//! Commands on keys and directories.

use std::io::Read as _;

use kvorum_cli::failure::ERROR;
use kvorum_cli::json::{self, Object};
use kvorum_cli::line::Value as FlagValue;
use kvorum_cli::{Failure, Line, complain, go, input};
use serde_json::Value;

use super::api::{Answer, Api, SERVER_ERROR, error, escape, failure, items, say, text};

/// Flags and the query parameters that they set.
const PARAMETERS: [(&str, &str); 9] = [
    ("ttl", "ttl"),
    ("sort", "sorted"),
    ("quorum", "quorum"),
    ("recursive", "recursive"),
    ("dir", "dir"),
    ("with-value", "prevValue"),
    ("with-index", "prevIndex"),
    ("swap-with-value", "prevValue"),
    ("swap-with-index", "prevIndex"),
];

pub(super) async fn run(api: &Api, verb: &str, line: &Line) -> Result<(), Failure> {
    if verb == "exec-watch" && line.arguments.len() < 2 {
        return Err(error(ERROR, "key and command to exec required"));
    }
    if verb != "ls" && line.arguments.is_empty() {
        return Err(error(ERROR, "key required"));
    }
    let (method, query) = match verb {
        "watch" | "exec-watch" => return watch(api, line, verb == "exec-watch").await,
        "mk" if line.flag("in-order") => ("POST", ""),
        "mk" => ("PUT", "prevExist=false"),
        "mkdir" => ("PUT", "dir=true&prevExist=false"),
        "set" => ("PUT", ""),
        "setdir" => ("PUT", "dir=true"),
        "update" => ("PUT", "prevExist=true"),
        "updatedir" => ("PUT", "dir=true&prevExist=true"),
        "rm" => ("DELETE", ""),
        "rmdir" => ("DELETE", "dir=true"),
        _ => ("GET", ""),
    };
    let body = if matches!(verb, "mk" | "set" | "update") {
        format!("value={}", escape(&value(line)?))
    } else {
        String::new()
    };
    let response = request(api, line, method, query, &body).await?;
    let node = &response.body["node"];
    match (verb, node["dir"] == true, line.text("output") == "simple") {
        ("get", true, _) => return Err(failure(format!("{}: is a directory", text(&node["key"])))),
        ("ls", false, true) => say(text(&node["key"])),
        ("ls", true, true) => list(node, line.flag("p")),
        (_, true, true) | ("updatedir", _, true) => {}
        _ => print(&response, line),
    }
    Ok(())
}

fn value(line: &Line) -> Result<Vec<u8>, Failure> {
    if let Some(value) = line.arguments.get(1) {
        return Ok(value.clone());
    }
    let mut value = Vec::new();
    match std::io::stdin().read_to_end(&mut value) {
        Ok(1..) => Ok(value),
        _ => Err(error(ERROR, "value required")),
    }
}

async fn request(
    api: &Api,
    line: &Line,
    method: &'static str,
    query: &str,
    body: &str,
) -> Result<Answer, Failure> {
    let mut names = Vec::new();
    for name in line
        .arguments
        .iter()
        .take(1)
        .flat_map(|key| key.split(|&byte| byte == b'/'))
    {
        match name {
            b"" | b"." => {}
            b".." => drop(names.pop()),
            _ => names.push(escape(name)),
        }
    }
    let mut path = format!("/v2/keys/{}?{query}", names.join("/"));
    for (flag, parameter) in PARAMETERS
        .into_iter()
        .filter(|(flag, _)| line.is_given(flag))
    {
        let value = match line.value(flag) {
            FlagValue::Bool(value) => value.to_string(),
            FlagValue::Int(value) if value != 0 => value.to_string(),
            FlagValue::Bytes(value) if !value.is_empty() => escape(&value),
            _ => continue,
        };
        path += &format!("&{parameter}={value}");
    }
    let response = api.send(&api.endpoints, method, &path, body).await?;
    if response.status < 300 {
        Ok(response)
    } else {
        Err(error(SERVER_ERROR, response.message()))
    }
}

async fn watch(api: &Api, line: &Line, executes: bool) -> Result<(), Failure> {
    tokio::spawn(async {
        if tokio::signal::ctrl_c().await.is_ok() {
            std::process::exit(0);
        }
    });
    let mut after = u64::try_from(line.int("after-index")).unwrap_or(0);
    loop {
        let next = if after == 0 { 0 } else { after + 1 };
        let response = request(api, line, "GET", &format!("wait=true&waitIndex={next}"), "").await?;
        let (node, action) = (&response.body["node"], text(&response.body["action"]));
        // An empty response means that the server ended the long poll.
        let Some(index) = node["modifiedIndex"].as_u64() else {
            continue;
        };
        after = index;
        let key = text(&node["key"]);
        match (node["dir"] == true, executes) {
            (true, true) => complain(&format!("Ignored dir {key} change")),
            (true, false) => {}
            (false, true) => {
                tokio::process::Command::new(input::path(&line.arguments[1]))
                    .args(line.arguments[2..].iter().map(|word| input::path(word)))
                    .env("ETCD_WATCH_ACTION", action)
                    .env("ETCD_WATCH_MODIFIED_INDEX", index.to_string())
                    .env("ETCD_WATCH_KEY", key)
                    .env("ETCD_WATCH_VALUE", text(&node["value"]))
                    .spawn()
                    .map_err(failure)?;
            }
            (false, false) => {
                if line.flag("recursive") {
                    say(format!("[{action}] {key}"));
                }
                print(&response, line);
                if !line.flag("forever") {
                    return Ok(());
                }
            }
        }
    }
}

fn list(directory: &Value, marks_directories: bool) {
    for node in items(&directory["nodes"]) {
        let mark = if marks_directories && node["dir"] == true {
            "/"
        } else {
            ""
        };
        say(format!("{}{mark}", text(&node["key"])));
        list(node, marks_directories);
    }
}

fn print(response: &Answer, line: &Line) {
    let [action, node, previous] = ["action", "node", "prevNode"].map(|name| &response.body[name]);
    let previous_value = format!("PrevNode.Value: {}", text(&previous["value"]));
    match line.text("output").as_str() {
        "simple" if action == "delete" => say(previous_value),
        "simple" => say(text(&node["value"])),
        "extended" => {
            say(format!(
                "Key: {}\nCreated-Index: {}\nModified-Index: {}",
                text(&node["key"]),
                number(node, "createdIndex"),
                number(node, "modifiedIndex")
            ));
            if !previous.is_null() {
                say(previous_value);
            }
            say(format!(
                "TTL: {}\nIndex: {}",
                number(node, "ttl"),
                response.index
            ));
            if action != "delete" {
                say(format!("\n{}", text(&node["value"])));
            }
        }
        "json" => say(Object::new()
            .always("action", action)
            .always("node", to_json(node))
            .always("prevNode", to_json(previous))
            .end()),
        other => complain(&format!("Unsupported output format: {other}")),
    }
}

fn number(node: &Value, name: &str) -> i64 {
    node[name].as_i64().unwrap_or(0)
}

fn to_json(node: &Value) -> String {
    if node.is_null() {
        return "null".into();
    }
    let children = if node["nodes"].is_null() {
        "null".into()
    } else {
        json::array(items(&node["nodes"]).map(to_json))
    };
    Object::new()
        .always("key", go::json_string(text(&node["key"])))
        .flag("dir", node["dir"] == true)
        .always("value", go::json_string(text(&node["value"])))
        .always("nodes", children)
        .always("createdIndex", number(node, "createdIndex"))
        .always("modifiedIndex", number(node, "modifiedIndex"))
        .string("expiration", text(&node["expiration"]))
        .number("ttl", number(node, "ttl"))
        .end()
}
