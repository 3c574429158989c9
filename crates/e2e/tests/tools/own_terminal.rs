//! Tests the terminal features of our etcdctl: progress bars, hints, password prompts and completion. Piped
//! output stays plain.

use std::io::{Read as _, Write as _};
use std::net::TcpListener;
use std::process::Command;
use std::thread;
use std::time::Duration;

use kvorum_e2e::certificates::TestCa;
use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::{self, ServerUnderTest};
use kvorum_e2e::process::{ProcessOutput, run_to_completion};
use kvorum_e2e::server::{SingleMemberServer, create_temp_dir, free_port};
use kvorum_e2e::terminal::TerminalProcess;
use kvorum_e2e::warnings::{self, causes};

on_each_server!(password_is_prompted_twice_without_echo);

/// A timeout long enough for the slowest command, which writes 10,000 values.
const TIMEOUT: Duration = Duration::from_secs(300);

fn etcdctl_command(endpoint: &str, arguments: &[&str]) -> Command {
    let mut command = Command::new(peers::kvorum_etcdctl_binary());
    command.env("ETCDCTL_ENDPOINTS", endpoint).args(arguments);
    command
}

fn run_piped(endpoint: &str, arguments: &[&str]) -> ProcessOutput {
    run_to_completion(&mut etcdctl_command(endpoint, arguments), "", TIMEOUT)
}

/// Types one line of `typed` at each prompt. Returns the exit code and the terminal output.
fn run_on_terminal(command: Command, typed: &str) -> (Option<i32>, String) {
    let mut process = TerminalProcess::spawn(command, None);
    for (answered, line) in typed.lines().enumerate() {
        if process.read_until(|output| output.matches(": ").count() > answered) {
            process.type_line(line);
        }
    }
    let (status, output) = process.finish();
    (status.code(), output)
}

#[test]
fn error_hints_appear_only_on_terminal() {
    let endpoint = format!("127.0.0.1:{}", free_port());
    // Long enough for one connection attempt on a busy machine.
    let get = ["get", "a", "--command-timeout=4s"];
    let (code, output) = run_on_terminal(etcdctl_command(&endpoint, &get), "");
    assert_eq!(code, Some(1));
    let output: Vec<&str> = output.lines().collect();
    assert_eq!(output[0], "Error: context deadline exceeded");
    assert!(
        output[1].contains(&endpoint) && output[1].contains("refused"),
        "{output:?}"
    );
    assert!(output[2].contains("server is running"), "{output:?}");
    let outcome = run_piped(&endpoint, &get);
    assert!(
        !outcome.stderr.contains("server is running"),
        "{}",
        outcome.stderr
    );
    assert!(
        outcome
            .stderr
            .ends_with("\nError: context deadline exceeded\n")
    );
}

#[test]
fn refusal_is_not_called_a_lost_connection() {
    warnings::allow(causes::MEMBERSHIP_CHANGE);
    let Some(mut cluster) =
        kvorum_e2e::cluster::TestCluster::start(&[ServerUnderTest::Kvorum; 3], &[])
    else {
        return;
    };
    cluster.kill(2);
    cluster.wait_for_leader();
    let add = [
        "member",
        "add",
        "n3",
        "--peer-urls=http://127.0.0.1:1",
        "--command-timeout=1m",
    ];
    let (_, output) = run_on_terminal(etcdctl_command(&cluster.endpoint(0), &add), "");
    assert!(
        output.contains("Nothing was changed") && !output.contains("may or may not"),
        "{output}"
    );
}

/// Guards against bars in the line of a result, which scripts read through `kubectl exec -t`.
#[test]
fn results_of_offline_commands_are_the_same_on_a_terminal() {
    let archive = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/tests/testdata/release-0.2.0/backup.tar.xz"
    );
    let folders = [create_temp_dir(), create_temp_dir()];
    for line in [
        // The last line has a number that follows the clock.
        r#"tar -xf "$2"; "$0" backup export 'back up' -i key.txt -o out.db | sed '$d'"#,
        r#""$0" snapshot restore out.db --data-dir d"#,
        r#""$0" snapshot status out.db"#,
        r#""$0" snapshot status out.db -w json"#,
        r#""$0" snapshot status out.db -w table"#,
        r#""$0" hashkv out.db -w json"#,
        r#""$1" snapshot status out.db -w json"#,
        r#""$1" du --from out.db"#,
        r#""$0" migrate --data-dir d --to-etcd 3.7"#,
        r#""$0" migrate --data-dir d --target-version 3.6 --force"#,
    ] {
        let [shown, mut piped] = folders.each_ref().map(|folder| {
            let mut command = Command::new("sh");
            command
                .current_dir(folder)
                .args(["-c", line])
                .args([
                    peers::kvorum_etcdutl_binary(),
                    peers::kvorum_etcdctl_binary(),
                ])
                .arg(archive);
            command
        });
        let (code, output) = run_on_terminal(shown, "");
        let piped = run_to_completion(&mut piped, "", TIMEOUT);
        assert_eq!((code, piped.code), (Some(0), Some(0)), "{output}");
        assert!(!piped.stderr.contains('\r'), "{piped:?}");
        for result in piped.stdout.lines() {
            assert!(output.lines().any(|it| it == result), "{line}: {output:?}");
        }
    }
    for folder in folders {
        std::fs::remove_dir_all(folder).expect("the folder is removable");
    }
}

/// Hints are chosen by the TLS library's error texts, which change between its releases.
#[test]
fn tls_errors_get_specific_hints() {
    let folder = create_temp_dir();
    TestCa::new(&folder, "ca").issue_certificate("server", "server", &["127.0.0.1"]);
    let [cert, key, ca] = [
        ("cert-file", "server.pem"),
        ("key-file", "server.key"),
        ("cacert", "ca.pem"),
    ]
    .map(|(flag, file)| format!("--{flag}={}", folder.join(file).display()));
    let server =
        SingleMemberServer::start_with_tls(ServerUnderTest::Kvorum, &[&cert, &key]).unwrap();
    let plaintext = TcpListener::bind("127.0.0.1:0").unwrap();
    let cases = [
        (
            format!("https://localhost:{}", server.port()),
            "does not match the endpoint's host name",
        ),
        (
            format!("https://{}", plaintext.local_addr().unwrap()),
            "does not use TLS",
        ),
    ];
    thread::spawn(move || {
        for mut stream in plaintext.incoming().flatten() {
            let _ = stream.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n");
            let _ = stream.read_to_end(&mut Vec::new());
        }
    });
    for (endpoint, hint) in cases {
        // A busy machine may need more time for the handshake.
        let is_shown = ["500ms", "4s", "20s"].into_iter().any(|limit| {
            let get = [
                "get",
                "a",
                &ca,
                "--command-timeout",
                limit,
                "--dial-timeout",
                limit,
            ];
            run_on_terminal(etcdctl_command(&endpoint, &get), "")
                .1
                .contains(hint)
        });
        assert!(is_shown, "{hint}");
    }
    std::fs::remove_dir_all(folder).unwrap();
}

#[test]
fn check_datascale_reports_steps_and_cleans_up() {
    let Some(server) = SingleMemberServer::start(ServerUnderTest::Kvorum, &[]) else {
        return;
    };
    let check = ["check", "datascale", "--auto-compact", "--auto-defrag"];
    let outcome = run_piped(&server.endpoint(), &check);
    assert_eq!(outcome.code, Some(0), "{}", outcome.stdout);
    let lines: Vec<&str> = outcome.stdout.lines().collect();
    let defragmented = format!("Defragmented \"{}\"", server.endpoint());
    assert_eq!(
        lines[0],
        "Start data scale check for work load [10000 key-value pairs, 1024 bytes per key-value, 50 \
         concurrent clients]."
    );
    assert_eq!(lines[1], "Compacting with revision 10002");
    assert_eq!(lines[4], defragmented);
    assert!(
        lines[5].starts_with("PASS: Approximate system memory used : "),
        "{lines:?}"
    );
    let left = run_piped(&server.endpoint(), &["get", "", "--prefix"]);
    assert_eq!(left.stdout, "");
}

/// Types as soon as the prompt appears: turning off echo must not discard pending input.
fn password_is_prompted_twice_without_echo(subject: ServerUnderTest) {
    let Some(server) = SingleMemberServer::start(subject, &[]) else {
        return;
    };
    let endpoint = server.endpoint();
    let add = etcdctl_command(&endpoint, &["user", "add", "root"]);
    let (code, output) = run_on_terminal(add, "hidden word\nhidden word\n");
    assert_eq!(code, Some(0), "{output}");
    let expected = "Password of root: \r\nType password of root again for confirmation: \r\n\
                    User root created\r\n";
    assert_eq!(output, expected);
    let passwd = etcdctl_command(&endpoint, &["user", "passwd", "root"]);
    let (code, output) = run_on_terminal(passwd, "one\nother\n");
    assert_eq!(code, Some(128));
    assert!(
        output.ends_with("Error: given passwords are different\r\n"),
        "{output}"
    );
    let outcome = run_piped(&endpoint, &["auth", "enable"]);
    assert_eq!(outcome.code, Some(0), "{}", outcome.stderr);
    let login = etcdctl_command(&endpoint, &["--user=root", "get", "a"]);
    let (code, output) = run_on_terminal(login, "wrong\n");
    assert_eq!(
        (code, output.contains("wrong")),
        (Some(2), false),
        "{output}"
    );
    let advice = "Check the user name and password in --user.";
    assert!(output.contains(advice), "{output}");
}

fn bash_completions(line: &str) -> Vec<String> {
    let tool = peers::kvorum_etcdctl_binary();
    let folder = tool
        .parent()
        .expect("a directory")
        .to_str()
        .expect("UTF-8")
        .to_owned();
    let script = format!(
        "PATH={folder}:$PATH; source <(etcdctl completion bash); COMP_LINE='{line}'; \
         COMP_POINT=${{#COMP_LINE}}; _etcdctl; printf '%s\\n' \"${{COMPREPLY[@]}}\""
    );
    let outcome = run_to_completion(Command::new("bash").args(["-c", &script]), "", TIMEOUT);
    assert_eq!(outcome.code, Some(0), "{}", outcome.stderr);
    outcome.stdout.lines().map(str::to_owned).collect()
}

#[test]
fn bash_completes_commands_flags_and_values() {
    for (line, expected) in [
        ("etcdctl le", &["lease"][..]),
        ("etcdctl lease k", &["keep-alive"]),
        ("etcdctl --endpoints a,b member p", &["promote"]),
        ("etcdctl get --pr", &["--prefix", "--print-value-only"]),
        ("etcdctl -w t", &["table"]),
        (
            "etcdctl completion ",
            &["bash", "zsh", "fish", "powershell"],
        ),
        ("etcdctl auth ", &["disable", "enable", "status"]),
    ] {
        assert_eq!(bash_completions(line), expected, "{line}");
    }
    for shell in ["bash", "zsh", "fish", "powershell"] {
        let script = run_piped("", &["completion", shell]);
        assert!(script.stdout.contains("__complete"), "{shell}");
        assert_eq!((script.code, script.stderr.as_str()), (Some(0), ""));
    }
}

/// Slow: `check perf` runs for a fixed duration.
#[test]
fn check_perf_ends_with_pass_or_fail() {
    let Some(server) = SingleMemberServer::start(ServerUnderTest::Kvorum, &[]) else {
        return;
    };
    let endpoint = server.endpoint();
    let check = thread::spawn(move || {
        let check = ["check", "perf", "--prefix=speed/", "--auto-compact"];
        run_to_completion(&mut etcdctl_command(&endpoint, &check), "", TIMEOUT)
    });
    let outcome = check.join().expect("the process exits");
    let lines: Vec<&str> = outcome.stdout.lines().collect();
    for (line, start) in lines.iter().zip(["Compacting", "Compacted"]) {
        assert!(line.starts_with(start), "{lines:?}");
    }
    // Throughput and latency depend on the machine, so either verdict is acceptable.
    assert!(lines[2].contains("Throughput"), "{lines:?}");
    let verdict = *lines.last().expect("a verdict");
    let expected = if outcome.code == Some(0) {
        "PASS"
    } else {
        "FAIL"
    };
    assert_eq!((lines.len(), verdict), (6, expected), "{lines:?}");
    let left = run_piped(&server.endpoint(), &["get", "", "--prefix", "--limit=1"]);
    assert_eq!(left.stdout, "");
}
