//! `cargo xtask package-tools --vm`: installs QEMU, and builds the virtual machine that the stage `vm` boots.
//!
//! The result is in `target/package-tools/vm`: `root.img`, `vmlinuz`, `initrd`, the private SSH `key` of its users, and
//! `known_hosts`. It has no Kvorum, so it outlasts changes to the code.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::Result;

use super::tools::{install_cached, install_missing_commands};
use crate::installer::build_cached;
use crate::process::run;
use crate::root;

/// Commands that build and run the guest, with their Debian packages.
const HOST_COMMANDS: &[(&str, &str)] = &[
    ("mkfs.ext4", "e2fsprogs"),
    ("mkfs.xfs", "xfsprogs"),
    ("mmdebstrap", "mmdebstrap"),
    ("qemu-system-x86_64", "qemu-system-x86"),
    ("ssh", "openssh-client"),
];

/// Debian's release, and then its packages.
#[rustfmt::skip]
const GUEST_SYSTEM: &[&str] = &[
    "trixie",
    "linux-image-cloud-amd64", "tiny-initramfs", "kmod", "udev", "systemd-sysv", "dbus-user-session", "libpam-systemd",
    "openssh-server", "sudo", "iproute2", "procps", "curl", "btrfs-progs", "nfs-kernel-server",
    "docker.io", "docker-cli", "iptables", "nftables", "podman", "crun", "uidmap", "passt", "netavark", "catatonit",
];

/// Turns Debian's tree into the image.
const BUILD_SCRIPT: &str = "xtask/tests/packages/support/vm/build-image";

/// Requires root. Debian's tree takes minutes to install, so it is cached apart from the image.
pub(crate) fn install() -> Result<()> {
    install_missing_commands(HOST_COMMANDS)?;
    let debian = install_cached("vm-debian", GUEST_SYSTEM, install_debian)?;
    let script = root().join(BUILD_SCRIPT);
    let inputs = GUEST_SYSTEM.join(" ") + &fs::read_to_string(&script)?;
    let image = debian.with_file_name("vm");
    build_cached(&image, inputs.as_bytes(), |image| {
        run(Command::new(script).arg(debian.join("root")).arg(image))
    })
    .map(drop)
}

fn install_debian(directory: &Path, system: &[&str]) -> Result<()> {
    // The mount namespace ensures that an interrupted run leaves no mounts behind.
    run(Command::new("unshare")
        .args(["--mount", "mmdebstrap", "--variant=apt"])
        .arg("--dpkgopt=force-unsafe-io")
        .arg(format!("--include={}", system[1..].join(",")))
        .arg(system[0])
        .arg(directory.join("root")))
}
