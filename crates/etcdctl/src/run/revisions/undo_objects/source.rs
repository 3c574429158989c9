//! Finds the last state before the deletion, and reads the objects in it.

use kvorum_cli::CommandError;
use kvorum_client::{KeyRange, RangeAt, prefix_end};
use kvorum_kubernetes::undo::{Census, DeletionSearch, Found, is_terminating};
use kvorum_proto::etcdserverpb::RangeRequest;

use super::Cluster;
use super::arguments::Arguments;
use super::old_objects::{OldObjects, loss_in};
use super::reading::{read_cluster_uid, read_keys};
use crate::failure::from_client_error;
use crate::output::columns::escape;
use crate::run::insight::find_in_versions;
use crate::run::objects::{Listing, Scope};
use crate::run::revisions::past::{Moment, Past, explain};
use crate::settings::GlobalSettings;

pub(super) async fn read_old_objects(
    settings: &GlobalSettings,
    arguments: &Arguments,
    moment: Moment,
    cluster: &Cluster,
) -> Result<OldObjects, CommandError> {
    let state = open_state(settings, arguments, moment, cluster).await?;
    let (target, revision) = (&arguments.target, state.revision());
    let explain = |error| explain(error, revision);
    // Its nodes, volumes and tokens are foreign, and an encryption key of the same name may be another one.
    let uid = read_cluster_uid(&state, target.root())
        .await
        .map_err(explain)?;
    if !uid.is_empty() && !cluster.uid.is_empty() && uid != cluster.uid {
        return Err(CommandError::error(
            "the source is of another Kubernetes cluster: its namespace kube-system has another UID\n\
             To copy objects between clusters, give the output of `etcdctl export -w yaml --for-create` to `kubectl create`.",
        ));
    }
    // Any object of the cluster may be a dependent, except for the many events.
    let (root, mut census) = (target.root().as_bytes(), Census::default());
    let events = target.root().folder_prefix(b"events");
    for range in [
        KeyRange::between(root.to_vec(), events.clone()),
        KeyRange::between(prefix_end(&events), prefix_end(root)),
    ] {
        let mut listing = Listing::pairs(&state, &Scope::Range(range));
        while let Some(page) = listing.next().await.map_err(explain)? {
            for pair in page.iter().filter(|it| it.lease == 0) {
                census.add(&pair.key, &pair.value, pair.create_revision);
            }
        }
    }
    let loss = loss_in(census, target, revision)?;
    let pairs = read_keys(&state, &loss.keys()).await.map_err(explain)?;
    Ok(OldObjects { revision, pairs })
}

async fn open_state(
    settings: &GlobalSettings,
    arguments: &Arguments,
    moment: Moment,
    cluster: &Cluster,
) -> Result<RangeAt, CommandError> {
    let (present, own) = (cluster.target.as_deref(), Some(&cluster.client));
    let Arguments { target, past, .. } = arguments;
    let (key, range) = (
        target.key(),
        KeyRange::prefix(target.root().as_bytes().to_vec()),
    );
    let (mut search, mut up_to) = (DeletionSearch::new(present), 0);
    if !matches!(moment, Moment::Latest) {
        let state = past.open(settings, own, &range, moment).await?;
        let found = state.range(RangeRequest::for_key(key.clone().into())).await;
        if found
            .map_err(from_client_error)?
            .kvs
            .pop()
            .is_some_and(|it| !is_terminating(&it.value))
        {
            return Ok(state);
        }
        (search, up_to) = (DeletionSearch::new(None), state.revision());
    }
    let visit = |revision, value: Option<&[u8]>| search.add(revision, value);
    let found = find_in_versions(past, settings, &key, up_to, visit).await?;
    let is_older_source = search.was_never_deleted() && !past.is_own_cluster();
    match (found.or(is_older_source.then_some(Found::Newest)), past) {
        (Some(Found::Revision(revision)), _) => {
            past.open(settings, own, &range, Moment::Revision(revision))
                .await
        }
        // Only such a read finds the newest revision of a learner.
        (Some(Found::Newest), Past::OtherCluster(endpoints)) => {
            let client = settings
                .for_endpoints(endpoints.clone())
                .connect_with_response_timeout()
                .await?;
            RangeAt::open_serializable(&client, range, 0)
                .await
                .map_err(from_client_error)
        }
        (Some(Found::Newest), _) => past.open(settings, own, &range, Moment::Latest).await,
        (Some(Found::Unknowable), _) => Err(CommandError::error(format!(
            "{target} is encrypted, so the start of its deletion cannot be found\n\
             Name a revision or time before it in --to. `etcdctl history {}` lists its writes.",
            escape(&key)
        ))),
        (None, _) => Err(CommandError::error(explain_absence(
            arguments,
            search.was_never_deleted(),
        ))),
    }
}

fn explain_absence(Arguments { target, past, .. }: &Arguments, exists: bool) -> String {
    let root = escape(target.root().as_bytes());
    match (exists, past.is_own_cluster()) {
        (true, _) => format!(
            "{target} exists, and the history has no deletion of it\n\
             To bring back objects that it had, name an earlier state in --to, or a snapshot or backup in --from."
        ),
        (false, true) => format!(
            "the history below {root} does not have {target} as it was before a deletion\n\
             Check the name. Kubernetes compacts its history every five minutes, so later you need a snapshot or backup in --from."
        ),
        (false, false) => format!(
            "the source does not have {target} below {root} as it was before a deletion\n\
             Check the name, or use an older source."
        ),
    }
}
