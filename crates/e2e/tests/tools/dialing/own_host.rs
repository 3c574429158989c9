//! Gives a test its own network, host name and resolver files, so that no query or request can leave it.

use std::path::PathBuf;
use std::process::Command;
use std::{env, fs, thread};

use kvorum_e2e::peers::{kvorum_etcdutl_binary, record_skip};

const FOLDER_VARIABLE: &str = "KVORUM_E2E_OWN_HOST";
/// The further addresses give the resolver routes to choose from. The kernel may lack IPv6.
const SETUP: &str = r#"set -e
hostname node.home.test
ip link set lo up
for address in 10.1.0.1/14 2001:db8::1/32 fd00::1/64 fec0::1/64; do ip address add $address dev lo || true; done
for file in hosts resolv.conf nsswitch.conf; do touch $file; mount --bind $file /etc/$file; done
exec "$0" --exact "$1" --nocapture"#;

pub(super) struct OwnHost {
    /// The working directory, which is also searched for shared libraries.
    pub(super) folder: PathBuf,
}

impl OwnHost {
    /// Runs the calling test again in new namespaces. Returns the host there, and `None` here once that run has passed.
    pub(super) fn enter() -> Option<Self> {
        if let Some(folder) = env::var_os(FOLDER_VARIABLE) {
            let host = Self {
                folder: folder.into(),
            };
            host.write("entered", "");
            return Some(host);
        }
        let unshare = || {
            let mut command = Command::new("unshare");
            command.args(["--net", "--mount", "--uts"]);
            command
        };
        if !unshare()
            .args(["ip", "link", "set", "lo", "up"])
            .status()
            .is_ok_and(|it| it.success())
        {
            record_skip("namespace_hosts", "cannot create namespaces");
            return None;
        }
        let folder = tempfile::tempdir().expect("a temporary folder");
        let status = unshare()
            .args(["sh", "-c", SETUP])
            .arg(env::current_exe().expect("the test program"))
            .arg(thread::current().name().expect("the test's name"))
            .env_clear()
            .env("PATH", env::var_os("PATH").unwrap_or_default())
            .env("KVORUM_ETCDUTL", kvorum_etcdutl_binary())
            .envs(env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("KVORUM_")))
            .envs([FOLDER_VARIABLE, "LD_LIBRARY_PATH"].map(|name| (name, folder.path())))
            .current_dir(&folder)
            .status();
        assert!(status.expect("unshare starts").success());
        assert!(
            folder.path().join("entered").exists(),
            "the test did not run"
        );
        None
    }

    /// `hosts`, `resolv.conf` and `nsswitch.conf` appear in `/etc` too.
    pub(super) fn write(&self, file: &str, content: impl AsRef<[u8]>) {
        fs::write(self.folder.join(file), content).expect("the folder is writable");
    }
}
