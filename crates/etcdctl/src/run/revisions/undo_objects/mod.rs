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

use kvorum_cli::failure::refuse;
use kvorum_cli::{CommandError, ParsedArgs};
use kvorum_client::Client;
use kvorum_kubernetes::undo::Target;
use kvorum_kubernetes::{Stored, decode};
use kvorum_proto::etcdserverpb::RangeRequest;
use kvorum_proto::mvccpb::KeyValue;

use super::past::Moment;
use super::undo::settings_for_undo;
use crate::failure::from_client_error;
use crate::output::columns::escape;
use crate::output::undo_objects::{ObjectUndoPrinter, describe_conflicts};
use crate::settings::GlobalSettings;
use arguments::Arguments;
pub(super) use arguments::is_about_objects;
use old_objects::{OldObjects, SavedPlans};

pub(super) async fn undo_objects(mut line: ParsedArgs) -> Result<(), CommandError> {
    let mut arguments = Arguments::parse(&line)?;
    let is_confirmed = arguments.confirmation.is_some();
    let settings = settings_for_undo(&mut line, is_confirmed, &mut arguments.options).await?;
    let (target, excluded) = (&arguments.target, &arguments.excluded);
    let printer = ObjectUndoPrinter::new(settings.printer, target)?;
    let client = settings.connect_with_response_timeout().await?;
    let (saved, current) = identify_cluster(&client, target).await?;
    let present = current.as_ref().map(|pair| &pair.value[..]);

    let (old, mut file) = find_old_objects(&settings, &arguments, &saved, present).await?;
    let token = old.token(excluded);
    if !arguments.confirms(&token) {
        return refuse(
            "--confirm belongs to a plan with other objects or flags; run without it for a new plan",
        );
    }
    let loss = old.to_loss(target)?;
    if let Some(key) = excluded.iter().find(|key| !loss.selects(key)) {
        return refuse(format!(
            "--except needs the key of an object to restore, and {} is none",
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
    Ok(())
}

/// Returns the folder for this cluster's plans, and the target as it is now.
///
/// A cluster that is set up again on the same hosts has the old ID in etcd, and must not get the old one's objects. The
/// UID of `kube-system`, which cannot be deleted, tells them apart.
async fn identify_cluster(
    client: &Client,
    target: &Target,
) -> Result<(SavedPlans, Option<KeyValue>), CommandError> {
    let read = async |key: Vec<u8>| client.range(&RangeRequest::for_key(key.into())).await;
    let system = [target.root().as_bytes(), b"namespaces/kube-system"].concat();
    let (mut current, system) =
        tokio::try_join!(read(target.key()), read(system)).map_err(from_client_error)?;
    let uid = match system.kvs.first().map(|pair| decode(&pair.value, 0)) {
        Some(Ok(Stored::Object(namespace))) => namespace.text(&["metadata", "uid"]).to_owned(),
        _ => String::new(),
    };
    let cluster = format!("{:x} {uid}", current.header.unwrap_or_default().cluster_id);
    Ok((SavedPlans::new(&cluster, target)?, current.kvs.pop()))
}

/// Also returns the file that the objects have come from, if it is not the source.
async fn find_old_objects(
    settings: &GlobalSettings,
    arguments: &Arguments,
    saved: &SavedPlans,
    present: Option<&[u8]>,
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
    let error = match source::read_old_objects(settings, arguments, moment, present).await {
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
    let (old, file) = found.ok_or(error)?;
    kvorum_cli::print_stderr(
        "The history no longer has the objects. This is what an earlier plan has saved.",
    );
    Ok((old, Some(file)))
}
