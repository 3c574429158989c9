//! The objects as they were before the deletion, and the files that keep them safe from a compaction.
//!
//! `docs/formats/undo.md` has the format.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use aws_lc_rs::digest::{SHA256, SHA256_OUTPUT_LEN, digest};
use bytes::Bytes;
use chrono::{DateTime, Local};
use kvorum_cli::CommandError;
use kvorum_cli::input::display_path;
use kvorum_kubernetes::undo::{Census, Loss, Target};
use kvorum_proto::mvccpb::KeyValue;
use prost::Message;

use crate::run::revisions::undo::check_digits;

const HEADER: &[u8] = b"kvorum-undo 1\n";
/// The extension of a file that is offered only if the user names its revision.
const SET_ASIDE: &str = "aside";

/// The pairs at the [keys of a loss](Loss::keys).
#[derive(Clone, PartialEq, Message)]
pub(super) struct OldObjects {
    #[prost(int64, tag = "1")]
    pub(super) revision: i64,
    /// In key order.
    #[prost(message, repeated, tag = "2")]
    pub(super) pairs: Vec<KeyValue>,
}

impl OldObjects {
    pub(super) fn to_loss(&self, target: &Target) -> Result<Loss, CommandError> {
        let mut census = Census::default();
        for pair in &self.pairs {
            census.add(&pair.key, &pair.value, pair.create_revision);
        }
        loss_in(census, target, self.revision)
    }

    /// # Panics
    /// The key is not one of the loss.
    pub(super) fn pair(&self, key: &[u8]) -> &KeyValue {
        let position = self.pairs.binary_search_by(|it| it.key[..].cmp(key));
        &self.pairs[position.expect("a loss has only the keys of its census")]
    }

    /// The check digits of the plan that restores these objects.
    pub(super) fn token(&self, excluded: &[Vec<u8>]) -> String {
        check_digits(&[self.encode_to_vec(), excluded.join(&b'\n')].concat())
    }

    fn to_file(&self) -> Vec<u8> {
        let mut bytes = [HEADER, &self.encode_to_vec()].concat();
        bytes.extend(digest(&SHA256, &bytes).as_ref());
        bytes
    }

    fn from_file(bytes: Bytes) -> io::Result<Self> {
        if !bytes.starts_with(HEADER) {
            return Err(io::Error::other(
                "it is damaged, or comes from a newer etcdctl",
            ));
        }
        let end = bytes.len().saturating_sub(SHA256_OUTPUT_LEN);
        if end < HEADER.len() || digest(&SHA256, &bytes[..end]).as_ref() != &bytes[end..] {
            return Err(io::Error::other(
                "it is damaged; remove it to read the source again",
            ));
        }
        Self::decode(bytes.slice(HEADER.len()..end)).map_err(io::Error::other)
    }
}

pub(super) fn loss_in(
    census: Census,
    target: &Target,
    revision: i64,
) -> Result<Loss, CommandError> {
    let missing = || {
        CommandError::error(format!(
            "{target} is missing or terminating at revision {revision}"
        ))
    };
    census.into_loss(target).ok_or_else(missing)
}

/// The private folder for one target of one cluster. Each file is named by its revision.
pub(super) struct SavedPlans(PathBuf);

impl SavedPlans {
    /// `cluster` is any text that identifies it.
    pub(super) fn new(cluster: &str, target: &Target) -> Result<Self, CommandError> {
        let hash = digest(&SHA256, cluster.as_bytes());
        let cluster =
            String::from_iter(hash.as_ref()[..8].iter().map(|byte| format!("{byte:02x}")));
        let state = std::env::var_os("XDG_STATE_HOME").filter(|it| !it.is_empty());
        let state = state
            .map(PathBuf::from)
            .or_else(|| Some(std::env::home_dir()?.join(".local/state")));
        let state = state.ok_or_else(|| {
            CommandError::error("set XDG_STATE_HOME to a folder in which undo may save the objects")
        })?;
        Ok(Self(
            state.join(format!("kvorum/undo/{cluster}/{}", target.name())),
        ))
    }

    /// Returns the path, once the file is on the disk.
    pub(super) fn save(&self, objects: &OldObjects) -> Result<PathBuf, CommandError> {
        let path = self.path_of(objects.revision);
        let write = || {
            DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(&self.0)?;
            // Only its owner may read a temporary file.
            let mut file = tempfile::NamedTempFile::new_in(&self.0)?;
            file.write_all(&objects.to_file())?;
            file.as_file().sync_all()?;
            file.persist(&path)?;
            File::open(&self.0)?.sync_all()
        };
        write().map_err(|error: io::Error| {
            let mut error = failure("save the objects in", &path, &error);
            error.text += "\nSet XDG_STATE_HOME to a folder that you may write.";
            error
        })?;
        Ok(path)
    }

    /// Loads the objects of a revision, or else those of the newest one.
    pub(super) fn load(
        &self,
        revision: Option<i64>,
    ) -> Result<Option<(OldObjects, PathBuf)>, CommandError> {
        let Some(path) = revision
            .or_else(|| self.revisions().into_iter().max())
            .map(|it| self.path_of(it))
        else {
            return Ok(None);
        };
        match fs::read(&path).and_then(|bytes| OldObjects::from_file(bytes.into())) {
            Ok(objects) => Ok(Some((objects, path))),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(failure("read", &path, &error)),
        }
    }

    pub(super) fn remove(&self, revision: i64) -> Result<(), CommandError> {
        let path = self.path_of(revision);
        match fs::remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(failure("remove", &path, &error))
            }
            _ => Ok(()),
        }
    }

    /// After an undo to `revision`, no other state may pass for the latest loss. The files may be the only copies of
    /// their objects, so they stay. Returns their paths.
    pub(super) fn set_others_aside(&self, revision: i64) -> Result<Vec<PathBuf>, CommandError> {
        let others = self.revisions().into_iter().filter(|it| *it != revision);
        let set_aside = |other| {
            let path = self.path_of(other);
            let aside = path.with_extension(SET_ASIDE);
            fs::rename(&path, &aside).map_err(|error| failure("rename", &path, &error))?;
            Ok(aside)
        };
        others.map(set_aside).collect()
    }

    /// Those of the files that are not set aside.
    fn revisions(&self) -> Vec<i64> {
        let entries = fs::read_dir(&self.0).into_iter().flatten().flatten();
        entries
            .filter_map(|it| it.file_name().to_str()?.parse().ok())
            .collect()
    }

    fn path_of(&self, revision: i64) -> PathBuf {
        let path = self.0.join(revision.to_string());
        let aside = path.with_extension(SET_ASIDE);
        if aside.exists() { aside } else { path }
    }
}

pub(super) fn time_of_saving(file: &Path) -> Result<String, CommandError> {
    let time = fs::metadata(file).and_then(|it| it.modified());
    let time = DateTime::<Local>::from(time.map_err(|error| failure("read", file, &error))?);
    Ok(time.format("%Y-%m-%d %H:%M:%S").to_string())
}

fn failure(action: &str, path: &Path, error: &io::Error) -> CommandError {
    CommandError::error(format!("cannot {action} {}: {error}", display_path(path)))
}

#[cfg(test)]
mod tests {
    use super::OldObjects;

    const FIXTURE: &[u8] = include_bytes!("../../../../testdata/kvorum-undo-1");

    #[test]
    fn file_of_the_first_format_opens_and_any_damage_is_noticed() {
        let objects = OldObjects::from_file(FIXTURE.into()).expect("the fixture is sound");
        assert_eq!(objects.revision, 12);
        assert_eq!(
            objects.pair(b"/registry/namespaces/shop").value,
            "k8s:enc:aescbc:v1:key1:"
        );
        assert_eq!(objects.to_file(), FIXTURE);
        for position in 0..FIXTURE.len() {
            let mut damaged = FIXTURE.to_vec();
            damaged[position] ^= 1;
            assert!(OldObjects::from_file(damaged.into()).is_err());
            assert!(OldObjects::from_file(FIXTURE[..position].into()).is_err());
        }
    }
}
