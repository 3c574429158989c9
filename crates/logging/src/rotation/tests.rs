//! Tests of log rotation and cleanup in temporary directories.

use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use flate2::read::GzDecoder;
use tempfile::TempDir;

use super::{LogBackups, LogRotator, RotationPolicy};

fn sorted_files(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).unwrap();
    let mut paths: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    paths
}

#[test]
fn log_rotation_preserves_lines_and_file_mode() {
    let scratch = TempDir::new().unwrap();
    let directory = scratch.path().join("new");
    let policy = RotationPolicy {
        file_bytes_max: 4,
        ..RotationPolicy::default()
    };
    let (mut file, mut rotation) = LogRotator::open(&directory.join("etcd.log"), policy).unwrap();
    file.set_permissions(Permissions::from_mode(0o640)).unwrap();
    for line in ["oversized\n", "a\n", "b\n", "c\n", "de\n"] {
        rotation.rotate_if_full(&mut file, line.len());
        file.write_all(line.as_bytes()).unwrap();
    }
    let texts: Vec<_> = sorted_files(&directory)
        .iter()
        .map(|path| fs::read_to_string(path).unwrap())
        .collect();
    assert_eq!(texts, ["oversized\n", "a\nb\n", "c\n", "de\n"]);
    assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o640);
}

#[test]
fn cleanup_removes_only_surplus_and_expired_log_backups() {
    let names = [
        "a-2020-01-01T00-00-00.000.log.gz",
        "a-2020-01-05T00-00-00.000.log",
        "a-2020-01-09T00-00-00.000.log",
        "a-2020-01-09T00-00-00.000.log.gz",
        "a-2020-01-09T01-00-00.000.txt",
        "a.log",
        "b-2020-01-01T00-00-00.000.log",
    ];
    for (json, removed) in [
        ("{}", 0),
        (r#"{"MaxBackups": 2}"#, 1),
        (r#"{"maxage": 3}"#, 2),
        (r#"{"maxbackups": 1, "compress": true}"#, 3),
    ] {
        let scratch = TempDir::new().unwrap();
        let paths = names.map(|name| scratch.path().join(name));
        for path in &paths {
            fs::write(path, "text").unwrap();
        }
        let backups = LogBackups {
            log: scratch.path().join("a.log"),
            policy: RotationPolicy::parse(json).unwrap(),
        };
        backups
            .prune_and_compress("2020-01-10T00:00:00".parse().unwrap())
            .unwrap();
        assert_eq!(sorted_files(scratch.path()), paths[removed..], "{json}");
        if backups.policy.compress {
            let decoder = GzDecoder::new(File::open(&paths[removed]).unwrap());
            assert_eq!(io::read_to_string(decoder).unwrap(), "text");
        }
    }
}

/// Guards against an audit log whose old files stop the cluster's writes.
#[test]
fn backups_give_way_to_the_store_only_when_space_is_short() {
    // No disk has space for a file of this size.
    for (json, is_beside_store, is_kept) in [
        (r#"{"maxsize": 9000000000000}"#, true, false),
        (r#"{"maxsize": 9000000000000}"#, false, true),
        (r#"{"maxsize": 9000000000000, "maxbackups": 1}"#, true, true),
    ] {
        let scratch = TempDir::new().unwrap();
        let old = scratch.path().join("a-2020-01-01T00-00-00.000.log");
        fs::write(&old, "text").unwrap();
        let policy = RotationPolicy::parse(json).unwrap();
        let mut backups = LogBackups {
            log: scratch.path().join("a.log"),
            policy: RotationPolicy {
                free_bytes_min: 1,
                ..policy
            },
        };
        backups.prune_and_compress(backups.now()).unwrap();
        assert!(old.exists(), "{json}");
        if is_beside_store {
            backups.policy = policy.on_disk_of_store();
        }
        backups.prune_and_compress(backups.now()).unwrap();
        assert_eq!(old.exists(), is_kept, "{json}");
    }
}

#[test]
fn invalid_log_rotation_settings_name_the_cause() {
    for (json, cause) in [
        ("{maxsize: 1}", "improperly formatted log rotation config"),
        ("[]", "expected a JSON object"),
        (
            r#"{"maxsize": "1MB"}"#,
            "maxsize must be a non-negative integer",
        ),
        (r#"{"compress": 1}"#, "compress must be true or false"),
        (r#"{"max_size": 1}"#, "unknown key \"max_size\""),
    ] {
        assert!(
            RotationPolicy::parse(json).unwrap_err().contains(cause),
            "{json}"
        );
    }
}
