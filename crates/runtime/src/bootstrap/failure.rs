//! Explains a start that has failed because of its data directory.

use std::error::Error;
use std::io;

use kvorum_config::Config;
use kvorum_logging::format_error_chain;
use kvorum_member::start::Refusal;

use super::MemberStartError;
use crate::disk::data_directory::{DirectoryError, SwappedDirectory, find_access_problems};

fn causes<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    std::iter::successors(Some(error), |&error| error.source())
}

/// Whether the cause is that this user may not use a file.
#[must_use]
pub fn is_access_error(error: &(dyn Error + 'static)) -> bool {
    use io::ErrorKind::{NotADirectory, PermissionDenied, ReadOnlyFilesystem};
    let mut kinds = causes(error).filter_map(|it| Some(it.downcast_ref::<io::Error>()?.kind()));
    kinds.any(|kind| matches!(kind, PermissionDenied | ReadOnlyFilesystem | NotADirectory))
}

/// Whether the cause lies in the data directory alone, and not in the settings or the cluster.
#[must_use]
pub fn is_about_files(error: &(dyn Error + 'static)) -> bool {
    causes(error).any(|cause| match cause.downcast_ref() {
        Some(MemberStartError::Refused(refusal)) => refusal.is_about_files(),
        _ if cause.is::<DirectoryError>() || cause.is::<SwappedDirectory>() => true,
        _ => cause.downcast_ref().is_some_and(Refusal::is_about_files),
    })
}

/// Describes a failed start whose cause is in the data directory, with the remedy if access was denied. Returns
/// `None` for other causes.
#[must_use]
pub fn describe_directory_failure(
    config: &Config,
    error: &(dyn Error + 'static),
) -> Option<String> {
    let denied = is_access_error(error).then(|| find_access_problems(config));
    match denied.unwrap_or_default().first() {
        Some(problem) => Some(format!("{}; {}", problem.description, problem.remedy)),
        None => is_about_files(error).then(|| format_error_chain(error)),
    }
}
