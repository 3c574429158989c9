//! Finds out whether a member would start on its data directory, and explains why it did not.

use std::error::Error;
use std::io;

use kvorum_config::Config;
use kvorum_logging::{LogLine, format_error_chain};
use kvorum_member::history::HistoryError;
use kvorum_member::official::{self, ConversionError, StartReport};

use super::settings::{admission_files, v2_data_policy};
use super::settings_conflict::{conflict_warning, find_conflict};
use super::{MemberStartError, check_no_data_without_wal, is_initialized};
use crate::disk::data_directory::{
    self, DirectoryError, DirectoryProblem, SwappedDirectory, unlocked_files,
};

/// Damage is reported only if this many readings find the same. A running server changes its files during a reading,
/// which looks like damage in a different place each time.
const READINGS: usize = 4;

const REPLACE_MEMBER: &str = "put missing files back, replace the member, or restore a snapshot";

/// The result of checking a data directory.
#[derive(Debug)]
pub struct DirectoryReport {
    /// Every reason why the member would not start.
    pub problems: Vec<DirectoryProblem>,
    /// How the settings contradict the directory, if they do.
    pub warning: Option<LogLine>,
}

/// Checks a member's data directory. Takes no lock and changes nothing, so a server may be running there.
#[must_use]
pub fn check_data_directory(config: &Config) -> DirectoryReport {
    let mut warning = None;
    let problems = find_problems(config, &mut warning);
    DirectoryReport { problems, warning }
}

fn find_problems(config: &Config, warning: &mut Option<LogLine>) -> Vec<DirectoryProblem> {
    let data = config.data_dir.as_ref();
    let mut problems = data_directory::find_access_problems(data, &config.wal_directory());
    let lacks_access = !problems.is_empty();
    let mut report = |error: &(dyn Error + 'static), remedy: &str| {
        let problem = DirectoryProblem {
            problem: format_error_chain(error),
            remedy: remedy.to_owned(),
        };
        let is_repeated = (lacks_access && is_access_error(error)) || problems.contains(&problem);
        if !is_repeated {
            problems.push(problem);
        }
    };
    match data_directory::check_kind_and_format(config) {
        Err(DirectoryError::Proxy) if config.v2_proxy.is_enabled() => return problems,
        Err(error) => {
            report(&error, remedy_for_directory(&error));
            // The files of an unknown format cannot be checked.
            if !matches!(error, DirectoryError::Ambiguous) {
                return problems;
            }
        }
        Ok(()) => {}
    }
    let files = &unlocked_files(config);
    if let Err(error) = admission_files(files).load()
        && error.kind() == io::ErrorKind::InvalidData
    {
        report(&error, "delete member/admission");
    }
    match is_initialized(files) {
        Ok(true) => {
            let found = find_lasting_obstacles(config);
            for obstacle in found.obstacles {
                report(&obstacle, remedy_for_conversion(&obstacle));
            }
            let is_restored = official::is_state_just_restored(files);
            let conflict = found.member.and_then(|(owner, membership)| {
                find_conflict(config, (owner, &membership), is_restored)
            });
            *warning = conflict.as_ref().map(conflict_warning);
        }
        Ok(false) => {
            if let Err(error) = check_no_data_without_wal(config, files) {
                let remedy = match error {
                    MemberStartError::MarkerWithoutLog { .. } => REPLACE_MEMBER,
                    _ => {
                        "pass the --wal-dir that the member has been running with, and mount its volume"
                    }
                };
                report(&error, remedy);
            }
        }
        Err(error) => report(&error, REPLACE_MEMBER),
    }
    problems
}

fn find_lasting_obstacles(config: &Config) -> StartReport {
    let (files, v2) = (unlocked_files(config), v2_data_policy(config));
    let mut member = None;
    let mut read = || {
        let found = official::examine_start(&files, v2);
        member = found.member.or(member.take());
        found
            .obstacles
            .into_iter()
            .partition::<Vec<_>, _>(is_certain)
    };
    let (mut certain, mut suspected) = read();
    for _ in 1..READINGS {
        if suspected.is_empty() {
            break;
        }
        let (more, again) = read();
        // A reading that ended early may have missed some.
        if more.len() > certain.len() {
            certain = more;
        }
        suspected.retain(|error| again.iter().any(|it| it.to_string() == error.to_string()));
    }
    certain.extend(suspected);
    StartReport {
        obstacles: certain,
        member,
    }
}

/// Whether concurrent writes cannot cause this error.
fn is_certain(error: &ConversionError) -> bool {
    use ConversionError::{HasV2Data, Newer, Space};
    matches!(error, HasV2Data { .. } | Newer { .. } | Space { .. })
}

fn remedy_for_directory(error: &DirectoryError) -> &'static str {
    match error {
        DirectoryError::Io { .. } | DirectoryError::BrokenLink { .. } => {
            "check --data-dir and the disk that it is on"
        }
        DirectoryError::Ambiguous | DirectoryError::Proxy => {
            "remove the `proxy` directory from the data directory"
        }
        DirectoryError::NewerFormat { .. } => "use the release of Kvorum that wrote the data",
        DirectoryError::UnreadableFormat { .. } => REPLACE_MEMBER,
    }
}

fn remedy_for_conversion(error: &ConversionError) -> &'static str {
    match error {
        ConversionError::Space { .. } => "free that much space, or compact the key history",
        ConversionError::HasV2Data { .. } => "add --enable-v2",
        ConversionError::Newer { .. } => "downgrade the cluster to etcd 3.7 first",
        ConversionError::Identity(HistoryError::ForeignWal { .. }) => {
            "pass the --wal-dir that belongs to the data, or restore again with --wal-dir after moving both directories aside"
        }
        ConversionError::Identity(HistoryError::Newer { .. }) => {
            "use the release of Kvorum that wrote the data"
        }
        ConversionError::Unrelated { .. } => {
            "replace the member or restore a snapshot; to continue with etcd's data, move \
             member/state away"
        }
        _ => REPLACE_MEMBER,
    }
}

fn causes<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    std::iter::successors(Some(error), |&error| error.source())
}

fn is_access_error(error: &(dyn Error + 'static)) -> bool {
    use io::ErrorKind::{NotADirectory, PermissionDenied, ReadOnlyFilesystem};
    let mut kinds = causes(error).filter_map(|it| Some(it.downcast_ref::<io::Error>()?.kind()));
    kinds.any(|kind| matches!(kind, PermissionDenied | ReadOnlyFilesystem | NotADirectory))
}

/// Describes a failed start whose cause is in the data directory, with the remedy if access was denied. Returns
/// `None` for other causes.
#[must_use]
pub fn describe_directory_failure(
    config: &Config,
    error: &(dyn Error + 'static),
) -> Option<String> {
    let text = format_error_chain(error);
    if is_access_error(error) {
        let data = config.data_dir.as_ref();
        let problems = data_directory::find_access_problems(data, &config.wal_directory());
        if let Some(DirectoryProblem { problem, remedy }) = problems.first() {
            return Some(format!("{problem}; {remedy}"));
        }
    }
    let is_about_files = |cause: &(dyn Error + 'static)| match cause.downcast_ref() {
        Some(
            MemberStartError::Flags(_)
            | MemberStartError::Discovery(_)
            | MemberStartError::NewMember(_)
            | MemberStartError::Settings(_)
            | MemberStartError::Rescue(_),
        ) => false,
        Some(_) => true,
        None => cause.is::<DirectoryError>() || cause.is::<SwappedDirectory>(),
    };
    causes(error).any(is_about_files).then_some(text)
}
