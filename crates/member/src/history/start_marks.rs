//! The file `member/starts`. `docs/formats/start.md` has the format, and `consensus::old_copy` says what it is for.

use std::collections::BTreeMap;
use std::io;

use kvorum_storage::vfs::Vfs;
use serde::{Deserialize, Serialize};

use super::{HistoryFiles, HistoryStamp};
use crate::small_file;

const NAMES: (&str, &str) = ("starts", "starts.tmp");
const FORMAT_LINE: &[u8] = b"kvorum-starts 1\n";

/// How far each member's log has reached since its latest start.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StartMarks {
    /// The history in which the indexes count.
    pub history: HistoryStamp,
    /// The index of a committed entry that the member has had on disk, by member ID.
    pub marks: BTreeMap<u64, u64>,
}

impl StartMarks {
    fn decode(bytes: &[u8]) -> Option<Self> {
        serde_json::from_slice(bytes.strip_prefix(FORMAT_LINE)?).ok()
    }

    fn encode(&self) -> Vec<u8> {
        let json = serde_json::to_vec(self).expect("numbers serialize to JSON");
        [FORMAT_LINE, &json, b"\n"].concat()
    }
}

impl<V: Vfs> HistoryFiles<V> {
    /// Reads the marks. Without a usable file, the member gets them from its peers again.
    pub fn load_start_marks(&self) -> Option<StartMarks> {
        let bytes = small_file::read(&self.vfs, &self.member.join(NAMES.0));
        StartMarks::decode(&bytes.ok()??)
    }

    pub(crate) fn save_start_marks(&self, marks: &StartMarks) -> io::Result<()> {
        small_file::replace(&self.vfs, &self.member, NAMES, &marks.encode())
    }
}

#[cfg(test)]
mod tests {
    use super::StartMarks;

    #[test]
    fn version_1_is_read_and_written_unchanged() {
        let file = include_bytes!("../../testdata/starts-1.txt");
        let read = StartMarks::decode(file).unwrap();
        assert_eq!(read.history.to_string(), "0011234abcd-00000");
        assert_eq!(
            Vec::from_iter(read.marks.clone()),
            [(7, 40), (u64::MAX, 52)]
        );
        assert_eq!(read.encode(), file);
        for length in 0..file.len() - 1 {
            assert_eq!(StartMarks::decode(&file[..length]), None, "{length}");
        }
    }
}
