//! Entry points for the fuzzer. They open no file or socket, and return whether the input was accepted.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;

use crate::{
    Config, arguments, file, parse_initial_cluster, parse_with_default_host, startup, validate,
};

/// Parses one argument or environment variable per line.
///
/// # Panics
/// If an accepted configuration breaks the guarantees of [`crate::parse`].
pub fn fuzz_flags(bytes: &[u8]) -> bool {
    let (mut words, mut variables) = (Vec::new(), Vec::<(OsString, OsString)>::new());
    for line in bytes.split(|byte| *byte == b'\n') {
        let mut parts = line.splitn(2, |byte| *byte == b'=').map(OsStr::from_bytes);
        match (line.first(), parts.next(), parts.next()) {
            (Some(b'A'..=b'Z'), Some(name), Some(value)) => {
                variables.push((name.into(), value.into()));
            }
            _ => words.push(OsStr::from_bytes(line)),
        }
    }
    let mut flags_only = Config::defaults();
    let _ = arguments::parse_command_line(&words, &mut flags_only);
    if !flags_only.config_file.is_empty()
        || variables.iter().any(|(name, _)| name == "ETCD_CONFIG_FILE")
    {
        return false;
    }
    let parsed = parse_with_default_host(&words, &variables, || None);
    parsed
        .inspect(|parsed| check_accepted(&parsed.config))
        .is_ok()
}

/// Parses the contents of a configuration file, also as a quota file.
///
/// # Panics
/// If an accepted configuration breaks the guarantees of [`crate::parse`].
pub fn fuzz_file(bytes: &[u8]) -> bool {
    let _ = crate::quota_file::parse(bytes);
    let (mut config, mut lines) = (Config::defaults(), Vec::new());
    let Ok(mut read) = file::apply_config_text(bytes, &mut config) else {
        return false;
    };
    crate::unknown_keys::judge_all(&mut read, &config);
    startup::replace_zeros_with_defaults(&mut config);
    let is_valid =
        validate::validate_config(&config, &mut lines).is_empty() && read.errors.is_empty();
    if is_valid {
        startup::derive_unset_values(&mut config, &mut lines, || None);
        check_accepted(&config);
    }
    is_valid
}

fn check_accepted(config: &Config) {
    assert!(
        !config.data_dir.is_empty(),
        "the data directory must be set"
    );
    assert!(
        config.listen_client_urls.is_empty() || !config.advertise_client_urls.is_empty(),
        "client listeners need advertised URLs"
    );
    // A member parses this only at its first start.
    let _ = parse_initial_cluster(&config.initial_cluster);
}
