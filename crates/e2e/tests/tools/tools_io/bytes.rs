//! Tests that our tools handle keys, values, names and paths that are not UTF-8: binary, Latin-1, GB18030.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::process::Output;

use kvorum_e2e::certificates::TestCa;
use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::{self, ServerUnderTest, third_party_file};
use kvorum_e2e::process::BackgroundProcess;
use kvorum_e2e::server::SingleMemberServer;

use super::{
    ScratchDir, TIMEOUT, etcdctl_command, lossy_string, run_etcdctl, run_with_input, tool_command,
};

on_each_server!(
    binary_keys_and_values_match_official_etcdctl,
    watch_lock_elect_and_mirror_accept_binary_keys
);

/// etcdctl write commands, each with its standard input.
const WRITES: &[(&[&[u8]], &[u8])] = &[
    (&[b"put", b"\xef\xbf\xbd", b"bystander"], b""),
    (&[b"put", b"binary", b"\xff\xfe\x01"], b""),
    (&[b"put", b"\xc4\xe3\xba\xc3", b"gb18030"], b""),
    (&[b"put", b"\xc4\xe3"], b"from \xfd input"),
    (&[b"put", b"--", b"\xff", b"-\xfe"], b""),
    (&[b"put", b"\xff", b"again", b"--prev-kv"], b""),
    (&[b"put", b"caf\xe9", b"latin-1"], b""),
    (&[b"del", b"\xfe"], b""),
    (
        &[b"del", b"caf\xe8", b"caf\xea", b"--range", b"--prev-kv"],
        b"",
    ),
    (
        &[b"txn"],
        b"create(\"t\") = \"0\"\n\nput t\xfd '\xfc \xfb'\nget t\xfd\n\n\n",
    ),
    (&[b"txn"], b"val(\"t\") = \"0\"\n\n\nget \xff\n\n"),
    (&[b"txn"], b"\n\nput \xff\n\n\n"),
    (&[b"txn"], b"bad \xff\n\n\n\n"),
    (&[b"role", b"add", b"r"], b""),
    (
        &[
            b"role",
            b"grant-permission",
            b"r",
            b"read",
            b"\xc4",
            b"\xc5",
        ],
        b"",
    ),
    (
        &[
            b"role",
            b"grant-permission",
            b"r",
            b"write",
            b"\xff",
            b"--prefix",
        ],
        b"",
    ),
    (
        &[b"role", b"revoke-permission", b"r", b"\xc4", b"\xc5"],
        b"",
    ),
    (&[b"role", b"revoke-permission", b"r", b"\xfe"], b""),
];

const READS: &[&[&[u8]]] = &[
    &[b"get", b"", b"--prefix"],
    &[b"get", b"\xff"],
    &[b"get", b"\xfe"],
    &[b"get", b"\xc4", b"--prefix", b"--keys-only"],
    &[b"get", b"\xc4", b"\xc5"],
    &[b"get", b"\xc5", b"--from-key"],
    &[b"role", b"get", b"r"],
];

fn binary_keys_and_values_match_official_etcdctl(subject: ServerUnderTest) {
    let Some(official) = third_party_file("etcd-3.7.1", "etcdctl") else {
        return;
    };
    let (Some(theirs), Some(ours)) = (
        SingleMemberServer::start(subject, &[]),
        SingleMemberServer::start(subject, &[]),
    ) else {
        return;
    };
    for (words, input) in WRITES {
        let expected = run_with_input(
            &mut tool_command(&official, &theirs.endpoint(), words),
            input,
        );
        let output = run_with_input(&mut etcdctl_command(&ours.endpoint(), words), input);
        assert_same_output(words, &output, &expected);
    }
    // Both etcdctl binaries read from the same server, so that the response headers are equal too.
    for words in READS {
        for form in ["simple", "fields", "json", "protobuf"] {
            let words = [words, &[b"-w", form.as_bytes()][..]].concat();
            let expected =
                run_with_input(&mut tool_command(&official, &ours.endpoint(), &words), b"");
            let output = run_with_input(&mut etcdctl_command(&ours.endpoint(), &words), b"");
            assert_same_output(&words, &output, &expected);
        }
        let expected = run_with_input(&mut tool_command(&official, &theirs.endpoint(), words), b"");
        let output = run_with_input(&mut etcdctl_command(&ours.endpoint(), words), b"");
        assert_same_output(words, &output, &expected);
    }
}

#[track_caller]
fn assert_same_output(words: &[&[u8]], output: &Output, expected: &Output) {
    let shown = |output: &Output| {
        let stdout = output.stdout.escape_ascii().to_string();
        (output.status.code(), stdout)
    };
    let words: Vec<String> = words.iter().map(|word| lossy_string(word)).collect();
    assert_eq!(shown(output), shown(expected), "{words:?}: {output:?}");
}

fn watch_lock_elect_and_mirror_accept_binary_keys(subject: ServerUnderTest) {
    let (Some(server), Some(copy)) = (
        SingleMemberServer::start(subject, &[]),
        SingleMemberServer::start(subject, &[]),
    ) else {
        return;
    };
    let endpoint = server.endpoint();
    let by_argument: &[&[u8]] = &[b"watch", b"\xfd", b"--rev=1", b"-w", b"json"];
    let by_variable: &[&[u8]] = &[b"watch", b"--rev=1", b"-w", b"json"];
    let mut variable = etcdctl_command(&endpoint, by_variable);
    variable.env("ETCDCTL_WATCH_KEY", OsStr::from_bytes(b"\xfc"));
    variable.env("ETCDCTL_WATCH_RANGE_END", OsStr::from_bytes(b"\xfe"));
    let watches = [
        BackgroundProcess::spawn(&mut etcdctl_command(&endpoint, by_argument)),
        BackgroundProcess::spawn(&mut variable),
    ];
    run_etcdctl(&endpoint, &[b"put", b"\xef\xbf\xbd", b"another"]);
    run_etcdctl(&endpoint, &[b"put", b"\xfd", b"\xfb"]);
    for watch in &watches {
        let observed = watch.wait_for_output_line("\"key\":\"/Q==\"", 0, TIMEOUT);
        assert!(observed.is_some(), "{:?}", watch.output_lines());
        assert!(!lossy_string(watch.output_lines().concat().as_bytes()).contains("77+9"));
    }

    let script = b"printf '%s|%s' \"$1\" \"$ETCD_LOCK_KEY\"";
    let words: &[&[u8]] = &[
        b"lock", b"l\xff", b"--", b"sh", b"-c", script, b"x", b"\xfe",
    ];
    let output = run_etcdctl(&endpoint, words);
    assert!(
        output.starts_with(b"\xfe|l\xff/"),
        "{}",
        output.escape_ascii()
    );
    let mut lines = BackgroundProcess::spawn_with_input(&mut etcdctl_command(
        &endpoint,
        &[b"elect", b"e\xff", b"leads\xfe"],
    ));
    assert!(lines.wait_for_output_line("leads", 0, TIMEOUT).is_some());
    lines.terminate();
    assert!(lines.wait_exit(TIMEOUT).is_some());

    let target = copy.endpoint();
    let target = target.trim_start_matches("http://");
    let prefixes: [&[u8]; 2] = [b"--prefix=\xfd", b"--dest-prefix=\xfa"];
    let words = [&[b"make-mirror", target.as_bytes()], &prefixes[..]].concat();
    let _mirror = BackgroundProcess::spawn(&mut etcdctl_command(&endpoint, &words));
    let copied = copy.poll_until("the copied key", || {
        let found = run_etcdctl(&copy.endpoint(), &[b"get", b"", b"--prefix"]);
        (!found.is_empty()).then_some(found)
    });
    assert_eq!(copied, b"\xfa\n\xfb\n");
}

/// The API requires UTF-8 names. A lossy conversion could refer to a different user or role.
#[test]
fn non_utf8_user_and_role_names_are_rejected() {
    let Some(server) = SingleMemberServer::start(ServerUnderTest::Official371, &[]) else {
        return;
    };
    let refused = |words: &[&[u8]], input: &[u8], expected: &str| {
        let output = run_with_input(&mut etcdctl_command(&server.endpoint(), words), input);
        let stderr = lossy_string(&output.stderr);
        assert!(!output.status.success(), "{words:?}");
        assert!(stderr.contains(expected), "{words:?}: {stderr}");
        assert!(!stderr.contains("secret"), "{stderr}");
    };
    let name = r#"name "caf\xe9" is not valid UTF-8"#;
    refused(&[b"user", b"add", b"caf\xe9", b"--no-password"], b"", name);
    refused(&[b"user", b"add", b"caf\xe9:secret"], b"", name);
    refused(&[b"user", b"delete", b"caf\xe9"], b"", name);
    refused(&[b"role", b"add", b"caf\xe9"], b"", name);
    refused(
        &[b"role", b"grant-permission", b"caf\xe9", b"read", b"k"],
        b"",
        name,
    );
    let peers = b"--peer-urls=http://127.0.0.1:1";
    refused(&[b"member", b"add", b"caf\xe9", peers], b"", name);
    let password = "the password is not valid UTF-8";
    refused(&[b"user", b"add", b"u:secret\xe9"], b"", password);
    refused(
        &[b"user", b"add", b"u", b"--interactive=false"],
        b"secret\xe9\n",
        password,
    );
    let flag = "for \"--user\" flag: not valid UTF-8";
    refused(&[b"--user=caf\xe9:secret", b"get", b"k"], b"", flag);
    refused(
        &[b"lease", b"revoke", b"\xff"],
        b"",
        r#"parsing "\xff": invalid syntax"#,
    );
    refused(&[b"g\xff"], b"", r#"unknown command "g\xff""#);
    let mut get = etcdctl_command("", &[b"get", b"k"]);
    let output = run_with_input(
        get.env("ETCDCTL_ENDPOINTS", OsStr::from_bytes(b"caf\xe9")),
        b"",
    );
    let expected = "Error: invalid environment variable ETCDCTL_ENDPOINTS: not valid UTF-8\n";
    assert_eq!(
        (output.status.code(), lossy_string(&output.stderr)),
        (Some(1), expected.to_owned())
    );
    assert_eq!(run_etcdctl(&server.endpoint(), &[b"user", b"list"]), b"");
}

#[test]
fn command_line_tools_accept_non_utf8_file_paths() {
    let folder = ScratchDir::new();
    let authority = TestCa::new(&folder.0, "authority");
    authority.issue_certificate("server", "server", &["127.0.0.1"]);
    let file = |name: &str| folder.join(name).to_str().expect("UTF-8").to_owned();
    let (certificate, key) = (file("server.pem"), file("server.key"));
    let flags = ["--cert-file", &certificate, "--key-file", &key];
    let Some(server) = SingleMemberServer::start_with_tls(ServerUnderTest::Official371, &flags)
    else {
        return;
    };
    let trusted = folder.join(b"caf\xe9.pem");
    std::fs::rename(folder.join("authority.pem"), &trusted).expect("the file is renamed");
    let mut save = etcdctl_command(&server.endpoint(), &[b"snapshot", b"save", b"caf\xe9.db"]);
    save.current_dir(&folder.0).env("ETCDCTL_CACERT", trusted);
    let saved = run_with_input(&mut save, b"");
    let line = b"Snapshot saved at caf\xe9.db\n";
    assert!(saved.stdout.starts_with(line), "{saved:?}");

    let etcdutl = |words: &[&[u8]]| {
        let mut command = tool_command(&peers::kvorum_etcdutl_binary(), "", words);
        let output = run_with_input(command.current_dir(&folder.0), b"");
        assert!(output.status.success(), "{words:?}: {output:?}");
    };
    etcdutl(&[b"snapshot", b"status", b"caf\xe9.db"]);
    etcdutl(&[b"hashkv", b"caf\xe9.db"]);
    let (data, log): (&[u8], &[u8]) = (b"--data-dir=d\xe9", b"--wal-dir=w\xe9");
    etcdutl(&[b"snapshot", b"restore", b"caf\xe9.db", data, log]);
    etcdutl(&[b"defrag", data]);
    etcdutl(&[b"migrate", data, log, b"--to-etcd=3.7"]);
    etcdutl(&[b"defrag", data]);
    assert!(folder.join(b"d\xe9/member/snap/db").exists() && folder.join(b"w\xe9").exists());
    let missing = run_with_input(
        &mut tool_command(
            &peers::kvorum_etcdutl_binary(),
            "",
            &[b"hashkv", b"/no/caf\xe9"],
        ),
        b"",
    );
    let expected = "Error: stat /no/caf\\xe9: no such file or directory\n";
    assert_eq!(lossy_string(&missing.stderr), expected);
    assert!(!Path::new("/no").exists());
}
