//! Boots a guest in QEMU, and runs commands in it over SSH.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use kvorum_e2e::server::free_port;
use tempfile::{NamedTempFile, TempDir};

use super::inputs::{DEB, Inputs};
use super::wait::{self, wait_until};
use crate::artifacts::REPOSITORY;
use crate::transcript;

/// The guest's ports that the test can reach, one for each member.
pub(super) const CLIENT_PORTS: [u16; 3] = [2379, 2389, 2399];

/// One processor, because two guests with one each are faster than one with two. The kernel allows TCP about a tenth of
/// the memory, which must be more than a member's limit in the memory test.
const HARDWARE: &str = "-accel tcg -cpu qemu64,+ssse3,+sse4.1,+sse4.2,+popcnt -smp 1 -m 3072 \
    -nodefaults -display none -no-reboot -device virtio-rng-pci";
/// The check of the timer fails on a busy machine. The options after it save time: with random addresses, QEMU would
/// translate the code of each new process again.
const KERNEL_OPTIONS: &str = "root=/dev/vda rw console=ttyS0 quiet mitigations=off net.ifnames=0 panic=-1 \
    no_timer_check cryptomgr.notests norandmaps init_on_alloc=0 audit=0 \
    systemd.ssh_auto=no systemd.mask=systemd-udev-trigger.service";

#[derive(Clone, Copy)]
pub(super) enum Init {
    Systemd,
    /// Starts only sshd, and boots in a third of the time.
    Minimal,
}

/// Its root disk forgets all changes at each boot. Dropping it kills QEMU.
pub(super) struct Guest {
    init: Init,
    /// The sockets of the NBD servers of `/dev/vdc` and the following disks.
    disks: Vec<PathBuf>,
    ssh_port: u16,
    /// The ports of 127.0.0.1 that lead to [`CLIENT_PORTS`].
    pub(super) ports: [u16; 3],
    qemu: Option<Child>,
    scratch: TempDir,
    created: Instant,
}

impl Guest {
    pub(super) fn start(init: Init, inputs: &Inputs, disks: Vec<PathBuf>) -> Result<Self> {
        let mut guest = Self {
            init,
            disks,
            ssh_port: free_port(),
            ports: CLIENT_PORTS.map(|_| free_port()),
            qemu: None,
            scratch: TempDir::new()?,
            created: Instant::now(),
        };
        inputs.write_disk(&guest.file("inputs.img"))?;
        fs::write(guest.file("ssh_config"), guest.ssh_config())?;
        guest.boot()?;
        Ok(guest)
    }

    /// Starts a guest with systemd, and installs the `.deb` in it.
    pub(super) fn start_with_deb(inputs: &Inputs) -> Result<Self> {
        inputs.add_artifact(DEB)?;
        let guest = Self::start(Init::Systemd, inputs, Vec::new())?;
        guest.run(&format!("dpkg --install /inputs/{DEB}"))?;
        Ok(guest)
    }

    pub(super) fn boot(&mut self) -> Result<()> {
        let console = self.file("console.log");
        let qemu = spawn_with_output(self.qemu_command(), File::create(&console)?)?;
        let qemu = self.qemu.insert(qemu);
        let exit = wait_until("the guest has booted", || {
            let (exit, output) = (qemu.try_wait()?, read_text(&console)?);
            ensure!(
                exit.is_some() || output.contains("guest is ready"),
                "{output}"
            );
            Ok(exit)
        })?;
        ensure!(exit.is_none(), "QEMU has exited: {}", read_text(&console)?);
        self.note("booted");
        Ok(())
    }

    /// Kills QEMU, which loses the guest's page cache.
    pub(super) fn kill(&mut self) {
        if let Some(mut qemu) = self.qemu.take() {
            // It may have exited already.
            let _ = qemu.kill();
            let _ = qemu.wait();
        }
    }

    /// Runs a script as root, which stops at the first failed command. Returns its output and its errors.
    pub(super) fn run(&self, script: &str) -> Result<String> {
        self.run_as("root", script)
    }

    pub(super) fn run_as(&self, user: &str, script: &str) -> Result<String> {
        let output = NamedTempFile::new()?;
        let mut ssh = Command::new("ssh");
        ssh.args(["-l", user, "-F"]).arg(self.file("ssh_config"));
        ssh.args(["guest", "exec 2>&1; set -e; PATH=$PATH:/inputs;", script]);
        let mut ssh = spawn_with_output(ssh, output.reopen()?)?;
        let status = wait::wait_for_exit(&mut ssh)?;
        let text = read_text(output.path())?;
        ensure!(status.success(), "$ {script}\n{text}-- {status}");
        Ok(text)
    }

    /// Runs a file in `transcripts/vm`. Each command has a shell and a time limit of its own.
    pub(super) fn run_transcript(&self, name: &str) -> Result<()> {
        let path = format!("{REPOSITORY}/xtask/tests/packages/transcripts/vm/{name}.txt");
        let text = fs::read_to_string(path)?;
        for step in transcript::parse(&text)?.chunks(1) {
            let output = self.run(&format!("set +e\n{}", transcript::to_script(step)))?;
            transcript::verify(step, &output)?;
            self.note(step[0].command);
        }
        Ok(())
    }

    /// Prints the test's progress.
    pub(super) fn note(&self, event: &str) {
        eprintln!("{:4} s  {event}", self.created.elapsed().as_secs());
    }

    /// Adds the end of the guest's logs to a failure.
    pub(super) fn explain(&mut self, outcome: Result<()>) -> Result<()> {
        const LOGS: &str = "set +e; tail -n 30 /run/m?.log 2>/dev/null; journalctl -q -n 40 -o cat -u kvorum; dmesg | tail -n 20; true";
        let Err(error) = outcome else {
            return Ok(());
        };
        let logs = self.run(LOGS).unwrap_or_else(|it| it.to_string());
        let error = anyhow::anyhow!("{error:#}\n\nThe guest's logs end with:\n{logs}");
        if std::env::var_os("KVORUM_E2E_HOLD").is_some() {
            let config = self.file("ssh_config");
            eprintln!("{error}\nTo log in: ssh -F {} guest", config.display());
            self.qemu.as_mut().context("the guest is off")?.wait()?;
        }
        Err(error)
    }

    fn file(&self, name: &str) -> PathBuf {
        self.scratch.path().join(name)
    }

    fn qemu_command(&self) -> Command {
        let mut qemu = Command::new("qemu-system-x86_64");
        qemu.args(HARDWARE.split(' ')).args(["-serial", "stdio"]);
        qemu.arg("-kernel").arg(image_file("vmlinuz"));
        qemu.arg("-initrd").arg(image_file("initrd"));
        qemu.arg("-append").arg(match self.init {
            Init::Systemd => KERNEL_OPTIONS.to_owned(),
            Init::Minimal => format!("{KERNEL_OPTIONS} init=/usr/local/sbin/minimal-init"),
        });
        let own_disks = [
            format!("{},snapshot=on", image_file("root.img").display()),
            format!("{},readonly=on", self.file("inputs.img").display()),
        ];
        let served = self.disks.iter();
        let served = served.map(|socket| format!("nbd:unix:{}", socket.display()));
        for disk in own_disks.into_iter().chain(served) {
            qemu.args(["-drive", &format!("format=raw,if=virtio,file={disk}")]);
        }
        // `restrict` keeps the guest from reaching this machine, or anything beyond it.
        let mut network = "user,model=virtio-net-pci,restrict=on".to_owned();
        let forwarded = self.ports.into_iter().zip(CLIENT_PORTS);
        for (outside, inside) in forwarded.chain([(self.ssh_port, 22)]) {
            network += &format!(",hostfwd=tcp:127.0.0.1:{outside}-:{inside}");
        }
        qemu.args(["-nic", &network]);
        qemu
    }

    /// The commands of a user share one connection, which ends with QEMU.
    fn ssh_config(&self) -> String {
        format!(
            "HostName 127.0.0.1\nPort {}\nUser root\nBatchMode yes\nIdentitiesOnly yes\nIdentityAgent none\n\
             IdentityFile {:?}\nHostKeyAlias guest\nUserKnownHostsFile {:?}\nUpdateHostKeys no\n\
             ControlMaster auto\nControlPersist yes\nControlPath {:?}\n",
            self.ssh_port,
            image_file("key"),
            image_file("known_hosts"),
            self.file("ssh-%r"),
        )
    }
}

impl Drop for Guest {
    fn drop(&mut self) {
        self.kill();
    }
}

fn spawn_with_output(mut command: Command, output: File) -> Result<Child> {
    command.stdin(Stdio::null()).stderr(output.try_clone()?);
    Ok(command.stdout(output).spawn()?)
}

fn read_text(path: &Path) -> Result<String> {
    Ok(String::from_utf8_lossy(&fs::read(path)?).into_owned())
}

fn image_file(name: &str) -> PathBuf {
    Path::new(REPOSITORY)
        .join("target/package-tools/vm")
        .join(name)
}
