//! `undo --namespace` and `undo --crd`. [`kvorum_kubernetes::undo`] makes the decisions.
//!
//! The token of a plan names the old objects, and not the writes: a namespace that is being deleted changes every
//! moment. So a confirmed undo plans again, and the same command also finishes one that was interrupted.

mod apply;
mod arguments;
mod old_objects;
mod reading;
mod source;

use std::path::PathBuf;

use bytes::Bytes;
use kvorum_cli::failure::refuse;
use kvorum_cli::input::display_path;
use kvorum_cli::{CommandError, ParsedArgs, print_stderr};
use kvorum_client::{Client, Error, KeyRange, RangeAt};
use kvorum_kubernetes::undo::{Readability, Target, is_terminating};
use kvorum_proto::etcdserverpb::RangeRequest;

use super::past::Moment;
use super::readability::check_readability;
use super::undo::settings_for_undo;
use crate::failure::from_client_error;
use crate::output::columns::escape;
use crate::output::undo_objects::{ObjectUndoPrinter, describe_conflicts};
use crate::settings::GlobalSettings;
use arguments::Arguments;
pub(super) use arguments::is_about_objects;
use old_objects::{OldObjects, SavedPlans};

/// The cluster that is to be repaired.
struct Cluster {
    client: Client,
    /// etcd's ID. A cluster that is set up again on the same hosts has the old one.
    id: u64,
    /// Kubernetes' ID, which tells those two apart.
    uid: String,
    /// The value of the target.
    target: Option<Bytes>,
}

pub(super) async fn undo_objects(mut line: ParsedArgs) -> Result<(), CommandError> {
    let mut arguments = Arguments::parse(&line)?;
    let is_confirmed = arguments.confirmation.is_some();
    let settings = settings_for_undo(&mut line, is_confirmed, &mut arguments.options).await?;
    let (target, excluded) = (&arguments.target, &arguments.excluded);
    let printer = ObjectUndoPrinter::new(settings.printer, target)?;
    let client = settings.connect_with_response_timeout().await?;
    let cluster = identify_cluster(&client, target)
        .await
        .map_err(from_client_error)?;
    let saved = SavedPlans::new(&format!("{:x} {}", cluster.id, cluster.uid), target)?;

    let (old, mut file) = find_old_objects(&settings, &arguments, &saved, &cluster).await?;
    let token = old.token(excluded);
    if !arguments.confirms(&token) {
        return refuse(
            "--confirm belongs to a plan with other objects or flags; run without it for a new plan",
        );
    }
    let loss = old.to_loss(target)?;
    if let Some(key) = excluded.iter().find(|key| !loss.selects(key)) {
        return refuse(format!(
            "--except needs the key of an object to restore, or a prefix that ends with a slash, and {} is none",
            escape(key)
        ));
    }
    let now = reading::read_present(&client, &loss).await?;
    let plan = loss.plan(&now.objects, excluded);
    let has_work = !plan.restores.is_empty() || !plan.conflicts.is_empty();
    if file.is_none() && (has_work || !plan.left_out.is_empty()) {
        // The command may come from the shell's history, long after objects were deleted on purpose.
        if is_confirmed && !plan.restores.is_empty() && now.objects.is_healthy(&target.key()) {
            return refuse(format!(
                "{target} exists, and this plan is not saved here; run without --confirm for a new plan"
            ));
        }
        file = Some(saved.save(&old)?);
    }
    printer.print_plan(&plan, old.revision, file.as_deref());
    if !plan.conflicts.is_empty() {
        let text = describe_conflicts(&plan, target, old.revision);
        return Err(CommandError::error(format!("{text}\nNothing was written.")));
    }
    let mut values = Readability::default();
    for key in &plan.restores {
        values.add(key, &old.pair(key).value);
    }
    check_readability(values, &now.state).await?;
    if !is_confirmed || file.is_none() {
        printer.finish_preview(&plan, old.revision, &token);
        return Ok(());
    }
    let written = apply::apply(&client, &arguments, &old, &loss).await?;
    // The objects that were left out may still be wanted.
    let kept = file.filter(|_| !plan.left_out.is_empty());
    if kept.is_none() {
        saved.remove(old.revision)?;
    }
    printer.finish_undo(&plan, old.revision, written, kept.as_deref());
    for path in saved.set_others_aside(old.revision)? {
        print_stderr(&format!(
            "The plan for another state is still in {}. It holds Secrets, so remove it unless you need it.",
            display_path(&path)
        ));
    }
    Ok(())
}

async fn identify_cluster(client: &Client, target: &Target) -> Result<Cluster, Error> {
    let key = target.key();
    let mut found = client
        .range(&RangeRequest::for_key(key.clone().into()))
        .await?;
    let state = RangeAt::open(client, KeyRange::single(key), 0).await?;
    Ok(Cluster {
        client: client.clone(),
        id: found.header.unwrap_or_default().cluster_id,
        uid: reading::read_cluster_uid(&state, target.root()).await?,
        target: found.kvs.pop().map(|pair| pair.value),
    })
}

/// Also returns the file that the objects have come from, if it is not the source.
async fn find_old_objects(
    settings: &GlobalSettings,
    arguments: &Arguments,
    saved: &SavedPlans,
    cluster: &Cluster,
) -> Result<(OldObjects, Option<PathBuf>), CommandError> {
    let mut moment = arguments.moment;
    if let Some(confirmation) = &arguments.confirmation {
        let found = saved.load(Some(confirmation.revision))?;
        if let Some((old, file)) =
            found.filter(|(old, _)| arguments.confirms(&old.token(&arguments.excluded)))
        {
            return Ok((old, Some(file)));
        }
        moment = Moment::Revision(confirmation.revision);
    }
    let mut error = match source::read_old_objects(settings, arguments, moment, cluster).await {
        Ok(old) => return Ok((old, None)),
        Err(error) => error,
    };
    // An earlier plan has what a compaction has taken since.
    let found = match moment {
        _ if !arguments.past.is_own_cluster() => None,
        Moment::Latest => saved.load(None)?,
        Moment::Revision(revision) => saved.load(Some(revision))?,
        Moment::Time(_) => None,
    };
    let Some((old, file)) = found else {
        let exists = cluster
            .target
            .as_ref()
            .is_some_and(|it| !is_terminating(it));
        if exists && arguments.confirmation.is_some() {
            error.text += &format!(
                "\nBut {} exists, and this plan is not saved here. If this undo has finished before, nothing is left to do.",
                arguments.target
            );
        }
        return Err(error);
    };
    print_stderr(&format!(
        "The history no longer has the objects. This is what a plan has saved at {}.\n\
         For a later deletion, name a snapshot or backup in --from.",
        old_objects::time_of_saving(&file)?
    ));
    Ok((old, Some(file)))
}
