//! Tests of comments behind the values of flags and variables.

use std::ffi::OsString;

use tempfile::TempDir;

use super::{parse, parse_valid};
use crate::value::FlagValueType;
use crate::{check_if_requested, flags};

/// The settings as the check reads them, and whether it passes. Asserts that the start agrees.
fn read(flag: &str, value: &str, as_variable: bool) -> (String, bool) {
    let (argument, name) = (format!("--{flag}={value}"), flags::variable_name(flag));
    let mut arguments = Vec::from_iter((!as_variable).then_some(argument.as_str()));
    let variable = as_variable.then_some((name.as_str(), value));
    let started = parse(&arguments, variable.as_slice());
    arguments.push("--kvorum-check");
    let variable = variable.map(|(name, value)| (OsString::from(name), OsString::from(value)));
    let checked = check_if_requested(&arguments, variable.as_slice());
    let checked = checked.expect("a check").expect("no help");
    let (config, passes) = (format!("{:?}", checked.config), checked.problems.is_empty());
    let started = started.ok().map(|it| format!("{:?}", Some(it.config)));
    assert_eq!(started.as_ref(), passes.then_some(&config), "{argument}");
    (config, passes)
}

/// A backup once went into a folder named `backup # nfs`, beside the mount.
#[test]
fn comment_becomes_part_of_no_setting_but_credentials() {
    for flag in flags::all().filter(|flag| flag.name != "version") {
        let value = if flag.default.is_empty() {
            "0"
        } else {
            flag.default
        };
        for (comment, as_variable) in [(" # note", true), ("\t#note", false)] {
            let (name, commented) = (flag.name, format!("{value}{comment}"));
            let found = read(name, &commented, as_variable);
            if matches!(flag.kind, FlagValueType::Path(_)) {
                assert!(!found.1, "{name}={commented}");
            } else if [
                "discovery-user",
                "discovery-password",
                "peer-cert-allowed-cn",
            ]
            .contains(&name)
            {
                assert!(found.0.contains("note"), "{name}={commented}");
            } else {
                assert!(
                    found == read(name, value, as_variable),
                    "{name}={commented}"
                );
            }
        }
    }
    let variables = [("ETCD_KVORUM_CHECK".into(), "false # note".into())];
    assert!(check_if_requested(&[""; 0], &variables).is_none());
}

#[test]
fn comment_is_kept_if_data_or_members_would_be_lost_with_it() {
    let scratch = TempDir::new().expect("create temporary directory");
    let name = format!("{}/C# apps", scratch.path().display());
    let folder = format!("{name}.etcd");
    std::fs::create_dir(&folder).expect("create directory");
    assert_eq!(parse_valid(&["--name", &name]).data_dir, *folder);
    let (data, url) = (format!("{folder}/new"), format!("file://{folder}/backup"));
    assert_eq!(parse_valid(&["--data-dir", &data]).data_dir, *data);
    assert_eq!(
        parse_valid(&["--kvorum-backup-url", &url]).kvorum_backup_url,
        url
    );
    let cut = parse(&["--name=a# note"], &[]).expect("valid");
    assert_eq!(cut.config.data_dir, "a.etcd");
    assert!(
        cut.notices
            .iter()
            .any(|line| line.message().contains("comment") && line.field_value("flag").is_some())
    );
    let list = "a=http://a:1, # first b=http://b:1";
    assert_eq!(
        parse_valid(&["--initial-cluster", list]).initial_cluster,
        list
    );
}
