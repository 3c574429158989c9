//! The manual's commands for the container image, under Docker and under rootless Podman.

use std::fs;

use anyhow::{Context as _, Result, ensure};

use super::guest::{Guest, Init};
use super::inputs::{IMAGE, Inputs};
use super::wait::wait_until;
use crate::artifacts::REPOSITORY;

/// The manual says that the image also works like this.
const RESTRICTIONS: &str = "--user 1234 --cap-drop ALL --read-only --memory 256m";

struct Engine<'a> {
    guest: &'a Guest,
    name: &'static str,
    user: &'static str,
}

impl Engine<'_> {
    fn follow_the_manual(&self) -> Result<()> {
        let commands = commands_in_manual(self.name)?;
        let mut last_output = String::new();
        for command in &commands {
            last_output = self.run(command)?;
        }
        ensure!(last_output == "OK\n", "the put has printed {last_output}");

        // The server is process 1, so only its own handler makes it stop on SIGTERM.
        let status = "stop --time 60 kvorum >/dev/null; $engine inspect --format '{{.State.ExitCode}}' kvorum";
        self.expect(&format!("$engine {status}"), "0\n")?;
        self.run("$engine rm kvorum")?;
        let start = commands.iter().find(|it| starts_container(it));
        let start = start.context("the manual starts no container")?;
        self.run(start)?;
        self.expect(
            "$engine exec kvorum etcdctl get greeting",
            "greeting\nhello\n",
        )?;

        self.run("$engine rm --force kvorum; $engine volume rm kvorum")?;
        self.run(&start.replace(" run ", &format!(" run {RESTRICTIONS} ")))?;
        self.expect("$engine exec kvorum etcdctl put greeting again", "OK\n")?;
        let limit = "curl -s 127.0.0.1:2379/metrics | awk '/^kvorum_memory_limit_bytes/ { print $2 / 2^20 }'";
        self.expect(limit, "256\n")
    }

    /// After a command that starts the container, this waits until the published port serves.
    fn run(&self, command: &str) -> Result<String> {
        let script = format!("cd /inputs; engine={}\n{command}", self.name);
        let output = self.guest.run_as(self.user, &script)?;
        if starts_container(command) {
            let is_healthy = || self.guest.run("curl -fsS 127.0.0.1:2379/health");
            wait_until("the container serves", is_healthy)?;
        }
        self.guest.note(command);
        Ok(output)
    }

    fn expect(&self, command: &str, expected: &str) -> Result<()> {
        let output = self.run(command)?;
        ensure!(output == expected, "$ {command}\n{output}");
        Ok(())
    }
}

fn starts_container(command: &str) -> bool {
    command.contains(" run ")
}

/// The commands of the block in the install guide that loads the image with `engine`.
fn commands_in_manual(engine: &str) -> Result<Vec<String>> {
    let page = fs::read_to_string(format!("{REPOSITORY}/docs/manual/install.md"))?;
    let mut blocks = page.split("```").filter_map(|it| it.strip_prefix("sh\n"));
    let block = blocks.find(|it| it.contains(&format!("{engine} load")));
    let block = block.with_context(|| format!("the manual has no commands for {engine}"))?;
    Ok(block
        .replace("\\\n", "")
        .lines()
        .map(str::to_owned)
        .collect())
}

fn run_in_guest(test: fn(&Guest) -> Result<()>) -> Result<()> {
    let Some(inputs) = Inputs::new_or_skip()? else {
        return Ok(());
    };
    inputs.add_artifact(IMAGE)?;
    let mut guest = Guest::start(Init::Systemd, &inputs, Vec::new())?;
    let outcome = test(&guest);
    guest.explain(outcome)
}

#[test]
fn manual_works_with_docker() -> Result<()> {
    run_in_guest(|guest| {
        guest.run("systemctl start docker")?;
        let (name, user) = ("docker", "root");
        Engine { guest, name, user }.follow_the_manual()
    })
}

#[test]
fn manual_works_with_rootless_podman() -> Result<()> {
    run_in_guest(|guest| {
        let (name, user) = ("podman", "user");
        let podman = Engine { guest, name, user };
        podman.follow_the_manual()?;
        podman.expect(
            "podman info --format '{{.Host.Security.Rootless}}'",
            "true\n",
        )
    })
}
