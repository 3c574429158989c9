//! What a member remembers of its uploads: their sizes and checksums, and the disk that they went to.
//!
//! A member cannot decrypt its objects, but it can compare their stored bytes with these checksums. One that may not even
//! read them still sees a truncated object by its size in a listing.
//! `docs/formats/backup.md` has the text form.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use kvorum_backup::{Object, ObjectName};
use kvorum_proto::ids::LogIndex;
use kvorum_threads::Mutex;

const FORMAT: &str = "kvorum-uploads 1\n";
/// For bases, and for more than a day of log objects, which take 4 MiB per list. At the limit, the older half is forgotten.
const OBJECTS_MAX: [usize; 2] = [1 << 10, 1 << 18];
/// The first of the two lists with sizes, and of those with checksums. Each pair has bases, and then log objects.
const SIZES: usize = 0;
const CHECKSUMS: usize = 2;

/// The last index, a checksum of the name, and either the low bits of the size in bytes or the CRC-32C of the stored bytes.
/// An object has one for each attempt to upload it: encryption varies the bytes, and any attempt may arrive last.
type Upload = (u64, u32, u32);

/// Shared by all clones of a [`Bucket`](crate::Bucket).
#[derive(Debug, Default)]
pub struct Uploads(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// Each is sorted.
    lists: [Vec<Upload>; 4],
    mount_point: Option<PathBuf>,
    /// The lines to append to the saved text; `None` if that must be replaced.
    unsaved: Option<String>,
}

impl Uploads {
    /// Takes the text that an earlier process has saved, without the lines that a crash has damaged.
    pub fn restore(&self, text: &str) {
        let mut state = self.0.lock();
        let lines = text
            .strip_prefix(FORMAT)
            .unwrap_or_default()
            .split_inclusive('\n');
        for line in lines.filter_map(|it| it.strip_suffix('\n')) {
            let numbers: Result<Vec<u64>, _> = line.split(' ').map(str::parse).collect();
            if let Ok(&[kind @ 0..4, index, name, value]) = numbers.as_deref() {
                state.insert(kind as usize, (index, name as u32, value as u32));
            } else if let Some(path) = line.strip_prefix("mount ") {
                state.mount_point = Some(path.into());
            }
        }
    }

    /// Returns the text to save, and whether to append it. `is_saved` says whether the previous one was saved.
    pub fn take_unsaved(&self, is_saved: bool) -> (String, bool) {
        let mut state = self.0.lock();
        if let Some(lines) = state.unsaved.replace(String::new()).filter(|_| is_saved) {
            return (lines, true);
        }
        let mut text = FORMAT.to_owned();
        if let Some(path) = &state.mount_point {
            let _ = writeln!(text, "mount {}", path.display());
        }
        for (kind, list) in state.lists.iter().enumerate() {
            for upload in list {
                write_line(&mut text, kind, *upload);
            }
        }
        (text, false)
    }

    /// Keeps only the mount point, for a history that begins a new chain.
    pub fn forget_objects(&self) {
        self.0.lock().lists = Default::default();
    }

    /// Notes an attempt to upload a log object. Saving it before the upload lets a killed member verify the object.
    pub fn note_log(&self, name: ObjectName, stored: &[u8]) {
        self.note(name, stored.len() as u64, crc32c::crc32c(stored));
    }

    pub(crate) fn note(&self, name: ObjectName, bytes: u64, checksum: u32) {
        let (mut state, kind) = (self.0.lock(), kind_of(name.object));
        state.insert(SIZES + kind, upload_of(name, bytes as u32));
        state.insert(CHECKSUMS + kind, upload_of(name, checksum));
    }

    /// Whether an object may have this size. An unknown one only must not be empty.
    pub(crate) fn accepts(&self, name: ObjectName, bytes: u64) -> bool {
        let known = self.values_of(SIZES, name);
        bytes > 0 && (known.is_empty() || known.contains(&(bytes as u32)))
    }

    /// The checksums that an object may have; none if its upload is not remembered.
    pub(crate) fn checksums_of(&self, name: ObjectName) -> Vec<u32> {
        self.values_of(CHECKSUMS, name)
    }

    fn values_of(&self, lists: usize, name: ObjectName) -> Vec<u32> {
        let (first @ (index, sum, _), state) = (upload_of(name, 0), self.0.lock());
        let list = &state.lists[lists + kind_of(name.object)];
        let rest = list[list.partition_point(|it| *it < first)..].iter();
        let known = rest.take_while(|it| (it.0, it.1) == (index, sum));
        known.map(|it| it.2).collect()
    }

    /// Forgets the log objects that a base has made unnecessary.
    pub(crate) fn forget_log_before(&self, base: LogIndex) {
        let mut state = self.0.lock();
        for list in [SIZES + 1, CHECKSUMS + 1] {
            let count = state.lists[list].partition_point(|it| it.0 < base.0);
            if count > 0 {
                state.lists[list].drain(..count);
                state.unsaved = None;
            }
        }
    }

    pub(crate) fn mount_point(&self) -> Option<PathBuf> {
        self.0.lock().mount_point.clone()
    }

    pub(crate) fn note_mount_point(&self, path: &Path) {
        let mut state = self.0.lock();
        if state.mount_point.as_deref() != Some(path) {
            (state.mount_point, state.unsaved) = (Some(path.to_owned()), None);
        }
    }
}

impl State {
    fn insert(&mut self, kind: usize, upload: Upload) {
        let (list, count_max) = (&mut self.lists[kind], OBJECTS_MAX[kind % 2]);
        if list.len() == count_max {
            list.drain(..count_max / 2);
            self.unsaved = None;
        }
        if let Err(at) = list.binary_search(&upload) {
            list.insert(at, upload);
            if let Some(text) = &mut self.unsaved {
                write_line(text, kind, upload);
            }
        }
    }
}

fn kind_of(object: Object) -> usize {
    usize::from(matches!(object, Object::Log(_)))
}

fn upload_of(name: ObjectName, value: u32) -> Upload {
    let sum = crc32c::crc32c(name.to_string().as_bytes());
    (name.object.end().index.0, sum, value)
}

fn write_line(text: &mut String, kind: usize, (index, name, value): Upload) {
    let _ = writeln!(text, "{kind} {index} {name} {value}");
}

#[cfg(test)]
mod tests {
    use kvorum_backup::{ChainId, Position};

    use super::*;

    #[test]
    fn text_of_format_1_stays_readable() {
        let uploads = Uploads::default();
        uploads.restore(
            "kvorum-uploads 1\nmount /\n0 4 1379923978 398\n1 5 3535586753 191\n3 5 3535586753 77\n",
        );
        assert_eq!(uploads.mount_point(), Some("/".into()));
        // Release 0.4.0 has written no checksums, as for the base.
        for (name, bytes, checksums) in [
            (
                "cdf818194e3a8c32/01798794698346-8e9e05c52164694d-5bd8302ae36baf9a/log/00000000000000000005-2-2-1798794701995-5-4e7aaef1",
                191,
                &[77][..],
            ),
            (
                "cdf818194e3a8c32/01798794698346-8e9e05c52164694d-5bd8302ae36baf9a/base/00000000000000000004-2-1-1798794698469",
                398,
                &[],
            ),
        ] {
            let name = ObjectName::parse(name).unwrap();
            assert!(uploads.accepts(name, bytes) && !uploads.accepts(name, bytes - 1));
            assert_eq!(uploads.checksums_of(name), checksums);
        }
    }

    #[test]
    fn any_attempt_is_accepted_after_a_restart() {
        let name = ChainId::default().name(Object::Base(Position::default()));
        let (before, after, mut text) = (Uploads::default(), Uploads::default(), String::new());
        for bytes in [100, 120, 140] {
            before.note(name, bytes, bytes as u32 + 1);
            text += &before.take_unsaved(true).0;
        }
        let accepted = || [0, 14, 100, 120].map(|bytes| after.accepts(name, bytes));
        assert_eq!(accepted(), [false, true, true, true]);
        // A crash has torn the last line.
        after.restore(&text[..text.len() - 2]);
        assert_eq!(accepted(), [false, false, true, true]);
        assert_eq!(after.checksums_of(name), [101, 121]);
    }
}
