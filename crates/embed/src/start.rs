//! The server's loop over the planner of [`kvorum_member::start`].

use kvorum_member::history::HistoryFiles;
use kvorum_member::start::{Launch, Step};
use kvorum_runtime::admission::{self, Admission};
use kvorum_runtime::bootstrap::{
    self, BootstrappedMember, StartContext, ask_neighbours, ask_peers,
};
use kvorum_runtime::cluster::corruption::begin_trial;
use kvorum_storage::vfs::OsVfs;
use tracing::{info, warn};

use crate::backup::find_earlier_chain;
use crate::error::unusable;
use crate::restore::{Restore, RestoreRequest, find_unused_restore_flags};

/// Carries out the planner's steps, including the launch, and blocks while they wait for peers.
pub(crate) fn bootstrap_member(
    files: &HistoryFiles<OsVfs>,
    context: &StartContext<'_>,
) -> anyhow::Result<(BootstrappedMember, Admission)> {
    let &StartContext { config, dialer, .. } = context;
    find_unused_restore_flags(config).inspect(|it| it.write());
    let request = RestoreRequest::from_config(config, files).map_err(unusable)?;
    let identity = request.as_ref().map(|it| it.identity.clone());
    let mut start = bootstrap::begin(config, files, identity)?;
    let launch = loop {
        let step = start.next_step();
        if matches!(step, Step::Launch(_) | Step::Apply { .. } | Step::Refuse(_)) {
            for (message, reason) in start.warnings() {
                warn!(reason, "{message}");
            }
        }
        match step {
            Step::ReadData => bootstrap::read_data(config, &mut start)?,
            Step::AskPeers(question) => bootstrap::consult_peers(&mut start, context, question)?,
            Step::AskNeighbours(arrival) => {
                let neighbours = context.wait_for(ask_neighbours(config, dialer, &arrival))?;
                start.answers.neighbours = Some(neighbours);
            }
            Step::AskBackup(founder) => {
                let chain = find_earlier_chain(config, &founder);
                let question = start.on_backup_listed(&founder, chain);
                if let Some(question) = question {
                    start.add_lists(context.wait_for(ask_peers(config, dialer, question))??);
                }
            }
            Step::Prepare(preparation) => start.prepare(preparation)?,
            Step::Restore => {
                let request = request.as_ref().expect("the settings ask for it");
                let restore = Restore::new(request, &start, context.runtime);
                restore.and_then(|it| it.run(context)).map_err(unusable)?;
                start.settings.restore = None;
                start.reread()?;
            }
            Step::Repair => bootstrap::repair(&mut start, context)?,
            Step::Recover => bootstrap::recover(&mut start, context)?,
            Step::Apply { reason, is_empty } => {
                break admission::apply(&mut start, context, reason, is_empty)?;
            }
            Step::Launch(Launch::Join(new)) => {
                info!(cluster_id = %new.owner.cluster, members = new.members.len(), "joining a running cluster");
                break Launch::Join(new);
            }
            Step::Launch(launch) => break launch,
            Step::Refuse(refusal) => return Err(refusal.into()),
        }
    };
    let admission = Admission::new(&start, &launch, context);
    let members = match (&launch, start.member()) {
        (Launch::Join(new), _) => new.members.clone(),
        (Launch::Restart, Some(data)) => data.membership.members().cloned().collect(),
        _ => Vec::new(),
    };
    let mut started = bootstrap::launch(config, start, launch)?;
    context.wait_for(begin_trial(&mut started, &members, context))?;
    Ok((started, admission))
}
