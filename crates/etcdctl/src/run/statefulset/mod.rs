//! `statefulset`: the steps that the Helm chart runs. They need no shell, and only [`record`] uses the Kubernetes API.
//!
//! The chart's servers only ever join. The cluster is created once, by the init container of pod 0 ([`prepare`]) with
//! the permission of a Job ([`bootstrap`]). Before an upgrade, [`check`] makes sure that the cluster can spare a pod, and
//! [`shrink`] removes the members of surplus pods. For tools that render the chart without seeing Kubernetes, [`record`]
//! notes there that the cluster has formed.

mod bootstrap;
mod check;
mod kubernetes_api;
mod pods;
mod prepare;
mod progress;
mod receipt;
mod record;
mod shrink;

use kvorum_cli::failure::refuse;
use kvorum_cli::{CommandError, ParsedArgs};

use self::pods::Pods;
use self::record::EarlierCluster;

#[derive(Clone, Copy)]
pub(crate) enum StatefulSetStep {
    Bootstrap,
    Check,
    Prepare,
    Record,
    Shrink,
}

pub(crate) async fn run_step(step: StatefulSetStep, line: ParsedArgs) -> Result<(), CommandError> {
    let pods = Pods::from_flags(&line);
    match step {
        StatefulSetStep::Bootstrap => {
            let earlier = EarlierCluster::from_flags(&line);
            bootstrap::serve_until_formed(&pods, replicas_flag(&line)?, earlier.as_ref()).await
        }
        StatefulSetStep::Check => {
            check::refuse_new_name(&pods, &line).await?;
            check::refuse_new_cas(&line)?;
            // The chart omits the size if the update restarts no pod by itself.
            if !line.is_flag_set("replicas") {
                return Ok(());
            }
            check::wait_until_restarts_are_safe(&pods, replicas_flag(&line)?, &line).await
        }
        StatefulSetStep::Prepare => prepare::wait_for_data_or_cluster(&pods, &line).await,
        StatefulSetStep::Record => {
            record::record_cluster(&pods, replicas_flag(&line)?, &line).await
        }
        StatefulSetStep::Shrink => shrink::shrink_cluster(&pods, replicas_flag(&line)?, line).await,
    }
}

fn replicas_flag(line: &ParsedArgs) -> Result<usize, CommandError> {
    match u8::try_from(line.int_flag("replicas")) {
        Ok(replicas @ 1..) => Ok(replicas.into()),
        _ => refuse("--replicas must be between 1 and 255"),
    }
}
