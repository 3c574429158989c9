//! `statefulset`: the steps that the Helm chart runs. They need neither a shell nor access to the Kubernetes API.
//!
//! The chart's servers only ever join. The cluster is created once, by the init container of pod 0 ([`prepare`]) with
//! the permission of a Job ([`bootstrap`]). Before an upgrade, [`check`] makes sure that the cluster can spare a pod, and
//! [`shrink`] removes the members of surplus pods.

mod bootstrap;
mod check;
mod pods;
mod prepare;
mod progress;
mod shrink;

use kvorum_cli::failure::refuse;
use kvorum_cli::{CommandError, ParsedArgs};

use self::pods::Pods;

#[derive(Clone, Copy)]
pub(crate) enum StatefulSetStep {
    Bootstrap,
    Check,
    Prepare,
    Shrink,
}

pub(crate) async fn run_step(step: StatefulSetStep, line: ParsedArgs) -> Result<(), CommandError> {
    let pods = Pods::from_flags(&line);
    match step {
        StatefulSetStep::Bootstrap => {
            bootstrap::serve_until_formed(&pods, replicas_flag(&line)?).await
        }
        StatefulSetStep::Check => {
            check::wait_until_restarts_are_safe(&pods, replicas_flag(&line)?, &line).await
        }
        StatefulSetStep::Prepare => prepare::wait_for_data_or_cluster(&pods, &line).await,
        StatefulSetStep::Shrink => shrink::shrink_cluster(&pods, replicas_flag(&line)?, line).await,
    }
}

fn replicas_flag(line: &ParsedArgs) -> Result<usize, CommandError> {
    match u8::try_from(line.int_flag("replicas")) {
        Ok(replicas @ 1..) => Ok(replicas.into()),
        _ => refuse("--replicas must be between 1 and 255"),
    }
}
