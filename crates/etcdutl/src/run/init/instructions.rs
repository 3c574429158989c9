//! Says what to do with the files that a run has written.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};

use kvorum_cli::input;

use super::hosts::Member;
use crate::settings_file::shell_word;

/// Has the settings and files that all members get.
pub(crate) const CLUSTER: &str = "cluster";
pub(crate) const MEMBER_SETTINGS: &str = "kvorum.env";
pub(crate) const CLIENT_SETTINGS: &str = "etcdctl.env";

/// Each member comes with its directory. Without `installed`, the members run where their files are.
pub(super) fn start(
    members: &[(&Member, PathBuf)],
    installed: Option<&Path>,
    directory: &Path,
) -> String {
    let cluster = shown(directory.join(CLUSTER).join(MEMBER_SETTINGS));
    let lines = |line: &dyn Fn(&Member, &Path) -> String| -> String {
        members
            .iter()
            .map(|(member, directory)| format!("  {}\n", line(member, directory)))
            .collect()
    };
    let Some(installed) = installed.map(shown) else {
        let starts = lines(&|member, directory| {
            let settings = shown(directory.join(MEMBER_SETTINGS));
            format!(
                "(set -a; . {settings}; . {cluster}; exec etcd) 2> {}.log &",
                member.name
            )
        });
        return format!("Start on this machine:\n{starts}");
    };
    let copies = lines(&|member, directory| {
        format!("{} -> {}:{installed}", shown(directory), member.host())
    });
    format!(
        "Install the package on each host. Then, from this machine:\n  etcdutl deploy --dir {}\n\n\
         Without systemd or SSH, copy each directory to its host:\n{copies}\
         Append {cluster} to its {MEMBER_SETTINGS}, and run there:\n  \
         (set -a; . {installed}/{MEMBER_SETTINGS}; exec etcd)\n",
        shown(directory)
    )
}

pub(super) fn add(member: &Member, start: &str, adds_itself: bool, root_settings: &Path) -> String {
    let client_url = member.url(member.client_port);
    let clients = format!("Then add {client_url} to the endpoints of your clients.\n");
    if adds_itself {
        // A replica is not among the usual endpoints, and is not listed before it has joined.
        let flag = match member.is_replica {
            true => format!(" --endpoints {}", shown(&client_url)),
            false => String::new(),
        };
        return format!(
            "{start}\nIt joins the running cluster by itself. To wait for that:\n  \
             . {} && etcdctl status --wait{flag}\n{clients}",
            shown(root_settings)
        );
    }
    let promotion = match member.is_replica {
        true => String::new(),
        false => format!(
            "When it has caught up, give it a vote:\n  etcdctl member promote {}\n",
            member.name
        ),
    };
    format!(
        "Announce the member:\n  etcdctl member add {} --learner --peer-urls {}\n\n{start}\n{promotion}{clients}",
        member.name,
        shown(member.url(member.peer_port)),
    )
}

pub(super) fn remove(name: &str, archive: &Path) -> String {
    format!(
        "Remove the member. It then stops by itself:\n  etcdctl member remove {name}\n\
         Disable its service, and take it out of the endpoints of your clients.\n\
         Its certificates stay valid, so delete them on its host and in\n{}.\n",
        shown(archive)
    )
}

pub(super) const UPDATED: &str = "\
The lists of members in all kvorum.env and etcdctl.env are up to date. No member
needs a restart. `etcdutl deploy` brings them to the hosts.
";

pub(super) fn connect(name: &str, settings: &Path) -> String {
    let connect = format!("Connect as the user {name}:\n  . {}\n", shown(settings));
    if name == "root" {
        return format!("{connect}  etcdctl status --wait\n  etcdctl dashboard\n");
    }
    format!(
        "If users are enabled, create this one as root, with the keys that it may use:\n  \
         etcdctl user add {name} --no-password\n  \
         etcdctl role add {name}\n  \
         etcdctl role grant-permission {name} readwrite --prefix /{name}/\n  \
         etcdctl user grant-role {name} {name}\n{connect}"
    )
}

pub(super) fn call_gateway(directory: &Path, member: &Member) -> String {
    let [ca, certificate, key] =
        ["ca.pem", "client.pem", "client.key"].map(|name| shown(directory.join(name)));
    format!(
        "This certificate names no user. If users are enabled, log in at /v3/auth/authenticate.\n\
         To call the JSON gateway:\n  \
         curl --cacert {ca} --cert {certificate} --key {key} {} -d '{{}}'\n",
        shown(member.url(member.client_port) + "/v3/maintenance/status")
    )
}

/// Formats a word for a command that the user will paste.
pub(crate) fn shown(word: impl AsRef<OsStr>) -> String {
    input::display_bytes(&shell_word(word))
}
