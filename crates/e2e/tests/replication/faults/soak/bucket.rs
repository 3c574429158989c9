//! Where the members' continuous backup goes: a network share, or an S3 server.

use std::fs;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;

use kvorum_e2e::grpc::LIMIT;
use kvorum_e2e::peers::third_party_file;
use kvorum_e2e::process::{BackgroundProcess, run_to_completion};
use kvorum_e2e::server::free_port;
use rustix::process::Signal;

const KEY: (&str, &str) = ("test", "test-secret");

pub(super) struct Bucket {
    /// The share's mount point, or the root of the S3 server.
    folder: PathBuf,
    s3: Option<(BackgroundProcess, String)>,
    pub(super) is_broken: bool,
    /// A clone has uploaded, or a history that no record orders, so an export may ask for `--chain`.
    pub(super) has_rival_chains: bool,
}

impl Bucket {
    /// Starts an S3 server if it gets an address for it.
    pub(super) fn new(parent: &Path, s3_address: Option<&str>) -> Option<Self> {
        let folder = parent.join("share");
        fs::create_dir_all(folder.join("backups/prod")).expect("the test's folder is writable");
        let mut bucket = Self {
            folder,
            s3: None,
            is_broken: false,
            has_rival_chains: false,
        };
        if let Some(address) = s3_address {
            let address = format!("{address}:{}", free_port());
            let mut command = Command::new(third_party_file("rclone", "rclone")?);
            command.env_clear().args([
                "serve",
                "s3",
                "--config",
                "",
                "--addr",
                &address,
                "--auth-key",
                &format!("{},{}", KEY.0, KEY.1),
            ]);
            command
                .arg("--cache-dir")
                .arg(parent.join("cache"))
                .arg(&bucket.folder);
            bucket.s3 = Some((BackgroundProcess::spawn(&mut command), address));
        }
        Some(bucket)
    }

    pub(super) fn is_ready(&self) -> bool {
        self.s3
            .as_ref()
            .is_none_or(|(_, address)| TcpStream::connect(address).is_ok())
    }

    pub(super) fn url(&self) -> String {
        match self.s3 {
            Some(_) => "s3://backups/prod".to_owned(),
            None => format!("file://{}/backups/prod", self.folder.display()),
        }
    }

    pub(super) fn variables(&self) -> Vec<(&'static str, String)> {
        let variables = self.s3.iter().flat_map(|(_, address)| {
            [
                ("AWS_ENDPOINT_URL", format!("http://{address}")),
                ("AWS_REGION", "us-east-1".to_owned()),
                ("AWS_ACCESS_KEY_ID", KEY.0.to_owned()),
                ("AWS_SECRET_ACCESS_KEY", KEY.1.to_owned()),
            ]
        });
        variables.collect()
    }

    /// The objects that would outlive the members' hosts, also while the members cannot reach them.
    pub(super) fn contents(&self) -> PathBuf {
        let is_unmounted = self.is_broken && self.s3.is_none();
        let root = if is_unmounted {
            self.unmounted()
        } else {
            self.folder.clone()
        };
        root.join("backups/prod")
    }

    fn unmounted(&self) -> PathBuf {
        self.folder.with_extension("unmounted")
    }

    /// Freezes the server, or unmounts the share.
    pub(super) fn set_broken(&mut self, is_broken: bool) {
        if std::mem::replace(&mut self.is_broken, is_broken) == is_broken {
            return;
        }
        if let Some((server, _)) = &self.s3 {
            return server.signal(if is_broken {
                Signal::STOP
            } else {
                Signal::CONT
            });
        }
        let other = self.unmounted();
        // A member tells a real unmount by the mount point. An empty folder would look like an emptied bucket.
        if is_broken {
            fs::write(&other, "").expect("the test's folder is writable");
        }
        let (here, flags) = (rustix::fs::CWD, rustix::fs::RenameFlags::EXCHANGE);
        rustix::fs::renameat_with(here, &self.folder, here, &other, flags).expect("both exist");
    }
}

/// Writes the private key `identity.txt`, and its public key to `recipients.txt`.
pub(super) fn write_age_keys(folder: &Path) -> Option<()> {
    let keygen = third_party_file("age", "unpacked/usr/bin/age-keygen")?;
    for arguments in ["-o identity.txt", "-y -o recipients.txt identity.txt"] {
        let mut command = Command::new(&keygen);
        command.args(arguments.split(' ')).current_dir(folder);
        let output = run_to_completion(&mut command, "", LIMIT);
        assert_eq!(output.code, Some(0), "setup: {output:?}");
    }
    Some(())
}
