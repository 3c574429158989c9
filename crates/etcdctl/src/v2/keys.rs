//! The v2 commands that read, write, delete and watch keys and directories.

use std::collections::BTreeMap;

use kvorum_cli::failure::ERROR;
use kvorum_cli::json::{self, ObjectBuilder};
use kvorum_cli::line::FlagValue;
use kvorum_cli::{CommandError, ParsedArgs, go, print_stderr, print_text};
use serde_json::Value;

use super::api::{SERVER_ERROR, SendError, V2_OFF_HINT, V2HttpClient, V2JsonResponse};
use super::text::{
    canonical_path, encode_form_value, json_array_items, json_str, percent_encode_url_path,
    plain_error, prefixed_error, print_line,
};
use crate::run::user_command;
use crate::stdin;

const NOT_A_V2_SERVER: &str =
    "client: response is invalid json. The endpoint is probably not valid etcd cluster endpoint";

/// Flags and the query parameters that they set.
const PARAMETERS: [(&str, &str); 8] = [
    ("sort", "sorted"),
    ("quorum", "quorum"),
    ("recursive", "recursive"),
    ("dir", "dir"),
    ("with-value", "prevValue"),
    ("with-index", "prevIndex"),
    ("swap-with-value", "prevValue"),
    ("swap-with-index", "prevIndex"),
];

pub(super) async fn run_key_command(
    api: &V2HttpClient,
    verb: &str,
    line: &ParsedArgs,
) -> Result<(), CommandError> {
    if verb == "exec-watch" && line.arguments.len() < 2 {
        return Err(prefixed_error(ERROR, "key and command to exec required"));
    }
    if verb != "ls" && line.arguments.is_empty() {
        return Err(prefixed_error(ERROR, "key required"));
    }
    let (method, query) = match verb {
        "watch" | "exec-watch" => {
            return watch_and_print_or_exec(api, line, verb == "exec-watch").await;
        }
        "mk" if line.bool_flag("in-order") => ("POST", ""),
        "mk" => ("PUT", "prevExist=false"),
        "mkdir" => ("PUT", "dir=true&prevExist=false"),
        "set" => ("PUT", ""),
        "setdir" => ("PUT", "dir=true"),
        "update" => ("PUT", "prevExist=true"),
        "updatedir" => ("PUT", "dir=true&prevExist=true"),
        "rm" => ("DELETE", ""),
        "rmdir" => ("DELETE", "dir=true"),
        _ => ("GET", "quorum=false&recursive=false&sorted=false"),
    };
    let mut form = Vec::new();
    if line.is_flag_set("ttl") && line.int_flag("ttl") > 0 {
        form.push(format!("ttl={}", line.int_flag("ttl")));
    }
    if matches!(verb, "mk" | "set" | "update") {
        let value = match line.arguments.get(1) {
            Some(value) => Some(value.clone()),
            None => stdin::read_value(stdin::INPUT_BYTES_MAX)?,
        };
        let value = value.ok_or_else(|| prefixed_error(ERROR, "value required"))?;
        form.push(format!("value={}", encode_form_value(&value)));
    }
    let response = send_key_request(api, line, method, query, &form.join("&")).await?;
    let node = &response.body["node"];
    match (
        verb,
        node["dir"] == true,
        line.string_flag("output") == "simple",
    ) {
        ("get", true, _) => {
            return Err(plain_error(format!(
                "{}: is a directory",
                json_str(&node["key"])
            )));
        }
        ("ls", false, true) => print_line(json_str(&node["key"])),
        ("ls", true, true) => {
            let mut keys = String::new();
            write_keys_recursively(&mut keys, node, line.bool_flag("p"));
            print_text(&keys);
        }
        (_, true, true) | ("updatedir", _, true) => {}
        _ => print_response(&response, line),
    }
    Ok(())
}

async fn send_key_request(
    api: &V2HttpClient,
    line: &ParsedArgs,
    method: &'static str,
    query: &str,
    body: &str,
) -> Result<V2JsonResponse, CommandError> {
    let sent = api
        .send_with_failover(method, &key_request_path_and_query(line, query), body)
        .await;
    let response = sent.map_err(|error| match &error {
        // etcdctl 3.4 reports only one attempt to create a key.
        SendError::Unavailable(errors)
            if errors.len() == 1 && query.contains("prevExist=false") =>
        {
            prefixed_error(SERVER_ERROR, &errors[0].message)
        }
        _ => error.command_error_with_code(SERVER_ERROR),
    })?;
    if response.status < 300 {
        return Ok(response);
    }
    let message = match response.body {
        _ if response.is_v2_disabled() => format!("{NOT_A_V2_SERVER}\n{V2_OFF_HINT}"),
        Value::Null => NOT_A_V2_SERVER.to_owned(),
        _ => response.error_message(),
    };
    Err(prefixed_error(SERVER_ERROR, message))
}

/// Builds the URL path and query of a v2 key request. Flags override the query parameters in `defaults`.
fn key_request_path_and_query(line: &ParsedArgs, defaults: &str) -> String {
    let defaults = defaults.split('&').filter_map(|pair| pair.split_once('='));
    let mut query: BTreeMap<_, _> = defaults
        .map(|(name, value)| (name, value.to_owned()))
        .collect();
    for (flag, parameter) in PARAMETERS
        .into_iter()
        .filter(|(flag, _)| line.is_flag_set(flag))
    {
        let value = match line.flag_value(flag) {
            FlagValue::Bool(true) => true.to_string(),
            FlagValue::Int(value) if value != 0 => value.cast_unsigned().to_string(),
            FlagValue::Bytes(value) if !value.is_empty() => encode_form_value(&value),
            _ => continue,
        };
        query.insert(parameter, value);
    }
    let key = canonical_path(line.arguments.first().map_or(b"/", Vec::as_slice));
    let query: Vec<_> = query
        .iter()
        .map(|(name, value)| format!("{name}={value}"))
        .collect();
    let separator = if query.is_empty() { "" } else { "?" };
    format!(
        "/v2/keys{}{separator}{}",
        percent_encode_url_path(&key),
        query.join("&")
    )
}

async fn watch_and_print_or_exec(
    api: &V2HttpClient,
    line: &ParsedArgs,
    executes: bool,
) -> Result<(), CommandError> {
    let mut after = u64::try_from(line.int_flag("after-index")).unwrap_or(0);
    loop {
        let next = if after == 0 { 0 } else { after + 1 };
        let response = send_key_request(
            api,
            line,
            "GET",
            &format!("recursive=false&wait=true&waitIndex={next}"),
            "",
        )
        .await?;
        let (node, action) = (&response.body["node"], json_str(&response.body["action"]));
        // An empty response means that the server ended the long poll.
        let Some(index) = node["modifiedIndex"].as_u64() else {
            continue;
        };
        after = index;
        let key = json_str(&node["key"]);
        match (node["dir"] == true, executes) {
            (true, true) => print_stderr(&format!("Ignored dir {key} change")),
            (true, false) => {}
            (false, true) => {
                user_command(&line.arguments[1], &line.arguments[2..])
                    .env("ETCD_WATCH_ACTION", action)
                    .env("ETCD_WATCH_MODIFIED_INDEX", index.to_string())
                    .env("ETCD_WATCH_KEY", key)
                    .env("ETCD_WATCH_VALUE", json_str(&node["value"]))
                    .spawn()
                    .map_err(plain_error)?;
            }
            (false, false) => {
                if line.bool_flag("recursive") {
                    print_line(format!("[{action}] {key}"));
                }
                print_response(&response, line);
                if !line.bool_flag("forever") {
                    return Ok(());
                }
            }
        }
    }
}

fn write_keys_recursively(output: &mut String, directory: &Value, marks_directories: bool) {
    for node in json_array_items(&directory["nodes"]) {
        let mark = if marks_directories && node["dir"] == true {
            "/"
        } else {
            ""
        };
        output.extend([json_str(&node["key"]), mark, "\n"]);
        write_keys_recursively(output, node, marks_directories);
    }
}

fn print_response(response: &V2JsonResponse, line: &ParsedArgs) {
    let [action, node, previous] = ["action", "node", "prevNode"].map(|name| &response.body[name]);
    let previous_value = format!("PrevNode.Value: {}", json_str(&previous["value"]));
    match line.string_flag("output").as_str() {
        "simple" if action == "delete" => print_line(previous_value),
        "simple" => print_line(json_str(&node["value"])),
        "extended" => {
            print_line(format!(
                "Key: {}\nCreated-Index: {}\nModified-Index: {}",
                json_str(&node["key"]),
                int_field(node, "createdIndex"),
                int_field(node, "modifiedIndex")
            ));
            if !previous.is_null() {
                print_line(previous_value);
            }
            print_line(format!(
                "TTL: {}\nIndex: {}",
                int_field(node, "ttl"),
                response.index
            ));
            if action != "delete" {
                print_line(format!("\n{}", json_str(&node["value"])));
            }
        }
        "json" => print_line(
            ObjectBuilder::new()
                .raw_field("action", action)
                .raw_field("node", render_node_json(node))
                .raw_field("prevNode", render_node_json(previous)),
        ),
        other => print_stderr(&format!("Unsupported output format: {other}")),
    }
}

fn int_field(node: &Value, name: &str) -> i64 {
    node[name].as_i64().unwrap_or(0)
}

fn render_node_json(node: &Value) -> String {
    if node.is_null() {
        return "null".into();
    }
    let children = if node["nodes"].is_null() {
        "null".into()
    } else {
        json::array(json_array_items(&node["nodes"]).map(render_node_json))
    };
    ObjectBuilder::new()
        .raw_field("key", go::json_string(json_str(&node["key"])))
        .bool_field("dir", node["dir"] == true)
        .raw_field("value", go::json_string(json_str(&node["value"])))
        .raw_field("nodes", children)
        .raw_field("createdIndex", int_field(node, "createdIndex"))
        .raw_field("modifiedIndex", int_field(node, "modifiedIndex"))
        .string_field("expiration", json_str(&node["expiration"]))
        .number_field("ttl", int_field(node, "ttl"))
        .finish()
}
