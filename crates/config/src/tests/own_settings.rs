//! Tests that no setting which etcd lacks, or which restricts callers, is dropped without a word.

use tempfile::TempDir;

use super::{OWN_FLAGS, parse, parse_valid, validation_error};
use crate::Config;

/// Parses `settings`, which are flags and variables, beside a file with this `text`.
fn parse_beside(text: &str, settings: &str) -> Result<Config, String> {
    let scratch = TempDir::new().unwrap();
    let path = scratch.path().join("etcd.yaml").display().to_string();
    std::fs::write(&path, format!("name: a\n{text}")).unwrap();
    let (mut flags, variables): (Vec<_>, Vec<_>) =
        settings.split(' ').partition(|it| it.starts_with('-'));
    flags.extend(["--config-file", &path]);
    let variables = Vec::from_iter(variables.iter().map(|it| it.split_once('=').unwrap()));
    let parsed = parse(&flags, &variables);
    parsed
        .map(|it| it.config)
        .map_err(|it| validation_error(&it))
}

#[test]
fn own_flag_with_two_values_is_refused() {
    for name in OWN_FLAGS {
        let flag = crate::flags::find(name).unwrap();
        let first = match flag.default {
            "" if name == "kvorum-join" => "http://a:1",
            "" => "a",
            default => default,
        };
        let (first, second) = (format!("--{name}={first}"), format!("-{name}=2"));
        let exit = parse(&[&first, &second], &[]).expect_err(name);
        let expected = format!("flag is given twice, but takes only one value: -{name}\n");
        assert!(exit.stderr.starts_with(&expected), "{exit:?}");
    }
    let repeated = [
        "--name=a",
        "--name=b",
        "--kvorum-db-marker",
        "--kvorum-db-marker=true",
    ];
    assert_eq!(parse_valid(&repeated).name, "b");
}

#[test]
fn own_setting_that_a_config_file_would_drop_is_refused() {
    for (file, beside, error) in [
        (
            "",
            "ETCD_KVORUM_BACKUP_URL=/b",
            "(ETCD_KVORUM_BACKUP_URL) has no effect",
        ),
        (
            "",
            "--kvorum-audit-log=a",
            "(ETCD_KVORUM_AUDIT_LOG) has no effect",
        ),
        (
            "",
            "KVORUM_SERVICE=1 ETCD_KVORUM_COMPACT_WHEN_FULL=1h",
            "has no effect",
        ),
        ("", "ETCD_KVORUM_COMPACT_WHEN_FULL=5m", "has no effect"),
        ("", "--kvorum-compact-when-full=5m", "has no effect"),
        ("kvorum-digest: false", "--kvorum-digest", "has no effect"),
        (
            "kvorum-restore: a",
            "ETCD_KVORUM_RESTORE_TO_REVISION=5",
            "has no effect",
        ),
        (
            "kvorum-restore-to-revision: 5",
            "--kvorum-restore=a",
            "is overruled",
        ),
        (
            "",
            "--kvorum-restore=a ETCD_KVORUM_RESTORE=b",
            "are both set",
        ),
        (
            "",
            "ETCD_EXPERIMENTAL_KVORUM_RESTORE=a",
            "is not recognized",
        ),
        ("", "ETCD_KVORUM_DIGEST=maybe", "invalid value"),
    ] {
        let found = parse_beside(file, beside).expect_err(beside);
        assert!(found.contains(error), "{beside}: {found}");
    }
}

#[test]
fn settings_beside_a_config_file_pass_if_nothing_is_lost() {
    let harmless = "ETCD_KVORUM_COMPACT_WHEN_FULL=5m KVORUM_SERVICE=1 ETCD_KVORUM_AUDIT_LOG= \
                    ETCD_KVORUM_SERVICE_HOST=a ETCD_KVORUM_BACKUP_URL=/b --name=b --kvorum-restore=a";
    let config = parse_beside("kvorum-backup-url: /b", harmless).unwrap();
    assert_eq!(config.kvorum_compact_when_full.nanos(), 0);
    assert_eq!((&*config.name, config.kvorum_restore), ("a", "a".into()));
}

#[test]
fn peer_auto_tls_is_refused_with_flags_that_restrict_peers() {
    for (flag, value) in [
        ("--peer-client-cert-auth", "true"),
        ("--peer-trusted-ca-file", "a"),
        ("--peer-crl-file", "a"),
        ("--peer-cert-allowed-cn", "a"),
        ("--peer-cert-allowed-hostname", "a"),
    ] {
        let arguments = ["--peer-auto-tls", &format!("{flag}={value}")];
        let error = validation_error(&parse(&arguments, &[]).expect_err(flag));
        let expected = format!("{flag} cannot be used with --peer-auto-tls");
        assert!(error.starts_with(&expected), "{error}");
        parse_valid(&[&arguments[..], &["--peer-cert-file=a", "--peer-key-file=a"]].concat());
    }
}

/// systemd passes on `"value" #comment` as `value#comment`.
#[test]
fn location_with_an_attached_comment_is_refused() {
    let scratch = TempDir::new().unwrap();
    let folder = scratch.path().display().to_string();
    std::fs::create_dir(scratch.path().join("data")).unwrap();
    std::fs::create_dir(scratch.path().join("data#real one")).unwrap();
    for (name, value, is_refused) in [
        ("ETCD_DATA_DIR", "FOLDER/data#ssd", true),
        ("ETCD_WAL_DIR", "FOLDER/new#fast disk", true),
        ("ETCD_KVORUM_BACKUP_URL", "s3://backups/prod#nightly", true),
        ("ETCD_DATA_DIR", "FOLDER/new#1", false),
        ("ETCD_DATA_DIR", "FOLDER/#1", false),
        ("ETCD_DATA_DIR", "FOLDER/data#real one/new", false),
        ("ETCD_KVORUM_BACKUP_URL", "FOLDER/data#real one", false),
    ] {
        let parsed = parse(&[], &[(name, &value.replace("FOLDER", &folder))]);
        let error = parsed.err().map(|it| validation_error(&it));
        assert_eq!(error.is_some(), is_refused, "{value}: {error:?}");
        assert!(error.is_none_or(|it| it.contains("comment")));
    }
}

/// Guards against a backup below the folder `a,file:`.
#[test]
fn list_of_backup_urls_is_refused() {
    let exit = parse(&["--kvorum-backup-url=file:///a,file:///b"], &[]).unwrap_err();
    assert!(validation_error(&exit).contains("several URLs"));
    parse_valid(&["--kvorum-backup-url=file:///a,b"]);
}
