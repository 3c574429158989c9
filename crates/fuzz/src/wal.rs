//! The target and seed for the write-ahead log; see `docs/formats/wal.md`.

use kvorum_proto::walpb::Record;
use kvorum_storage::vfs::OsVfs;
use kvorum_storage::wal;
use prost::Message as _;

/// Reads `bytes` as a WAL file, and as lines that each hold a record's type and data and get valid checksums.
pub(crate) fn fuzz_wal(bytes: &[u8]) -> bool {
    let directory = tempfile::tempdir().expect("the fuzzer needs a temporary directory");
    let path = directory
        .path()
        .join("0000000000000000-0000000000000000.wal");
    let is_readable = |file: &[u8]| {
        std::fs::write(&path, file).expect("the temporary directory must be writable");
        let read = wal::read(&OsVfs::default(), directory.path());
        // Overwriting the file instead would make ext4 flush it.
        let _ = std::fs::remove_file(&path);
        let Ok(state) = read else { return false };
        let mut previous = state.snapshot.index();
        for entry in &state.entries {
            assert_eq!(
                entry.index().checked_sub(1),
                Some(previous),
                "the log must have no gaps"
            );
            previous = entry.index();
        }
        true
    };
    is_readable(bytes) || is_readable(&frame_records(bytes))
}

fn frame_records(lines: &[u8]) -> Vec<u8> {
    let (mut file, mut crc) = (Vec::new(), 0);
    for (kind, data) in lines
        .split(|byte| *byte == b'\n')
        .filter_map(<[u8]>::split_first)
    {
        crc = crc32c::crc32c_append(crc, data);
        let record = Record {
            r#type: Some((*kind).into()),
            crc: Some(crc),
            data: (!data.is_empty()).then(|| data.to_vec().into()),
        };
        let length = record.encoded_len();
        let padding = length.next_multiple_of(8) - length;
        file.extend(&(length as u64).to_le_bytes()[..7]);
        file.push(if padding == 0 {
            0
        } else {
            0x80 | padding as u8
        });
        file.extend(record.encode_to_vec());
        file.resize(file.len() + padding, 0);
    }
    file
}

pub(crate) fn seed_inputs() -> Vec<Vec<u8>> {
    // A checksum, metadata, the empty snapshot, entries 1 and 2, entry 2 of a later term, a hard state, a snapshot.
    let lines = b"\x04\n\x01\x08\x01\x10\x01\n\x05\x08\x00\x10\x00\n\x02\x10\x01\x18\x01\x22\x04data\n\x02\x10\x01\x18\x02\n\
                  \x02\x10\x02\x18\x02\n\x03\x08\x02\x10\x01\x18\x02\n\x05\x08\x01\x10\x01\x1a\x02\x08\x01";
    vec![lines.to_vec(), frame_records(lines)]
}
