//! Asks each member in every way that might work. Without a quorum, logins fail and a restarted member serves no
//! gRPC, but its pages still answer.

use std::time::{Duration, Instant};

use bytes::Bytes;
use kvorum_cli::CommandError;
use kvorum_client::{Client, Config, Credentials, Error, fetch_page};
use kvorum_findings::MetricsPage;
use kvorum_findings::report::{HexMemberId, VersionReport};
use kvorum_proto::etcdserverpb::{Member, StatusResponse};
use kvorum_proto::grpc::Code;
use kvorum_proto::ids::MemberId;

use crate::failure::from_client_error;
use crate::run::report::{cause_paragraph, error_code, error_text, fetch_report};
use crate::settings::GlobalSettings;

/// Older metrics are read again at the end of a probe.
const METRICS_AGE_MAX: Duration = Duration::from_secs(1);

/// The answers of one endpoint.
pub(crate) struct Probe {
    pub(crate) endpoint: String,
    /// Whether the user named the endpoint. Advertised URLs need not be reachable from here.
    pub(crate) is_given: bool,
    /// A gRPC proxy passes each question to any member, and lists itself in their place.
    pub(crate) is_proxy: bool,
    /// Whether a gRPC call got an answer, even a refusal.
    pub(crate) is_serving: bool,
    /// Whether the user gave a password that the member could not check.
    pub(crate) lacks_login: bool,
    /// Whether the member wants a user, and has found none in the certificate.
    pub(crate) lacks_user: bool,
    /// Empty without an answer.
    pub(crate) metrics: MetricsPage,
    pub(crate) versions: Option<VersionReport>,
    pub(crate) status: Option<StatusResponse>,
    pub(crate) members: Vec<Member>,
    pub(crate) has_users: Option<bool>,
    pub(crate) report: Result<Bytes, Error>,
}

/// Probes the endpoints, and then the other members that they know.
pub(crate) async fn probe_cluster(
    settings: &GlobalSettings,
    report: &'static str,
) -> Result<Vec<Probe>, CommandError> {
    let given = probe_given_endpoints(settings, report, None).await?;
    require_answer(&given)?;
    probe_other_members(settings, given, report, None).await
}

/// Questions that are open at the `deadline` count as unanswered.
pub(crate) async fn probe_given_endpoints(
    settings: &GlobalSettings,
    report: &'static str,
    deadline: Option<Instant>,
) -> Result<Vec<Probe>, CommandError> {
    // Rejects an empty list and invalid endpoints.
    settings.new_client()?;
    let results = probe_all(settings, settings.endpoints(), report, deadline).await;
    let probes: Result<Vec<_>, _> = results.into_iter().collect();
    probes.map_err(from_client_error)
}

pub(crate) fn require_answer(probes: &[Probe]) -> Result<(), CommandError> {
    if probes.iter().all(|it| it.id().is_none()) {
        let causes = probes
            .iter()
            .map(|it| cause_paragraph(&it.endpoint, &it.obstacle()));
        return Err(CommandError::error(format!(
            "no member can be examined{}",
            String::from_iter(causes)
        )));
    }
    Ok(())
}

pub(crate) async fn probe_other_members(
    settings: &GlobalSettings,
    mut probes: Vec<Probe>,
    report: &'static str,
    deadline: Option<Instant>,
) -> Result<Vec<Probe>, CommandError> {
    check_same_cluster(&probes)?;
    let listed = member_list(&probes);
    let missing = listed
        .iter()
        .filter(|it| of_member(&probes, hex_id(it.id)).is_none());
    let is_new = |url: &&String| probes.iter().all(|probe| !probe.is_at(url));
    let urls = Vec::from_iter(
        missing
            .flat_map(|it| &it.client_ur_ls)
            .filter(is_new)
            .cloned(),
    );
    let ids = Vec::from_iter(listed.iter().map(|it| hex_id(it.id)));
    let others = probe_all(settings, &urls, report, deadline).await;
    for probe in others.into_iter().flatten() {
        // An advertised `localhost` may lead to another cluster.
        if probe.id().is_none_or(|id| ids.contains(&id)) {
            probes.push(Probe {
                is_given: false,
                ..probe
            });
        }
    }
    Ok(probes)
}

fn check_same_cluster(probes: &[Probe]) -> Result<(), CommandError> {
    let mut clusters = probes.iter().filter_map(|it| {
        Some((
            &it.endpoint,
            it.status.as_ref()?.header.as_ref()?.cluster_id,
        ))
    });
    if let Some((first, id)) = clusters.next()
        && let Some((other, _)) = clusters.find(|it| it.1 != id)
    {
        return Err(CommandError::error(format!(
            "{first} and {other} belong to different clusters\n\
             If one is a mistake in --endpoints, leave it out. If it is left from before a restore, clients see different \
             data: stop its member, save its data if you need that, and replace it."
        )));
    }
    Ok(())
}

pub(crate) fn hex_id(id: u64) -> HexMemberId {
    HexMemberId(MemberId(id))
}

pub(crate) fn of_member(probes: &[Probe], id: HexMemberId) -> Option<&Probe> {
    let answers = probes.iter().filter(|probe| probe.id() == Some(id));
    answers.min_by_key(|probe| probe.is_proxy)
}

/// The most recent member list; empty if no member gave one.
pub(crate) fn member_list(probes: &[Probe]) -> &[Member] {
    let listing = probes.iter().filter(|it| !it.members.is_empty());
    let newest = listing.max_by_key(|it| it.status.as_ref().map(|it| it.raft_applied_index));
    newest.map_or(&[], |it| &it.members)
}

async fn probe_all(
    settings: &GlobalSettings,
    endpoints: &[String],
    report: &'static str,
    deadline: Option<Instant>,
) -> Vec<Result<Probe, Error>> {
    let start = |endpoint: &String| {
        tokio::spawn(probe_endpoint(
            settings.for_endpoint(endpoint),
            report,
            deadline,
        ))
    };
    let mut results = Vec::new();
    for task in Vec::from_iter(endpoints.iter().map(start)) {
        results.push(task.await.expect("a probe neither panics nor is aborted"));
    }
    results
}

/// Gives up on `question` at the `deadline`.
pub(crate) async fn ask_until<T>(
    deadline: Option<Instant>,
    question: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    let Some(deadline) = deadline else {
        return question.await;
    };
    let unanswered = Error::DeadlineExceeded {
        method: "",
        endpoints: String::new(),
        reason: None,
    };
    (tokio::time::timeout_at(deadline.into(), question).await).unwrap_or(Err(unanswered))
}

/// Fails only if the endpoint is invalid or the password is wrong.
async fn probe_endpoint(
    settings: GlobalSettings,
    report: &'static str,
    deadline: Option<Instant>,
) -> Result<Probe, Error> {
    let config = settings.config();
    let read_page = |path| ask_until(deadline, fetch_page(config, path));
    let read_metrics = async || MetricsPage(read_page("/metrics").await.unwrap_or_default());
    let (started, mut metrics) = (Instant::now(), read_metrics().await);
    let has_leader = metrics.value("etcd_server_has_leader");
    let (client, lacks_login) =
        log_in_if_possible(&settings, has_leader != Some(0.0), deadline).await?;
    let (proxy_metrics, versions, status, members, report) = tokio::join!(
        read_page("/proxy/metrics"),
        read_page("/version"),
        ask_until(deadline, client.unless_unreachable(client.status())),
        ask_until(
            deadline,
            client.unless_unreachable(client.member_list(false))
        ),
        ask_until(deadline, fetch_report(&client, report, Bytes::new()))
    );
    let is_answered = |error: &Error| error_code(error) != Code::Unavailable;
    let is_serving = status.as_ref().err().is_none_or(is_answered);
    let lacks_user = !lacks_login && status.as_ref().is_err_and(Error::is_anonymous);
    let status = status.ok();
    // While the calls waited, the member may have started, caught up further, or noticed a lost quorum.
    if has_leader.map_or(is_serving, |_| started.elapsed() > METRICS_AGE_MAX)
        && deadline.is_none_or(|it| Instant::now() < it)
    {
        metrics = read_metrics().await;
    }
    let mut members = members.map(|it| it.members).unwrap_or_default();
    let is_proxy = proxy_metrics.is_ok() || members.iter().any(|it| it.id == 0);
    members.retain(|it| it.id != 0);
    // This call needs a quorum, and a report has the answer anyway.
    let has_users = match report.is_err() && status.as_ref().is_some_and(|it| it.leader != 0) {
        true => ask_until(deadline, client.auth_status())
            .await
            .ok()
            .map(|it| it.enabled),
        false => None,
    };
    Ok(Probe {
        endpoint: config.endpoints.concat(),
        is_given: true,
        is_proxy,
        is_serving,
        lacks_login,
        lacks_user,
        metrics,
        versions: versions
            .ok()
            .and_then(|json| serde_json::from_str(&json).ok()),
        status,
        members,
        has_users,
        report,
    })
}

/// Goes on without the password where it cannot be checked: on a learner, or without a quorum. Also returns whether it did so.
async fn log_in_if_possible(
    settings: &GlobalSettings,
    may_have_leader: bool,
    deadline: Option<Instant>,
) -> Result<(Client, bool), Error> {
    let config = settings.config();
    let has_password = matches!(config.credentials, Some(Credentials::Password { .. }));
    if may_have_leader || !has_password {
        let client = Client::new(config)?;
        match ask_until(
            deadline,
            client.unless_unreachable(settings.log_in(&client)),
        )
        .await
        {
            Err(error) if error_code(&error) != Code::InvalidArgument => {}
            result => return Ok((result?, false)),
        }
    }
    let anonymous = Client::new(&Config {
        credentials: None,
        ..config.clone()
    })?;
    Ok((settings.log_in(&anonymous).await?, has_password))
}

impl Probe {
    /// The ID of the member that answered, if any did.
    pub(crate) fn id(&self) -> Option<HexMemberId> {
        let header = self.status.as_ref().and_then(|it| it.header.as_ref());
        header.map(|it| hex_id(it.member_id)).or_else(|| {
            let ([id], _) = self
                .metrics
                .series("etcd_server_id", ["server_id"])
                .next()?;
            id.to_owned().try_into().ok()
        })
    }

    /// Whether the endpoint is `url`. Users may leave out the scheme.
    pub(crate) fn is_at(&self, url: &str) -> bool {
        let endpoint = self.endpoint.trim_end_matches('/');
        url == endpoint
            || url
                .split_once("://")
                .is_some_and(|(_, address)| address == endpoint)
    }

    pub(crate) fn member_name(&self, probes: &[Self]) -> String {
        let listed = member_list(probes).iter().find(|it| match self.id() {
            Some(id) => id == hex_id(it.id),
            None => it.client_ur_ls.iter().any(|url| self.is_at(url)),
        });
        listed.map_or(&self.endpoint, |it| &it.name).clone()
    }

    /// Only the leader knows. A follower may just not hear of the commits.
    pub(crate) fn sees_commits_stall(&self) -> bool {
        let is_set = |name| self.metrics.value(name) == Some(1.0);
        is_set("etcd_server_is_leader") && is_set("kvorum_commits_stalled")
    }

    /// Why the endpoint gave no usable report.
    pub(crate) fn obstacle(&self) -> String {
        let Err(error) = &self.report else {
            return "unreadable report".to_owned();
        };
        let has_no_leader = self.metrics.value("etcd_server_has_leader") == Some(0.0);
        let has_no_quorum = has_no_leader || self.sees_commits_stall();
        match (error_code(error), &self.versions) {
            _ if self.is_proxy => "behind a proxy".to_owned(),
            (Code::Unimplemented, Some(versions)) => versions.to_string(),
            (Code::Unimplemented, None) => "etcd".to_owned(),
            (Code::Unauthenticated, _) if has_no_quorum => "no login without a quorum".to_owned(),
            (Code::Unauthenticated | Code::PermissionDenied, _) => {
                "not logged in as root".to_owned()
            }
            _ if has_no_leader => "no gRPC without a quorum".to_owned(),
            _ => error_text(error),
        }
    }
}
