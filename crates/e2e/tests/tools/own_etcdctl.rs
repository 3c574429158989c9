//! Compares our etcdctl with official etcdctl 3.7.1. Each tool runs the scripts in `testdata` against its own
//! fresh server, and the transcripts must match byte for byte.

use std::path::PathBuf;
use std::process::Command;
use std::thread;
use std::time::Duration;

use kvorum_e2e::peers::{self, ServerUnderTest, third_party_file};
use kvorum_e2e::process::{BackgroundProcess, ProcessOutput, run_to_completion};
use kvorum_e2e::server::{SingleMemberServer, create_temp_dir, free_port};
use kvorum_e2e::transcript::{EtcdctlScriptRunner, OUTPUT_FORMATS, diff_transcripts};
use kvorum_e2e::{name_server, on_each_server};

on_each_server!(
    command_line_handling_matches_official_etcdctl,
    api_commands_match_official_etcdctl,
    output_formats_match_official_etcdctl,
    auth_commands_match_official_etcdctl,
    member_commands_match_official_etcdctl,
    interactive_mode_runs_several_watches,
    streamed_get_rejects_custom_sorting_and_filters
);

const TIMEOUT: Duration = Duration::from_secs(120);
/// The etcdctl release that ours implements.
const RELEASE: (u32, u32) = (3, 7);

/// The commands and flags that only our etcdctl has.
const EXTENSIONS: [&str; 19] = [
    "export",
    "import",
    "status",
    "dashboard",
    "diff",
    "doctor",
    "du",
    "history",
    "top",
    "undo",
    "--at",
    "--chain",
    "--for-create",
    "--from",
    "-i, --identity",
    "--if-lock",
    "--allow-stale",
    "--kind",
    "-n, --namespace",
];

const CLI_SCRIPT: &str = include_str!("../testdata/own_etcdctl.txt");
const API_SCRIPT: &str = include_str!("../testdata/etcdctl.txt");
const FORMATS_SCRIPT: &str = include_str!("../testdata/formats.txt");
const AUTH_SCRIPT: &str = include_str!("../testdata/authentication.txt");

fn command_line_handling_matches_official_etcdctl(subject: ServerUnderTest) {
    compare_tools_and_servers(subject, "etcdctl", CLI_SCRIPT);
}

fn api_commands_match_official_etcdctl(subject: ServerUnderTest) {
    compare_tools_and_servers(subject, "others", API_SCRIPT);
}

fn output_formats_match_official_etcdctl(subject: ServerUnderTest) {
    compare_tools_and_servers(subject, "forms", FORMATS_SCRIPT);
}

fn auth_commands_match_official_etcdctl(subject: ServerUnderTest) {
    compare_tools_and_servers(subject, "authentication", AUTH_SCRIPT);
}

/// Our etcdctl and the official one must report missing server features the same way.
#[test]
fn etcdctl_commands_match_official_tool_on_older_servers() {
    for subject in [ServerUnderTest::Official351, ServerUnderTest::Official3423] {
        compare_tools(subject, "others", API_SCRIPT);
    }
}

#[test]
fn etcdctl_formats_and_auth_match_official_on_older_servers() {
    for subject in [ServerUnderTest::Official351, ServerUnderTest::Official3423] {
        compare_tools(subject, "forms", FORMATS_SCRIPT);
        compare_tools(subject, "authentication", AUTH_SCRIPT);
    }
}

/// Only an error may differ there, by the hints that follow it.
#[test]
fn commands_match_official_etcdctl_on_a_terminal() {
    let Some(official) = third_party_file("etcd-3.7.1", "etcdctl") else {
        return;
    };
    for script in [API_SCRIPT, FORMATS_SCRIPT, AUTH_SCRIPT] {
        let record = move |tool| {
            let server = SingleMemberServer::start(ServerUnderTest::Kvorum, &["--bcrypt-cost=4"]);
            let server = server.expect("Kvorum is built");
            server.wait_storage_version();
            let runner = EtcdctlScriptRunner::new(tool, RELEASE, server).on_terminal();
            Vec::from_iter(
                runner
                    .run_script(script)
                    .iter()
                    .map(|it| without_extensions(it)),
            )
        };
        let official = official.clone();
        let expected = thread::spawn(move || record(official));
        let mut actual = record(peers::kvorum_etcdctl_binary());
        let expected = expected.join().expect("the official tool runs");
        for (ours, theirs) in actual.iter_mut().zip(&expected) {
            if theirs.contains("\nfailed with ") && ours.starts_with(theirs) {
                ours.clone_from(theirs);
            }
        }
        assert_same_transcripts(
            ("official", Some(expected)),
            ("ours", Some(actual)),
            "terminal",
        );
    }
}

fn record_transcript(tool: PathBuf, subject: ServerUnderTest, script: &str) -> Option<Vec<String>> {
    // A login has to fit into the tools' dial timeout, also on a busy machine.
    let server = SingleMemberServer::start(subject, &["--bcrypt-cost=4"])?;
    server.wait_storage_version();
    let transcript = EtcdctlScriptRunner::new(tool, RELEASE, server).run_script(script);
    Some(
        transcript
            .iter()
            .map(|output| without_extensions(output))
            .collect(),
    )
}

/// Removes our own commands and flags from help texts.
fn without_extensions(output: &str) -> String {
    let is_extension = |line: &str| {
        EXTENSIONS
            .iter()
            .any(|name| line.contains(&format!("  {name} ")))
    };
    let kept: String = output
        .split_inclusive('\n')
        .filter(|line| !is_extension(line))
        .collect();
    if !kept.contains("help for del\n") && !kept.contains("help for save\n") {
        return kept;
    }
    // `--if-lock` and `--allow-stale` are the longest flags of their commands, so they move the descriptions.
    kept.split_inclusive(' ')
        .filter(|word| *word != " ")
        .collect()
}

/// Compares both tools on `subject`, then `subject` with the official server using the official tool.
fn compare_tools_and_servers(subject: ServerUnderTest, name: &str, script: &'static str) {
    compare_tools(subject, name, script);
    if subject == ServerUnderTest::Official371 {
        return;
    }
    let Some(tool) = third_party_file("etcd-3.7.1", "etcdctl") else {
        return;
    };
    let official = tool.clone();
    let expected =
        thread::spawn(move || record_transcript(official, ServerUnderTest::Official371, script));
    let actual = record_transcript(tool, subject, script);
    let expected = expected.join().expect("the official tool runs");
    assert_same_transcripts(
        ("official server", expected),
        ("our server", actual),
        "servers",
    );
}

/// Runs a script with our etcdctl and the official one, on servers of the same kind, and compares the output.
fn compare_tools(subject: ServerUnderTest, name: &str, script: &'static str) {
    let Some(official) = third_party_file("etcd-3.7.1", "etcdctl") else {
        return;
    };
    let expected = thread::spawn(move || record_transcript(official, subject, script));
    let actual = record_transcript(peers::kvorum_etcdctl_binary(), subject, script);
    let expected = expected.join().expect("the official tool runs");
    let name = format!("{name}-{subject:?}");
    assert_same_transcripts(("official tool", expected), ("our tool", actual), &name);
}

fn assert_same_transcripts(
    (one, expected): (&str, Option<Vec<String>>),
    (other, actual): (&str, Option<Vec<String>>),
    name: &str,
) {
    let (Some(expected), Some(actual)) = (expected, actual) else {
        return;
    };
    let file = format!("own-{name}.txt");
    let differing = diff_transcripts((one, &expected), (other, &actual), &file);
    assert!(
        differing.is_empty(),
        "{name}: {} of {} commands differ:\n{}",
        differing.len(),
        actual.len(),
        differing.join("\n")
    );
}

/// Lists a command's subcommands through shell completion.
fn list_subcommands(words: &[String]) -> Vec<String> {
    let mut command = Command::new(peers::kvorum_etcdctl_binary());
    command.arg("__complete").args(words).arg("");
    let outcome = run_to_completion(&mut command, "", TIMEOUT);
    let lines = outcome.stdout.lines().filter(|line| !line.starts_with(':'));
    let words = lines.filter_map(|line| line.split('\t').next());
    words.map(str::to_owned).collect()
}

fn all_leaf_commands() -> Vec<String> {
    let mut found = Vec::new();
    let mut pending = vec![Vec::new()];
    while let Some(words) = pending.pop() {
        let name = words.join(" ");
        // `help` and `completion` complete to arguments, not subcommands.
        let is_leaf = name == "help" || name == "completion";
        let subcommands = if is_leaf {
            Vec::new()
        } else {
            list_subcommands(&words)
        };
        if subcommands.is_empty() {
            found.push(name);
        }
        pending.extend(
            subcommands
                .into_iter()
                .map(|word| [words.clone(), vec![word]].concat()),
        );
    }
    found
}

#[test]
fn test_scripts_cover_every_etcdctl_command_and_output_format() {
    let scripts = [
        CLI_SCRIPT,
        API_SCRIPT,
        FORMATS_SCRIPT,
        AUTH_SCRIPT,
        MEMBER_SCRIPT,
    ];
    let lines: Vec<String> = scripts
        .iter()
        .flat_map(|script| script.lines())
        .filter(|line| !line.starts_with('#') && !line.contains("--help"))
        .map(|line| format!(" {line} "))
        .collect();
    let mut commands = all_leaf_commands();
    commands.retain(|name| !EXTENSIONS.contains(&name.as_str()));
    assert!(commands.len() > 40, "{commands:?}");
    let mut missing = Vec::new();
    for command in commands {
        let with_command = |line: &&String| line.contains(&format!(" {command} "));
        for form in OUTPUT_FORMATS.into_iter().filter(|form| *form != "simple") {
            let in_form = |line: &String| {
                line.starts_with(" forms: ")
                    || line.contains(&format!(" -w {form} "))
                    || line.contains(&format!(" -w{form} "))
            };
            if !lines.iter().filter(with_command).any(in_form) {
                missing.push(format!("{command} in {form}"));
            }
        }
    }
    assert_eq!(missing, Vec::<String>::new());
}

/// A member ID is derived from the URLs and the current second, so each addition uses different URLs.
const MEMBER_SCRIPT: &str = "\
member add m9 --peer-urls=http://HOST:1 --learner
member add m8 --peer-urls=http://HOST:2 --learner
member list
member list -w json
member list -w json --hex
member list -w table
member list -w fields
member update ID --peer-urls=http://HOST:3,http://HOST:4
member update ID --peer-urls=http://HOST:3 -w json
member update ID --peer-urls=http://HOST:3 -w json --hex
member update ID --peer-urls=http://HOST:3 -w fields
member update ID --peer-urls=http://HOST:3 -w table
member promote ID
member promote ID -w json
move-leader ID
move-leader ID -w json
member remove ID
member add m9 --peer-urls=http://HOST:5 --learner -w json
member remove ID -w json
member add m9 --peer-urls=http://HOST:6 --learner -w json --hex
member remove ID -w json --hex
member add m9 --peer-urls=http://HOST:7 --learner -w fields
member remove ID -w fields";

/// Members are listed by their unpredictable IDs, so the comparison ignores word order.
fn member_commands_match_official_etcdctl(subject: ServerUnderTest) {
    let (Some(official), Some(server)) = (
        third_party_file("etcd-3.7.1", "etcdctl"),
        SingleMemberServer::start(subject, &[]),
    ) else {
        return;
    };
    let run = |tool: &PathBuf, arguments: &[&str]| {
        let mut command = Command::new(tool);
        command.env("ETCDCTL_ENDPOINTS", server.endpoint());
        run_to_completion(command.args(arguments), "", TIMEOUT)
    };
    // The learner's ID in hex and decimal, or `?` if there is no learner.
    let learner = || {
        let listed = run(&official, &["member", "list"]).stdout;
        let line = listed.lines().find(|line| line.ends_with("true"));
        let hex = line.and_then(|line| line.split(',').next()).unwrap_or("?");
        let number = u64::from_str_radix(hex, 16);
        (
            hex.to_owned(),
            number.map_or("?".to_owned(), |number| number.to_string()),
        )
    };
    let own = peers::kvorum_etcdctl_binary();
    let transcripts = [(&official, "127.0.0.1"), (&own, "127.0.0.2")].map(|(tool, host)| {
        let step = |step: &str| {
            let before = learner();
            let line = step.replace("ID", &before.0).replace("HOST", host);
            let arguments: Vec<&str> = line.split(' ').collect();
            let outcome = run(tool, &arguments);
            let mut text = outcome.stdout + &outcome.stderr;
            for (hex, number) in [before, learner()] {
                text = text.replace(&hex, "ID").replace(&number, "ID");
            }
            let text = text.replace(host, "127.0.0.1");
            let is_log = |line: &&str| !line.starts_with("{\"level\"");
            let lines: Vec<&str> = text.lines().filter(is_log).collect();
            let lines = lines.join("\n");
            let is_end = |letter: char| " ,\"{}[]\n│".contains(letter);
            // Short IDs are padded with spaces.
            let words = lines.split(is_end).filter(|word| !word.is_empty());
            let mut words: Vec<String> = words.map(str::to_owned).collect();
            words.sort();
            (step.to_owned(), outcome.code, words)
        };
        MEMBER_SCRIPT.lines().map(step).collect::<Vec<_>>()
    });
    for (theirs, ours) in transcripts[0].iter().zip(&transcripts[1]) {
        assert_eq!(ours, theirs);
    }
}

fn interactive_mode_runs_several_watches(subject: ServerUnderTest) {
    let (Some(official), Some(server)) = (
        third_party_file("etcd-3.7.1", "etcdctl"),
        SingleMemberServer::start(subject, &[]),
    ) else {
        return;
    };
    let endpoint = server.endpoint();
    let put = |key: &str| {
        let mut command = Command::new(peers::kvorum_etcdctl_binary());
        command.env("ETCDCTL_ENDPOINTS", &endpoint);
        let outcome = run_to_completion(command.args(["put", key, "value"]), "", TIMEOUT);
        assert_eq!(outcome.code, Some(0), "{}", outcome.stderr);
    };
    put("a");
    for tool in [official, peers::kvorum_etcdctl_binary()] {
        let mut command = Command::new(&tool);
        command
            .env("ETCDCTL_ENDPOINTS", &endpoint)
            .args(["watch", "-i"]);
        let mut watches = BackgroundProcess::spawn_with_input(&mut command);
        watches.write_stdin("watch a --rev=1\nbogus\nwatch b --rev=1 -- echo ran\n");
        watches.write_stdin("watch c --prefix --rev=1 --prev-kv\n");
        for text in ["value", "Invalid command bogus (only support watch)"] {
            assert!(
                watches.wait_for_output_line(text, 0, TIMEOUT).is_some(),
                "{text}: {:?}",
                watches.output_lines()
            );
        }
        // The server ignores progress requests until all watchers have caught up.
        let mut attempts = 0;
        while watches
            .wait_for_output_line("progress notify: ", 0, Duration::from_secs(1))
            .is_none()
        {
            attempts += 1;
            assert!(attempts < 60, "{:?}", watches.output_lines());
            watches.write_stdin("progress\n");
        }
        put("b");
        put("c/1");
        for text in ["ran", "c/1"] {
            assert!(
                watches.wait_for_output_line(text, 0, TIMEOUT).is_some(),
                "{text}: {:?}",
                watches.output_lines()
            );
        }
        watches.close_input();
        let end = "error reading watch request line: EOF";
        assert!(
            watches.wait_for_output_line(end, 0, TIMEOUT).is_some(),
            "{:?}",
            watches.output_lines()
        );
        let (status, _) = watches.wait_exit(TIMEOUT).expect("the process exits");
        assert_eq!(status.code(), Some(3), "{:?}", watches.output_lines());
    }
}

/// Given a sort target without an order, official servers sort each chunk separately and lose keys.
fn streamed_get_rejects_custom_sorting_and_filters(subject: ServerUnderTest) {
    let Some(server) = SingleMemberServer::start(subject, &[]) else {
        return;
    };
    let endpoint = server.endpoint();
    let variables = [("ETCDCTL_ENDPOINTS", endpoint.as_str())];
    for number in 10..40 {
        let value = (100 - number).to_string();
        let put = run_our_etcdctl(&variables, &["put", &format!("k{number}"), &value]);
        assert_eq!(put.code, Some(0), "{}", put.stderr);
    }
    let get = |flags: &str| {
        let flags = flags.split_whitespace();
        run_our_etcdctl(
            &variables,
            &[&["get", "k", "--prefix"], &flags.collect::<Vec<_>>()[..]].concat(),
        )
    };
    let all = get("");
    assert_eq!(all.stdout.lines().count(), 60);
    for natural in [
        "",
        "--sort-by=KEY",
        "--order=ASCEND",
        "--sort-by=key --order=ascend",
    ] {
        assert_eq!(get(&format!("--stream {natural}")), all, "{natural}");
    }
    for other in [
        "--sort-by=VALUE",
        "--sort-by=CREATE --limit=3",
        "--sort-by=MODIFY --keys-only",
        "--sort-by=VERSION --order=ASCEND",
        "--order=DESCEND",
        "--min-mod-rev=20",
        "--max-create-rev=20",
    ] {
        let refused = get(&format!("--stream {other}"));
        assert_eq!(
            (refused.code, refused.stdout.as_str()),
            (Some(1), ""),
            "{other}"
        );
        let reason = "RangeStream does not support";
        assert!(
            refused.stderr.contains(reason),
            "{other}: {}",
            refused.stderr
        );
    }
}

/// Our etcdctl and the official one use the same DNS server.
#[test]
fn srv_discovery_matches_official_etcdctl() {
    let (Some(official), Some(server)) = (
        third_party_file("etcd-3.7.1", "etcdctl"),
        SingleMemberServer::start(ServerUnderTest::Kvorum, &[]),
    ) else {
        return;
    };
    let dead = free_port();
    let records = [
        ("_etcd-client._tcp.example.com", vec![dead, server.port()]),
        ("_etcd-client-two._tcp.example.com", vec![server.port()]),
        ("_etcd-client-ssl._tcp.secure.example.com", vec![dead]),
    ];
    let records = records.map(|(name, ports)| (name.to_owned(), ports));
    let folder = create_temp_dir();
    let test = "srv_discovery_matches_official_etcdctl";
    let Some(wrapper) =
        name_server::start_with_srv_records(test, "127.0.53.8", &folder, records.to_vec())
    else {
        return;
    };
    let run = |tool: &PathBuf, arguments: &str| {
        let mut command = Command::new(&wrapper[0]);
        command.args(&wrapper[1..]).arg(tool);
        command.args(arguments.split(' '));
        let outcome = run_to_completion(&mut command, "", TIMEOUT);
        let is_log = |line: &&str| !line.starts_with("{\"level\"");
        let errors: Vec<&str> = outcome.stderr.lines().filter(is_log).collect();
        (outcome.code, outcome.stdout, errors.join("\n"))
    };
    for (arguments, works) in [
        ("--discovery-srv=example.com put a 1", true),
        ("-d example.com get a -w json", true),
        (
            "--discovery-srv=example.com --discovery-srv-name=two get a",
            true,
        ),
        ("--discovery-srv=example.com member list -w json", true),
        (
            "--discovery-srv=secure.example.com get a --command-timeout=700ms",
            false,
        ),
        ("--discovery-srv=nowhere.example get a", false),
        // Falls back to the default `--endpoints`, as `endpoint hashkv` does.
        (
            "--discovery-srv=example.com --insecure-discovery=false --command-timeout=700ms get a",
            false,
        ),
    ] {
        let theirs = run(&official, arguments);
        assert_eq!(
            run(&peers::kvorum_etcdctl_binary(), arguments),
            theirs,
            "{arguments}"
        );
        assert_eq!(theirs.0 == Some(0), works, "{arguments}: {theirs:?}");
    }
    let _ = std::fs::remove_dir_all(folder);
}

fn run_our_etcdctl(variables: &[(&str, &str)], arguments: &[&str]) -> ProcessOutput {
    let mut command = Command::new(peers::kvorum_etcdctl_binary());
    command.envs(variables.iter().copied()).args(arguments);
    run_to_completion(&mut command, "", TIMEOUT)
}

#[test]
fn conflicting_flag_and_environment_variable_are_rejected() {
    let outcome = run_our_etcdctl(&[("ETCDCTL_HEX", "true")], &["get", "a", "--hex"]);
    assert_eq!(outcome.code, Some(1));
    let expected = r#""level":"fatal""#;
    assert!(outcome.stderr.contains(expected), "{}", outcome.stderr);
    let expected = r#""environment-variable":"ETCDCTL_HEX""#;
    assert!(outcome.stderr.contains(expected), "{}", outcome.stderr);
    let outcome = run_our_etcdctl(&[("ETCDCTL_WRITE_OUT", "bogus")], &["get", "a"]);
    assert_eq!(outcome.stderr, "Error: unsupported output format\n");
    assert_eq!(outcome.code, Some(4));
    let variables = [("ETCDCTL_BOGUS", "1"), ("ETCDCTL_WRITE_OUT", "bogus")];
    let outcome = run_our_etcdctl(&variables, &["get", "a"]);
    let expected =
        r#""msg":"unrecognized environment variable","environment-variable":"ETCDCTL_BOGUS=1""#;
    assert!(outcome.stderr.contains(expected), "{}", outcome.stderr);
}

#[test]
fn error_names_the_unreachable_endpoint() {
    let endpoint = format!("127.0.0.1:{}", free_port());
    // Long enough for one connection attempt on a busy machine.
    let flags = ["--endpoints", &endpoint, "--command-timeout=4s"];
    for command in [&["get", "a"][..], &["put", "a", "b"]] {
        let outcome = run_our_etcdctl(&[], &[command, &flags].concat());
        assert_eq!(outcome.code, Some(1));
        let (log, error) = outcome
            .stderr
            .trim_end()
            .rsplit_once('\n')
            .expect("two lines");
        assert_eq!(error, "Error: context deadline exceeded");
        assert!(log.contains(&endpoint) && log.contains("refused"), "{log}");
    }
    let outcome = run_our_etcdctl(&[], &["--endpoints=", "get", "a"]);
    assert_eq!(
        outcome.stderr,
        "Error: etcdclient: no available endpoints\n"
    );
    assert_eq!(outcome.code, Some(2));
}

#[test]
fn invalid_consistency_flag_is_reported() {
    let outcome = run_our_etcdctl(&[], &["member", "list", "--consistency=x"]);
    assert_eq!(outcome.stderr, "Error: unknown consistency flag \"x\"\n");
    assert_eq!(outcome.code, Some(4));
}

#[test]
fn etcdctl_debug_prints_flag_values_but_no_secrets() {
    let flags = "get a --debug -w bogus --user=a:hush --password=hush --auth-jwt-token=hush";
    let outcome = run_our_etcdctl(&[], &flags.split(' ').collect::<Vec<_>>());
    assert!(!outcome.stderr.contains("hush"), "{}", outcome.stderr);
    let output: Vec<&str> = outcome.stderr.lines().collect();
    assert!(output.contains(&"ETCDCTL_ENDPOINTS=[127.0.0.1:2379]"));
    assert!(output.contains(&"ETCDCTL_DIAL_TIMEOUT=2s"));
    assert!(output.contains(&"ETCDCTL_WRITE_OUT=bogus"));
}
