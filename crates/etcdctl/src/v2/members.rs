//! `member` and `cluster-health`.

use std::time::Duration;

use kvorum_cli::{Failure, Line};
use serde_json::{Value, json};

use super::api::{Api, SERVER_ERROR, arguments, error, escape, failure, items, say, text, texts};

const MEMBERS: &str = "/v2/members";
const UNHEALTHY: u8 = 5;

pub(super) async fn run(api: &Api, verb: &str, line: &Line) -> Result<(), Failure> {
    let list = api.manage("GET", MEMBERS, None).await?;
    let mut members = items(&list["members"]);
    match verb {
        "add" => {
            let [name, url] = arguments(line, "Provide a name and a single member peerURL")?;
            let mut added = api
                .manage("POST", MEMBERS, Some(json!({"peerURLs": [url]})))
                .await?;
            say(format!(
                "Added member named {name} with ID {} to cluster\n",
                text(&added["id"])
            ));
            added["name"] = json!(name);
            let mut all: Vec<_> = members.chain([&added]).collect();
            all.sort_by_key(|member| u64::from_str_radix(text(&member["id"]), 16).ok());
            let cluster: Vec<_> = all
                .iter()
                .flat_map(|member| {
                    items(&member["peerURLs"])
                        .map(move |url| format!("{}={}", text(&member["name"]), text(url)))
                })
                .collect();
            say(format!(
                "ETCD_NAME={name:?}\nETCD_INITIAL_CLUSTER={:?}",
                cluster.join(",")
            ));
            say("ETCD_INITIAL_CLUSTER_STATE=\"existing\"");
        }
        "remove" => {
            let [id] = arguments(line, "Provide a single member ID")?;
            if !members.any(|member| member["id"] == id) {
                return Err(failure(format!(
                    "Couldn't find a member in the cluster with an ID of {id}."
                )));
            }
            api.manage("DELETE", &format!("{MEMBERS}/{id}"), None)
                .await?;
            say(format!("Removed member {id} from cluster"));
        }
        "update" => {
            let [id, urls] =
                arguments(line, "Provide an ID and a list of comma separated peerURL")?;
            let urls: Vec<_> = urls.split(',').collect();
            api.manage(
                "PUT",
                &format!("{MEMBERS}/{}", escape(id.as_bytes())),
                Some(json!({"peerURLs": urls})),
            )
            .await?;
            say(format!("Updated member with ID {id} in cluster"));
        }
        _ => {
            arguments::<0>(line, "No arguments accepted")?;
            let leader = api.manage("GET", "/v2/members/leader", None).await?;
            for member in members {
                let id = text(&member["id"]);
                let [peers, clients] =
                    ["peerURLs", "clientURLs"].map(|name| texts(&member[name]).join(","));
                say(match text(&member["name"]) {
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

pub(super) async fn health(api: &Api, line: &Line) -> Result<(), Failure> {
    let list = api.manage("GET", MEMBERS, None).await.map_err(|failure| {
        say("cluster may be unhealthy: failed to list members");
        error(SERVER_ERROR, failure.text)
    })?;
    loop {
        let mut verdicts = Vec::new();
        for member in items(&list["members"]) {
            verdicts.push(report(api, member).await);
        }
        let is_healthy = !verdicts.contains(&false);
        say(match (is_healthy, verdicts.contains(&true)) {
            (true, _) => "cluster is healthy",
            (_, true) => "cluster is degraded",
            _ => "cluster is unavailable",
        });
        if !line.flag("forever") {
            return is_healthy.then_some(()).ok_or(Failure::silent(UNHEALTHY));
        }
        say("\nnext check after 10 second...\n");
        tokio::time::sleep(Duration::from_secs(10)).await;
    }
}

/// Returns whether the member is healthy.
async fn report(api: &Api, member: &Value) -> bool {
    let (id, urls) = (text(&member["id"]), texts(&member["clientURLs"]));
    for &url in &urls {
        match api.send(&[url.to_owned()], "GET", "/health", "").await {
            Ok(response) => {
                let is_healthy = response.body["health"] == "true";
                let word = if is_healthy { "healthy" } else { "unhealthy" };
                say(format!(
                    "member {id} is {word}: got {word} result from {url}"
                ));
                return is_healthy;
            }
            Err(failure) => say(format!(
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
    say(format!("member {id} is unreachable: {reason}"));
    false
}
