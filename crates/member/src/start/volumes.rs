//! Decides whether a member may start beneath the mount point of a volume that is not mounted.
//!
//! There, it would take its data for lost and found an empty cluster, or serve an old copy that a move to the volume has left
//! behind. But the host's tables may be wrong: they outlive a dead disk, and in a container nothing acts on them.

use super::refusal::Refusal;

/// A volume that the host lists for the member's state or WAL, and that is not mounted.
#[derive(Clone, Debug, Default)]
pub struct MissingVolume {
    /// The mount point, and what lists it.
    pub description: String,
    /// The host has the volume's device or directory, so the entry is not outdated.
    pub is_attached: bool,
    /// A member has left its files beneath the mount point.
    pub has_data_beneath: bool,
    /// The member runs in a container whose tables nothing acts on.
    pub is_in_container: bool,
}

/// Fails if the member's data belongs on one of the `missing` volumes.
///
/// # Errors
/// [`Refusal::MissingVolume`].
pub fn check_volumes(missing: &[MissingVolume]) -> Result<(), Refusal> {
    let may_be_outdated = |it: &MissingVolume| it.has_data_beneath || it.is_in_container;
    match missing
        .iter()
        .find(|it| it.is_attached || !may_be_outdated(it))
    {
        Some(volume) => Err(Refusal::MissingVolume(volume.description.clone())),
        None => Ok(()),
    }
}

/// The volume that could come to hide the data of a member that [`check_volumes`] has let start.
pub fn find_hiding_volume(missing: &[MissingVolume]) -> Option<&MissingVolume> {
    missing.iter().find(|it| !it.is_in_container)
}

pub(super) fn warning(missing: &[MissingVolume]) -> Option<(&'static str, String)> {
    let volume = find_hiding_volume(missing)?;
    let message = "using the data beneath a mount point; remove the volume's entry, or a later mount hides this data";
    Some((message, volume.description.clone()))
}
