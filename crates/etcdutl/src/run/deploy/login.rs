//! Logs in to a host and starts its `etcdutl` as root, and tells a host that is lost from one that only refuses.

use std::io;
use std::process::{Child, Command, Stdio};

use super::protocol::{MARK, SYSTEM_PATH, VERSION};
use crate::run::init::hosts::Member;

/// The exit code of `ssh` for its own errors.
pub(super) const SSH_FAILURE: i32 = 255;
/// Follows [`MARK`] once the login has succeeded, and the next one once it has become root.
pub(super) const LOGGED_IN: &str = "login";
pub(super) const IS_ROOT: &str = "root";

/// Starts the session. It ends by itself if the host has no `etcdutl` with our protocol.
pub(super) fn spawn(member: &Member, ssh: &str) -> io::Result<Child> {
    let become_root = format!(
        r#"PATH={SYSTEM_PATH}; echo {MARK}{LOGGED_IN}; [ "$(id -u)" = 0 ] || set -- sudo -n "$@"; exec "$@""#
    );
    // The tool beside the service's server comes first. Any of the places may have one of etcd.
    let start_tool = format!(
        "PATH={SYSTEM_PATH}; echo {MARK}{IS_ROOT}; server=$(systemctl show --value --property=ExecStart kvorum.service); \
         server=${{server#*path=}}; for tool in \"${{server%%/etcd *}}/etcdutl\" /usr/bin/etcdutl /usr/local/bin/etcdutl; do \
         [ \"$(env -i \"$tool\" deploy-host version 2>/dev/null </dev/null)\" = {VERSION} ] && exec env -i \"$tool\" deploy-host; done"
    );
    // Every login shell reads single quotes alike, as long as they hold no backslash, line break or exclamation mark.
    // Everything else goes through stdin, because other users can see a command line and sudo logs it.
    let remote = format!("/bin/sh -c '{become_root}' sh /bin/sh -c '{start_tool}'");
    command(member, ssh, &["-o", "ServerAliveInterval=15"], &remote)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
}

/// Whether the host's SSH server answers. `ssh` has one exit code for a host that is off and for a key that either side
/// rejects, but it only asks for known host keys when it has reached a server. OpenSSH before 8.5 cannot show that.
pub(super) fn has_ssh_server(member: &Member, ssh: &str) -> io::Result<bool> {
    let folder = tempfile::tempdir()?;
    let sign = folder.path().join("reached");
    let hook = format!(
        "KnownHostsCommand=/bin/mkdir \"{}\"",
        sign.to_string_lossy().replace('%', "%%")
    );
    let options = [
        "-o",
        "BatchMode=yes",
        "-o",
        "IgnoreUnknown=KnownHostsCommand",
        "-o",
        &hook,
    ];
    let has_logged_in = command(member, ssh, &options, "true")
        .stdin(Stdio::null())
        .output()?
        .status
        .success();
    Ok(has_logged_in || sign.exists())
}

fn command(member: &Member, ssh: &str, options: &[&str], remote: &str) -> Command {
    let mut shell = Command::new("/bin/sh");
    shell
        .args([
            "-c",
            &format!("exec {ssh} -T -o ConnectTimeout=10 \"$@\""),
            "ssh",
        ])
        .args(options);
    shell
        .arg(member.host().to_string().replace(['[', ']'], ""))
        .arg(remote);
    shell
}
