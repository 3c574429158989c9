//! Reaches members one by one, because a mixed cluster has the Insight service only on some.

use kvorum_cli::CommandError;
use kvorum_client::{Client, Code, Error};
use kvorum_proto::etcdserverpb::Member;
use tokio::task::JoinSet;

use crate::failure::from_client_error;
use crate::settings::GlobalSettings;

/// Connections in the making.
pub(super) struct Connections(JoinSet<Result<Client, Error>>);

/// A client for one member.
#[derive(Clone)]
pub(super) struct Target {
    pub(super) endpoint: String,
    settings: GlobalSettings,
    client: Client,
}

impl Target {
    /// One target for each of `members` if there are any, and otherwise for each configured endpoint.
    pub(super) fn list(
        settings: &GlobalSettings,
        members: &[Member],
    ) -> Result<Vec<Self>, CommandError> {
        let groups: Vec<Vec<String>> = match members {
            [] => settings
                .config()
                .endpoints
                .chunks(1)
                .map(Vec::from)
                .collect(),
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
        Ok(self.client.with_timeout(self.settings.response_timeout()))
    }
}

impl Connections {
    pub(super) fn open(targets: Vec<Target>) -> Self {
        Self(
            targets
                .into_iter()
                .map(|target| async move { target.connect().await })
                .collect(),
        )
    }

    /// The next member to connect, so that one that is down comes last.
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
    let list = settings
        .connect_with_timeout()
        .await?
        .member_list(false)
        .await;
    Ok(list.map_err(from_client_error)?.members)
}

pub(super) fn is_unimplemented(error: &Error) -> bool {
    const UNIMPLEMENTED: Code = Code(12);
    error
        .status()
        .is_some_and(|status| status.code == UNIMPLEMENTED)
}
