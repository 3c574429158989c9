//! `export`, `import` and `undo` of many keys: memory, time, and a compaction on the way.

use std::fs::{self, File};
use std::io::{BufWriter, Read as _, Write as _};
use std::process::{Command, Stdio};

use kvorum_e2e::grpc::{RawGrpcConnection, block_on};
use tempfile::NamedTempFile;

use crate::runbooks::tools::{etcdctl, start_kvorum, succeed};

const NO_FSYNC: &str = "--unsafe-no-fsync";

fn input_file(keys: usize, value_bytes: usize) -> NamedTempFile {
    let (file, value) = (
        NamedTempFile::new().expect("a file"),
        "v".repeat(value_bytes),
    );
    let mut writer = BufWriter::new(File::create(&file).expect("writable"));
    for number in 0..keys {
        writeln!(writer, r#"{{"key":"/a/{number:07}","value":"{value}"}}"#).expect("writable");
    }
    writer.flush().expect("writable");
    file
}

/// Runs a command. Returns the bytes that it has printed, and its peak memory in KiB up to its last output.
fn output_and_memory(command: &mut Command) -> (u64, u64) {
    let mut child = command
        .stdout(Stdio::piped())
        .spawn()
        .expect("the tool starts");
    let mut output = child.stdout.take().expect("a pipe");
    let (mut bytes, mut peak) = (0, None);
    while let read @ 1.. =
        std::io::copy(&mut (&mut output).take(1 << 16), &mut std::io::sink()).expect("readable")
    {
        let status = fs::read_to_string(format!("/proc/{}/status", child.id())).expect("a status");
        let number = status
            .split_whitespace()
            .skip_while(|it| *it != "VmHWM:")
            .nth(1);
        peak = peak.max(number.and_then(|it| it.parse::<u64>().ok()));
        bytes += read;
    }
    assert!(child.wait().expect("it exits").success());
    (bytes, peak.expect("the tool has waited for the pipe"))
}

/// The limit of a page grew with the small values, and then one page held all the large ones.
#[test]
fn export_holds_few_of_the_large_values_that_follow_small_ones() {
    let (server, small) = (start_kvorum(&[NO_FSYNC]), input_file(400, 400));
    let tool = |words: &str| etcdctl(&server.endpoint(), words);
    succeed(tool("import").arg(small.path()));
    let (small_bytes, idle) = output_and_memory(&mut tool("export /"));
    block_on(async {
        let client = RawGrpcConnection::open(server.port()).await.unwrap();
        for number in 10..50 {
            client
                .put_value_of_size(&format!("/b/{number}"), 1_000_000)
                .await
                .unwrap();
        }
    });
    let (bytes, peak) = output_and_memory(&mut tool("export /"));
    assert!(bytes > small_bytes + 40_000_000, "{bytes}");
    assert!(peak < idle + 40_000, "{peak} KiB, from {idle}");
}

#[test]
fn export_that_a_compaction_ends_names_a_remedy_that_works() {
    let (server, input) = (start_kvorum(&[NO_FSYNC]), input_file(100, 70_000));
    let folder = tempfile::tempdir().expect("a folder");
    let tool = |words: &str| etcdctl(&server.endpoint(), words);
    succeed(tool("import").arg(input.path()));
    let mut export = tool("export /a/")
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    // The first page does not fit into the pipe, and the export reads only one ahead. So the third is not requested yet.
    export
        .stdout
        .as_mut()
        .unwrap()
        .read_exact(&mut [0])
        .unwrap();
    let put: serde_json::Value =
        serde_json::from_str(&succeed(&mut tool("put other v -w json"))).unwrap();
    succeed(&mut tool(&format!("compact {}", put["header"]["revision"])));
    let ended = export.wait_with_output().unwrap();
    let advice = String::from_utf8_lossy(&ended.stderr);
    assert!(
        !ended.status.success() && advice.contains("incomplete"),
        "{advice}"
    );

    let [_, save, _, flag, _] = Vec::from_iter(advice.split('`'))[..] else {
        panic!("no remedy in {advice}");
    };
    succeed(tool(save.trim_start_matches("etcdctl")).current_dir(&folder));
    let exported = succeed(tool(&format!("export /a/ {flag}")).current_dir(&folder));
    assert!(exported == fs::read_to_string(&input).unwrap());
}

mod full_tier {
    use std::fs;
    use std::process::Stdio;
    use std::time::Instant;

    use super::{NO_FSYNC, etcdctl, input_file, output_and_memory, start_kvorum, succeed};

    /// Positions in `/proc/PID/stat`, after the name, of the CPU time of a process and of its finished children.
    const OWN: usize = 11;
    const CHILDREN: usize = 13;

    fn cpu_seconds(pid: u32, position: usize) -> f64 {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).expect("a status");
        let fields = stat
            .rsplit(')')
            .next()
            .unwrap_or_default()
            .split_whitespace();
        fields
            .skip(position)
            .take(2)
            .map(|it| it.parse::<f64>().expect("ticks") / 100.0)
            .sum()
    }

    fn print_times<T>(name: &str, server: u32, work: impl FnOnce() -> T) -> T {
        let cpu = || {
            (
                cpu_seconds(std::process::id(), CHILDREN),
                cpu_seconds(server, OWN),
            )
        };
        let (before, started) = (cpu(), Instant::now());
        let result = work();
        let (after, wall) = (cpu(), started.elapsed());
        eprintln!(
            "{name}: {wall:.2?}; CPU of the tool {:.2}s, of the server {:.2}s",
            after.0 - before.0,
            after.1 - before.1
        );
        result
    }

    /// Returns the peak memory of the exports, in KiB.
    fn measure(keys: usize) -> u64 {
        let (server, input) = (start_kvorum(&[NO_FSYNC]), input_file(keys, 100));
        let tool = |words: &str| etcdctl(&server.endpoint(), words);
        let write = |name: &str, words: String| {
            let run = || {
                tool(name)
                    .args(words.split(' '))
                    .stdout(Stdio::null())
                    .status()
            };
            let status = print_times(&format!("{name} of {keys} keys"), server.pid(), run);
            assert!(status.expect("the tool starts").success());
        };
        let export = |words: &str| {
            let run = || output_and_memory(&mut tool(words));
            let (bytes, peak) = print_times(&format!("{words} of {keys} keys"), server.pid(), run);
            assert_eq!(bytes, fs::metadata(&input).expect("the input").len());
            peak
        };
        write("import", input.path().display().to_string());
        let full = 1 + keys.div_ceil(128);
        // One delete of all keys could outlast the server's request timeout.
        let deletes = keys / 10_000;
        for part in 0..deletes {
            succeed(&mut tool(&format!("del /a/{part:03} --prefix")));
        }
        // Members have no count of an earlier revision at hand.
        let past = export(&format!("export /a/ --at {full}"));
        write(
            "undo",
            format!(
                "--prefix /a/ --to {full} --batches --confirm {}",
                full + deletes
            ),
        );
        past.max(export("export /a/"))
    }

    /// Times depend on the machine's load, so they are only printed.
    #[test]
    fn export_of_a_million_keys_needs_no_more_memory() {
        let [few, many] = [100_000, 1_000_000].map(measure);
        eprintln!("peak memory of export: {few} KiB and {many} KiB");
        assert!(many <= few + few / 10);
    }
}
