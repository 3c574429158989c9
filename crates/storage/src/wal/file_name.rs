//! WAL file names.

use std::fmt;

use kvorum_proto::ids::LogIndex;

/// Suffix of the temporary directory in which etcd creates a new WAL.
pub(super) const NEW_DIRECTORY_SUFFIX: &str = ".tmp";
/// Suffix of the backup made before a torn tail is truncated.
pub(super) const BROKEN_SUFFIX: &str = ".broken";

/// A WAL file name, `%016x-%016x.wal`. Ordered by sequence number.
///
/// Source: etcd v3.7.1, `server/storage/wal/util.go`, `walName`, `parseWALName`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WalFileName {
    /// The file's sequence number. Files are numbered consecutively from 0.
    pub sequence: u64,
    /// The log's next index when the file was created; 0 for the first file.
    pub first_index: LogIndex,
}

impl WalFileName {
    /// The name of a new WAL's first file.
    pub const FIRST: Self = Self {
        sequence: 0,
        first_index: LogIndex(0),
    };

    /// Returns `None` if `name` is not a WAL file name.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        let (sequence, index) = name.strip_suffix(".wal")?.split_once('-')?;
        let number = |text: &str| match text.len() {
            // `from_str_radix` accepts a leading plus sign, which no WAL file name has.
            16 if !text.starts_with('+') => u64::from_str_radix(text, 16).ok(),
            _ => None,
        };
        Some(Self {
            sequence: number(sequence)?,
            first_index: LogIndex(number(index)?),
        })
    }
}

impl fmt::Display for WalFileName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}-{:016x}.wal", self.sequence, self.first_index.0)
    }
}

/// A temporary name for the next file. There are two, so that a rotation need not wait for a file that is
/// still being prepared.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum WalTempName {
    /// The temporary file `0.tmp`.
    Zero,
    /// The temporary file `1.tmp`.
    One,
}

impl WalTempName {
    /// Both temporary file names.
    pub const ALL: [Self; 2] = [Self::Zero, Self::One];

    /// The file name.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Zero => "0.tmp",
            Self::One => "1.tmp",
        }
    }

    /// Returns the other of the two temporary names.
    #[must_use]
    pub fn other(self) -> Self {
        match self {
            Self::Zero => Self::One,
            Self::One => Self::Zero,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wal_file_name_matches_etcd_format() {
        let name = WalFileName {
            sequence: 3,
            first_index: LogIndex(0xabc),
        };
        assert_eq!(name.to_string(), "0000000000000003-0000000000000abc.wal");
        assert_eq!(WalFileName::parse(&name.to_string()), Some(name));
    }

    #[test]
    fn wal_file_name_parser_rejects_other_names() {
        for name in [
            "",
            "0.tmp",
            "1-2.wal",
            "0000000000000003-0000000000000abc.wal.broken",
        ] {
            assert_eq!(WalFileName::parse(name), None, "{name}");
        }
        assert_eq!(
            WalFileName::parse("+000000000000003-0000000000000abc.wal"),
            None
        );
    }
}
