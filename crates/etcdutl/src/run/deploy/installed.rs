//! Compares the settings on a host with the wanted ones. The host only hands out its files, so that one parser reads all.

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};

use kvorum_proto::comment;

use crate::settings_file::Settings;

const JOIN: &str = "ETCD_KVORUM_JOIN";

/// The variables for which the member has to restart.
pub(super) fn changed_names<'a>(current: &'a Settings, wanted: &'a Settings) -> Vec<&'a str> {
    let names = BTreeSet::from_iter(current.keys().chain(wanted.keys()).map(String::as_str));
    // The lists of members count only while a member has no data.
    let counts = |name: &&str| !["ETCD_INITIAL_CLUSTER", JOIN].contains(name);
    let differs = |name: &&str| current.get(*name) != wanted.get(*name);
    names.into_iter().filter(counts).filter(differs).collect()
}

/// The variables that someone has set on the host since the last deploy, to a value that is not the wanted one.
pub(super) fn edited_names<'a>(
    current: &'a Settings,
    deployed: &Settings,
    wanted: &Settings,
) -> Vec<&'a str> {
    let is_edited = |(name, value): &(&String, &OsString)| {
        let has =
            |settings: &Settings, value: &OsStr| settings.get(*name).is_some_and(|it| it == value);
        // A restore or a replacement by hand leaves its settings behind.
        let is_left_over = ["ETCD_KVORUM_RESTORE", "ETCD_KVORUM_RECOVER"]
            .iter()
            .any(|it| name.starts_with(it))
            || *name == JOIN;
        // The member ignores a comment behind a value.
        let is_wanted =
            has(wanted, value) || comment::remove(value).is_some_and(|it| has(wanted, &it));
        !is_left_over && !is_wanted && !has(deployed, value)
    };
    current.iter().filter(is_edited).map(|it| &**it.0).collect()
}

#[cfg(test)]
mod tests {
    use super::{changed_names, edited_names};
    use crate::settings_file::in_effect;

    #[test]
    fn settings_are_compared_by_their_values_as_systemd_reads_them() {
        let deployed = in_effect(b"SAME=1\nOLD=1\nQUOTE=its\nETCD_INITIAL_CLUSTER=a\n");
        let current = in_effect(
            b"SAME = '1'\r\nOLD=1\nQUOTE=\"it's\"\nETCD_INITIAL_CLUSTER=a\nKEPT=1 # why\nexport DROPPED=1\nETCD_KVORUM_RECOVER=t",
        );
        let wanted = in_effect(b"SAME=1\nNEW=1\nQUOTE=its\nETCD_INITIAL_CLUSTER=b\nKEPT=1\n");
        assert_eq!(edited_names(&current, &deployed, &wanted), ["QUOTE"]);
        assert_eq!(
            changed_names(&current, &wanted),
            ["ETCD_KVORUM_RECOVER", "KEPT", "NEW", "OLD", "QUOTE"]
        );
    }
}
