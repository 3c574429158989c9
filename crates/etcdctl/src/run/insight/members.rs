//! Reaches members one by one, because a mixed cluster has the Insight service only on some.

use std::net::IpAddr;

use kvorum_cli::CommandError;
use kvorum_client::{Client, Code, Endpoint, Error};
use kvorum_proto::etcdserverpb::{Member, MemberListResponse};
use tokio::task::JoinSet;

use crate::failure::from_client_error;
use crate::settings::GlobalSettings;

const UNIMPLEMENTED: Code = Code(12);

/// Connections in the making.
pub(super) struct Connections(JoinSet<Result<Client, Error>>);

/// A client for one member.
#[derive(Clone)]
pub(super) struct Target {
    pub(super) endpoint: String,
    settings: GlobalSettings,
    client: Client,
}

/// The configured endpoints and the other members, for a question that any one of them may know best.
pub(super) struct WholeCluster {
    /// An advertised URL can lead to another cluster from here, so each answer must have this ID.
    pub(super) id: Option<u64>,
    pub(super) targets: Vec<Target>,
}

impl WholeCluster {
    pub(super) async fn find(settings: &GlobalSettings) -> Result<Self, CommandError> {
        let mut targets = Target::list(settings, &[])?;
        let MemberListResponse {
            header,
            mut members,
        } = member_list(settings).await.unwrap_or_default();
        // A proxy may list itself, without an ID.
        let Some(header) = header.filter(|it| it.cluster_id != 0) else {
            return Ok(Self { id: None, targets });
        };
        let config = settings.config();
        for member in &mut members {
            let urls = &mut member.client_ur_ls;
            let is_configured = urls.iter().any(|it| config.endpoints.contains(it));
            urls.retain(|url| {
                !is_configured && may_get_password(url, &config.endpoints, config.tls.is_some())
            });
        }
        // A single member is the endpoint. Through a tunnel, its URL could lead to another one with the default IDs.
        if members.len() > 1 {
            // The client's TLS settings need not fit the advertised URLs.
            targets.extend(Target::list(settings, &members).unwrap_or_default());
        }
        Ok(Self {
            id: Some(header.cluster_id),
            targets,
        })
    }
}

/// Whether a URL that the user has not named is as safe as those that they have: not plaintext in place of TLS, and not
/// this machine in place of another.
fn may_get_password(url: &str, configured: &[String], has_tls_config: bool) -> bool {
    let risks = |text: &str| {
        let endpoint: Endpoint = text.parse().ok()?;
        let is_own = |ip: IpAddr| ip.is_loopback() || ip.is_unspecified();
        let is_local = endpoint
            .host_and_port()
            .is_none_or(|(host, _)| host == "localhost" || host.parse().is_ok_and(is_own));
        Some((!endpoint.uses_tls(has_tls_config), is_local))
    };
    let mut accepted = configured.iter().filter_map(|it| risks(it));
    risks(url).is_some_and(|(is_plain, is_local)| {
        accepted.any(|(plain, local)| (plain || !is_plain) && (local || !is_local))
    })
}

impl Target {
    /// One target for each of `members` if there are any, and otherwise for each configured endpoint.
    pub(super) fn list(
        settings: &GlobalSettings,
        members: &[Member],
    ) -> Result<Vec<Self>, CommandError> {
        let groups: Vec<Vec<String>> = match members {
            [] => settings.endpoints().chunks(1).map(Vec::from).collect(),
            _ => members
                .iter()
                .map(|member| member.client_ur_ls.clone())
                .collect(),
        };
        let mut targets = Vec::new();
        // A member that has never started has no URL.
        for urls in groups.into_iter().filter(|urls| !urls.is_empty()) {
            let (endpoint, settings) = (urls[0].clone(), settings.for_endpoints(urls));
            targets.push(Self {
                endpoint,
                client: settings.new_client()?,
                settings,
            });
        }
        Ok(targets)
    }

    /// Fails within the dial timeout if the member is down. The client logs in at its first call.
    pub(super) async fn connect(&self) -> Result<Client, Error> {
        self.client
            .with_timeout(self.settings.connect_timeout())
            .connect()
            .await?;
        Ok(self
            .client
            .with_timeout(self.settings.response_timeout())
            .for_transfers())
    }
}

impl Connections {
    pub(super) fn open(targets: Vec<Target>) -> Self {
        let has_choice = targets.len() > 1;
        let open = |target: Target| async move {
            let client = target.connect().await?;
            if has_choice {
                // A member that refuses this read may still answer the question, or will say why not.
                let impatient = client.with_timeout(target.settings.connect_timeout());
                if let Err(error @ Error::DeadlineExceeded { .. }) =
                    impatient.member_list(true).await
                {
                    return Err(error);
                }
            }
            Ok(client)
        };
        Self(targets.into_iter().map(open).collect())
    }

    /// The next member to reach a quorum, so that one that is down or cut off comes last.
    pub(super) async fn next(&mut self) -> Option<Result<Client, Error>> {
        self.0.join_next().await?.ok()
    }

    /// Asks members until one answers. Returns `None` if the command has to fall back to etcd's API.
    pub(super) async fn first_answer<T>(
        &mut self,
        ask: impl AsyncFn(&Client) -> Result<T, Error>,
    ) -> Result<Option<T>, CommandError> {
        let (mut failure, mut can_fall_back) = (None, false);
        while let Some(client) = self.next().await {
            match async { ask(&client?).await }.await {
                Ok(answer) => return Ok(Some(answer)),
                Err(error) if is_unimplemented(&error) => can_fall_back = true,
                Err(error) => failure = failure.or(Some(error)),
            }
        }
        match failure {
            Some(error) if !can_fall_back => Err(from_client_error(error)),
            _ => Ok(None),
        }
    }
}

/// Needs no quorum.
pub(super) async fn list_members(settings: &GlobalSettings) -> Result<Vec<Member>, CommandError> {
    Ok(member_list(settings).await?.members)
}

async fn member_list(settings: &GlobalSettings) -> Result<MemberListResponse, CommandError> {
    let client = settings.connect_with_timeout().await?;
    client.member_list(false).await.map_err(from_client_error)
}

/// For a member that has answered another question than the one that it was asked.
pub(super) fn unimplemented_error() -> Error {
    let message = "the member does not know this request".to_owned();
    kvorum_client::Status {
        code: UNIMPLEMENTED,
        message,
    }
    .into()
}

pub(super) fn is_unimplemented(error: &Error) -> bool {
    error
        .status()
        .is_some_and(|status| status.code == UNIMPLEMENTED)
}

#[cfg(test)]
mod tests {
    #[test]
    fn advertised_url_must_be_as_safe_as_the_endpoint() {
        for (endpoint, url, is_used) in [
            ("https://lb:1", "https://m2:1", true),
            ("https://lb:1", "http://m2:1", false),
            ("lb:1", "http://m2:1", false),
            ("http://m1:1", "http://localhost:1", false),
            ("http://m1:1", "http://[::1]:1", false),
            ("http://127.0.0.1:1", "http://localhost:2", true),
        ] {
            let found = super::may_get_password(url, &[endpoint.to_owned()], true);
            assert_eq!(found, is_used, "{url} beside {endpoint}");
        }
    }
}
