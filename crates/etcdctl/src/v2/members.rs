//! `member` and `cluster-health`.

use std::time::Duration;

use kvorum_cli::{CommandError, ParsedArgs};
use serde_json::{Value, json};

use super::api::{
    SERVER_ERROR, V2HttpClient, exact_arguments, json_array_items, json_str, json_strings,
    percent_encode, plain_error, prefixed_error, print_line,
};

const MEMBERS: &str = "/v2/members";
const UNHEALTHY: u8 = 5;

pub(super) async fn run_member_command(
    api: &V2HttpClient,
    verb: &str,
    line: &ParsedArgs,
) -> Result<(), CommandError> {
    let list = api.admin_request("GET", MEMBERS, None).await?;
    let mut members = json_array_items(&list["members"]);
    match verb {
        "add" => {
            let [name, url] = exact_arguments(line, "Provide a name and a single member peerURL")?;
            let mut added = api
                .admin_request("POST", MEMBERS, Some(json!({"peerURLs": [url]})))
                .await?;
            print_line(format!(
                "Added member named {name} with ID {} to cluster\n",
                json_str(&added["id"])
            ));
            added["name"] = json!(name);
            let mut all: Vec<_> = members.chain([&added]).collect();
            all.sort_by_key(|member| u64::from_str_radix(json_str(&member["id"]), 16).ok());
            let cluster: Vec<_> = all
                .iter()
                .flat_map(|member| {
                    json_array_items(&member["peerURLs"])
                        .map(move |url| format!("{}={}", json_str(&member["name"]), json_str(url)))
                })
                .collect();
            print_line(format!(
                "ETCD_NAME={name:?}\nETCD_INITIAL_CLUSTER={:?}",
                cluster.join(",")
            ));
            print_line("ETCD_INITIAL_CLUSTER_STATE=\"existing\"");
        }
        "remove" => {
            let [id] = exact_arguments(line, "Provide a single member ID")?;
            if !members.any(|member| member["id"] == id) {
                return Err(plain_error(format!(
                    "Couldn't find a member in the cluster with an ID of {id}."
                )));
            }
            api.admin_request("DELETE", &format!("{MEMBERS}/{id}"), None)
                .await?;
            print_line(format!("Removed member {id} from cluster"));
        }
        "update" => {
            let [id, urls] =
                exact_arguments(line, "Provide an ID and a list of comma separated peerURL")?;
            let urls: Vec<_> = urls.split(',').collect();
            api.admin_request(
                "PUT",
                &format!("{MEMBERS}/{}", percent_encode(id.as_bytes())),
                Some(json!({"peerURLs": urls})),
            )
            .await?;
            print_line(format!("Updated member with ID {id} in cluster"));
        }
        _ => {
            exact_arguments::<0>(line, "No arguments accepted")?;
            let leader = api.admin_request("GET", "/v2/members/leader", None).await?;
            for member in members {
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
        }
    }
    Ok(())
}

pub(super) async fn run_cluster_health(
    api: &V2HttpClient,
    line: &ParsedArgs,
) -> Result<(), CommandError> {
    let list = api
        .admin_request("GET", MEMBERS, None)
        .await
        .map_err(|failure| {
            print_line("cluster may be unhealthy: failed to list members");
            prefixed_error(SERVER_ERROR, failure.text)
        })?;
    loop {
        let mut verdicts = Vec::new();
        for member in json_array_items(&list["members"]) {
            verdicts.push(print_member_health(api, member).await);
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

/// Returns whether the member is healthy.
async fn print_member_health(api: &V2HttpClient, member: &Value) -> bool {
    let (id, urls) = (json_str(&member["id"]), json_strings(&member["clientURLs"]));
    for &url in &urls {
        match api
            .send_with_failover(&[url.to_owned()], "GET", "/health", "")
            .await
        {
            Ok(response) => {
                let is_healthy = response.body["health"] == "true";
                let word = if is_healthy { "healthy" } else { "unhealthy" };
                print_line(format!(
                    "member {id} is {word}: got {word} result from {url}"
                ));
                return is_healthy;
            }
            Err(failure) => print_line(format!(
                "failed to check the health of member {id} on {url}:{}",
                failure.message()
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
