//! The `member` and `cluster-health` commands of v2 mode.

use std::time::Duration;

use kvorum_cli::{CommandError, ParsedArgs, print_stderr};
use kvorum_client::{Client, Config, Credentials, Tls};
use kvorum_proto::address::Url;
use kvorum_proto::etcdserverpb::Member;
use serde_json::{Value, json};

use super::api::{MEMBERS, SERVER_ERROR, SendError, V2HttpClient};
use super::settings;
use super::text::{
    exact_arguments, json_array_items, json_str, json_strings, percent_encode_url_path,
    plain_error, prefixed_error, print_line,
};

const UNHEALTHY: u8 = 5;

pub(super) async fn run_member_command(verb: &str, line: &ParsedArgs) -> Result<(), CommandError> {
    match verb {
        "add" => add_member(line).await,
        "remove" => remove_member(line).await,
        "update" => update_member(line).await,
        _ => list_members(line).await,
    }
}

async fn add_member(line: &ParsedArgs) -> Result<(), CommandError> {
    let [name, url] = exact_arguments(line, "Provide a name and a single member peerURL")?;
    let api = V2HttpClient::connect(line).await?;
    let added = api
        .send_admin_request("POST", MEMBERS, Some(peer_urls_body(&[&url])?))
        .await?;
    print_line(format!(
        "Added member named {name} with ID {} to cluster\n",
        json_str(&added["id"])
    ));
    let list = api.send_admin_request("GET", MEMBERS, None).await?;
    let mut cluster = Vec::new();
    for member in json_array_items(&list["members"]) {
        let name = if member["id"] == added["id"] {
            &name
        } else {
            json_str(&member["name"])
        };
        cluster.extend(
            json_strings(&member["peerURLs"])
                .iter()
                .map(|url| format!("{name}={url}")),
        );
    }
    print_line(format!(
        "ETCD_NAME={name:?}\nETCD_INITIAL_CLUSTER={:?}",
        cluster.join(",")
    ));
    print_line("ETCD_INITIAL_CLUSTER_STATE=\"existing\"");
    Ok(())
}

async fn remove_member(line: &ParsedArgs) -> Result<(), CommandError> {
    let [id] = exact_arguments(line, "Provide a single member ID")?;
    let api = V2HttpClient::connect(line).await?;
    let list =
        api.send_admin_request("GET", MEMBERS, None)
            .await
            .map_err(error_message_prefixer(
                "Error while verifying ID against known members:",
            ))?;
    let find_by =
        |field: &str| json_array_items(&list["members"]).find(|member| member[field] == id);
    if let Some(member) = find_by("name") {
        print_stderr(&format!(
            "Found a member named {id}; if this is correct, please use its ID, eg:"
        ));
        print_stderr(&format!(
            "\tetcdctl member remove {}",
            json_str(&member["id"])
        ));
    }
    if find_by("id").is_none() {
        return Err(plain_error(format!(
            "Couldn't find a member in the cluster with an ID of {id}."
        )));
    }
    api.send_admin_request("DELETE", &format!("{MEMBERS}/{id}"), None)
        .await
        .map_err(error_message_prefixer(&format!(
            "Received an error trying to remove member {id}:"
        )))?;
    print_line(format!("Removed member {id} from cluster"));
    Ok(())
}

async fn update_member(line: &ParsedArgs) -> Result<(), CommandError> {
    let usage = "Provide an ID and a list of comma separated peerURL (0xabcd http://example.com,http://example1.com)";
    let [id, urls] = exact_arguments(line, usage)?;
    let api = V2HttpClient::connect(line).await?;
    let body = peer_urls_body(&kvorum_proto::list::items(&urls))?;
    api.send_admin_request(
        "PUT",
        &format!("{MEMBERS}/{}", percent_encode_url_path(id.as_bytes())),
        Some(body),
    )
    .await?;
    print_line(format!("Updated member with ID {id} in cluster"));
    Ok(())
}

async fn list_members(line: &ParsedArgs) -> Result<(), CommandError> {
    exact_arguments::<0>(line, "No arguments accepted")?;
    let api = V2HttpClient::connect(line).await?;
    let list = api.send_admin_request("GET", MEMBERS, None).await?;
    let leader = api
        .send_admin_request("GET", "/v2/members/leader", None)
        .await
        .map_err(error_message_prefixer("Failed to get leader: "))?;
    for member in json_array_items(&list["members"]) {
        let id = json_str(&member["id"]);
        let [peers, clients] =
            ["peerURLs", "clientURLs"].map(|name| json_strings(&member[name]).join(","));
        print_line(match json_str(&member["name"]) {
            "" => format!("{id}[unstarted]: peerURLs={peers}"),
            name => format!(
                "{id}: name={name} peerURLs={peers} clientURLs={clients} isLeader={}",
                leader["id"] == id
            ),
        });
    }
    Ok(())
}

fn peer_urls_body(urls: &[&str]) -> Result<Value, CommandError> {
    for url in urls {
        Url::parse(url).map_err(plain_error)?;
    }
    Ok(json!({"peerURLs": urls}))
}

fn error_message_prefixer(prefix: &str) -> impl FnOnce(CommandError) -> CommandError {
    move |error| plain_error(format!("{prefix} {}", error.text))
}

pub(super) async fn run_cluster_health(line: &ParsedArgs) -> Result<(), CommandError> {
    let api = &V2HttpClient::new_without_endpoint_sync(line).await?;
    api.print_endpoints_if_debug();
    let list = match api.send_with_failover("GET", MEMBERS, "").await {
        Ok(response) if response.status == 200 => Ok(response.body),
        Ok(response) if response.status == 404 => list_members_through_v3(api, line).await,
        Ok(response) => Err(prefixed_error(SERVER_ERROR, response.error_message())),
        Err(error) => Err(error.command_error_with_code(SERVER_ERROR)),
    };
    let list =
        list.inspect_err(|_| print_line("cluster may be unhealthy: failed to list members"))?;
    loop {
        let mut verdicts = Vec::new();
        for member in json_array_items(&list["members"]) {
            verdicts.push(check_and_print_member_health(api, member).await);
        }
        let is_healthy = !verdicts.contains(&false);
        print_line(match (is_healthy, verdicts.contains(&true)) {
            (true, _) => "cluster is healthy",
            (_, true) => "cluster is degraded",
            _ => "cluster is unavailable",
        });
        if !line.bool_flag("forever") {
            return is_healthy
                .then_some(())
                .ok_or(CommandError::silent(UNHEALTHY));
        }
        print_line("\nnext check after 10 second...\n");
        tokio::time::sleep(Duration::from_secs(10)).await;
    }
}

/// Lists the members through the v3 API and returns their IDs and client URLs in the v2 API's JSON format.
async fn list_members_through_v3(
    api: &V2HttpClient,
    line: &ParsedArgs,
) -> Result<Value, CommandError> {
    let failed = |error| prefixed_error(SERVER_ERROR, error);
    let mut config = Config::new(&api.endpoints);
    config.dial_timeout = config.dial_timeout.max(line.duration_flag("timeout"));
    config.credentials = api
        .login
        .clone()
        .map(|(user, password)| Credentials::Password { user, password });
    if api
        .endpoints
        .iter()
        .any(|url| Url::parse(url.trim_end_matches('/')).is_ok_and(|url| url.is_tls()))
    {
        config.tls = Some(Tls::new(&settings::tls_options(line)?).map_err(failed)?);
    }
    let client = Client::new(&config).map_err(failed)?;
    let list = tokio::time::timeout(
        api.timeout_from_flag("total-timeout"),
        client.member_list(false),
    )
    .await;
    let list = list
        .map_err(|_| SendError::DeadlineExceeded.command_error_with_code(SERVER_ERROR))?
        .map_err(failed)?;
    let to_json = |member: &Member| json!({"id": format!("{:x}", member.id), "clientURLs": member.client_ur_ls});
    Ok(json!({"members": list.members.iter().map(to_json).collect::<Value>()}))
}

/// Queries a member's `/health` page, prints the result and returns whether the member is healthy.
async fn check_and_print_member_health(api: &V2HttpClient, member: &Value) -> bool {
    let (id, urls) = (json_str(&member["id"]), json_strings(&member["clientURLs"]));
    for &url in &urls {
        match api.send_to_endpoint(url, "GET", "/health", "").await {
            Ok(response) => {
                let is_healthy = response.body["health"] == "true";
                let word = if is_healthy { "healthy" } else { "unhealthy" };
                print_line(format!(
                    "member {id} is {word}: got {word} result from {url}"
                ));
                return is_healthy;
            }
            Err(failure) => print_line(format!(
                "failed to check the health of member {id} on {url}: Get \"{url}/health\": {}",
                failure.message
            )),
        }
    }
    let reason = if urls.is_empty() {
        "no available published client urls".into()
    } else {
        format!("[{}] are all unreachable", urls.join(" "))
    };
    print_line(format!("member {id} is unreachable: {reason}"));
    false
}
