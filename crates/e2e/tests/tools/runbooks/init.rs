//! Clusters start from the files of `etcdutl init`. The manual's TLS page also adds a member and changes the CA.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use kvorum_e2e::folder::fingerprint_directory;
use kvorum_e2e::grpc::LIMIT;
use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::{
    ServerUnderTest, kvorum_etcdctl_binary, kvorum_etcdutl_binary, third_party_file,
};
use kvorum_e2e::process::BackgroundProcess;
use kvorum_e2e::server::{create_temp_dir, free_port};
use kvorum_e2e::warnings::{self, causes};
use kvorum_net::files::CertKeyFiles;
use kvorum_net::x509::Certificate;

use crate::runbooks::tools::{PATIENT, assert_fails_with, command, run, succeed, wait_for_line};

on_each_server!(three_members_start_from_the_files_of_init);

/// The output directory, whose name needs quoting.
struct Output(PathBuf);

impl Output {
    fn new() -> Self {
        Self(create_temp_dir().join("Zoë's $cluster"))
    }

    fn init(&self, words: &str) -> Command {
        let mut init = command(&kvorum_etcdutl_binary(), &format!("init {words} --dir"));
        init.arg(&self.0);
        init
    }

    fn with_settings(&self, file: &str, program: &Path, words: &str) -> Command {
        let mut shell = command(Path::new("sh"), "-ac");
        shell
            .arg(format!(". ./{file}; exec \"$0\" {words}"))
            .arg(program)
            .current_dir(&self.0);
        shell
    }

    fn read(&self, file: &str) -> String {
        fs::read_to_string(self.0.join(file)).expect(file)
    }

    fn certificate(&self, stem: &str) -> Certificate {
        let [cert, key] =
            ["pem", "key"].map(|extension| self.0.join(stem).with_extension(extension));
        assert_eq!(key.metadata().expect(stem).permissions().mode() & 0o077, 0);
        CertKeyFiles { cert, key }.load().expect(stem).1
    }
}

impl Drop for Output {
    fn drop(&mut self) {
        let _ = self.0.parent().map(fs::remove_dir_all);
    }
}

fn three_members_start_from_the_files_of_init(subject: ServerUnderTest) {
    warnings::allow(causes::BAD_HANDSHAKE);
    warnings::allow(causes::JOIN);
    warnings::allow(causes::TLS);
    let (Some(etcd), Some(official)) = (
        subject.etcd_binary(),
        third_party_file("etcd-3.7.1", "etcdctl"),
    ) else {
        return;
    };
    let output = Output::new();
    let ports = [(); 3].map(|()| (free_port(), free_port()));
    let member = |n: usize| {
        format!(
            "m{n}=127.0.0.1:{}:{}:{}",
            ports[n].0,
            ports[n].1,
            free_port()
        )
    };
    succeed(&mut output.init(&[0, 1, 2].map(member).join(" ")));
    let members = [0, 1, 2].map(|n| {
        let flags = "--unsafe-no-fsync --election-timeout=5000";
        BackgroundProcess::spawn(&mut output.with_settings(
            &format!("members/m{n}/kvorum.env"),
            &etcd,
            flags,
        ))
    });
    for member in &members {
        wait_for_line(member, subject.ready_log_message());
    }
    let client = |tool: &Path, user: &str, words: &str| {
        output.with_settings(
            &format!("clients/{user}/etcdctl.env"),
            tool,
            &format!("{PATIENT} {words}"),
        )
    };
    for words in ["put k v", "user add root --no-password", "auth enable"] {
        succeed(&mut client(&official, "root", words));
    }
    succeed(&mut output.init("--client app"));
    let instructions = succeed(&mut output.init("--client --gateway root"));
    succeed(&mut output.init("--renew"));
    for tool in [official.clone(), kvorum_etcdctl_binary()] {
        succeed(&mut client(&tool, "root", "endpoint health"));
        assert_eq!(succeed(&mut client(&tool, "root", "get k")), "k\nv\n");
        assert_fails_with(&mut client(&tool, "app", "get k"), "permission denied");
    }
    // The JSON gateway refuses the certificate of a user. It takes the other kind, which must not make its holder root.
    succeed(&mut client(&official, "root", "user add web:secret"));
    let call = instructions.lines().find(|line| line.contains("curl "));
    let call = call.expect("init prints a call");
    let gateway = |line: &str| succeed(command(Path::new("sh"), "-c").arg(line));
    let log_in = call
        .replace("maintenance/status", "auth/authenticate")
        .replace("{}", r#"{"name":"web","password":"secret"}"#);
    assert!(gateway(&log_in).contains(r#""token""#));
    assert!(gateway(&log_in.replace("gateway-clients", "clients")).starts_with("CommonName"));
    let renewed = output.certificate("gateway-clients/root/client");
    assert_eq!(renewed.common_name(), "");
    // The peer port requires a certificate of the peer CA.
    let peer_call = |flags: &str| {
        let words = format!(
            "-sS --http1.1 --cacert peer-ca.pem {flags} https://127.0.0.1:{}/version",
            ports[0].1
        );
        let mut curl = command(Path::new("curl"), &words);
        curl.current_dir(output.0.join("members/m1"));
        curl
    };
    succeed(&mut peer_call("--cert peer.pem --key peer.key"));
    for flags in ["--cert server.pem --key server.key", ""] {
        assert_fails_with(&mut peer_call(flags), "curl");
    }
}

#[test]
fn members_come_and_go_with_one_command() {
    warnings::allow(causes::JOIN);
    warnings::allow(causes::MEMBERSHIP_CHANGE);
    warnings::allow(causes::TLS);
    let (output, etcd) = (
        Output::new(),
        ServerUnderTest::Kvorum
            .etcd_binary()
            .expect("Kvorum is built"),
    );
    let member = |name: &str| {
        format!(
            "{name}=127.0.0.1:{}:{}:{}",
            free_port(),
            free_port(),
            free_port()
        )
    };
    let start = |name: &str| {
        BackgroundProcess::spawn(&mut output.with_settings(
            &format!("members/{name}/kvorum.env"),
            &etcd,
            "--unsafe-no-fsync",
        ))
    };
    // Runs the printed line that has `text`, in the shell that `init` sets up.
    let paste = |instructions: &str, text: &str| {
        let line = instructions
            .lines()
            .find(|line| line.contains(text))
            .expect(text);
        let mut shell = command(Path::new("sh"), "-c");
        shell.arg(format!(
            "etcdctl() {{ \"$0\" \"$@\"; }}; . clients/root/etcdctl.env; {line}"
        ));
        shell.arg(kvorum_etcdctl_binary()).current_dir(&output.0);
        shell
    };
    let founding = succeed(&mut output.init(&format!("{} {}", member("m1"), member("m2"))));
    let mut members = Vec::from(["m1", "m2"].map(start));
    succeed(&mut paste(&founding, "status --wait"));
    for (flags, name, row) in [
        ("--add", "m3", "m3 follower ok"),
        ("--add --replica", "r1", "r1 replica ok"),
    ] {
        let instructions = succeed(&mut output.init(&format!("{flags} {}", member(name))));
        members.push(start(name));
        let table = succeed(&mut paste(&instructions, "status --wait"));
        assert!(
            Vec::from_iter(table.split_whitespace())
                .join(" ")
                .contains(row),
            "{table}"
        );
    }
    let instructions = succeed(&mut output.init("--remove m1"));
    // The cluster refuses while a member is new to it.
    assert!((0..600).any(
        |_| run(&mut paste(&instructions, "member remove")).code == Some(0)
            || members[0].wait_exit(Duration::from_millis(200)).is_some()
    ));
    assert!(
        members[0]
            .wait_exit(LIMIT)
            .is_some_and(|(status, _)| status.success())
    );
    for file in [
        "members.txt",
        "members/m2/kvorum.env",
        "members/m3/kvorum.env",
    ] {
        assert!(
            !output.read(file).contains("m1=") && output.read(file).contains("m3="),
            "{file}"
        );
    }
    assert!(!succeed(&mut paste(&founding, "status --wait")).contains("m1"));
    succeed(&mut paste("etcdctl snapshot save s.db", "save"));
}

#[test]
fn later_runs_of_init_keep_keys_and_settings() {
    let output = Output::new();
    let instructions =
        succeed(&mut output.init("m1=DB1.example.,192.0.2.1,m2=2001:db8::2 --days 1"));
    assert!(
        instructions.contains("-> db1.example:/etc/kvorum"),
        "{instructions}"
    );
    let old = output.certificate("members/m1/server");
    assert!(old.common_name().is_empty() && old.check_host("192.0.2.1").is_ok());
    let edited = output
        .read("members.txt")
        .replace("192.0.2.1", " lb.example # new")
        .replace('\n', "\r\n");
    fs::write(
        output.0.join("members.txt"),
        format!("\u{feff}{}", edited.trim_end()),
    )
    .expect("writable");
    succeed(&mut output.init("--client --gateway web"));
    let before = fingerprint_directory(&output.0);

    succeed(&mut output.init("--add m3=db3.example:3379"));
    succeed(&mut output.init("--renew m1 m3 web"));
    let after = fingerprint_directory(&output.0);
    let changed = before.keys().filter(|path| before[*path] != after[*path]);
    assert_eq!(
        Vec::from_iter(changed.filter_map(|path| path.file_name())),
        [
            "etcdctl.env",
            "client.pem",
            "client.pem",
            "etcdctl.env",
            "kvorum.env",
            "peer.pem",
            "server.pem",
            "etcdctl.env",
            "kvorum.env",
            "members.txt"
        ]
    );
    let new = output.certificate("members/m1/server");
    assert!(new.not_after() > old.not_after() && new.serial() != old.serial());
    assert!(new.check_host("lb.example").is_ok());
    let settings = output.read("members/m3/kvorum.env");
    for text in [
        "m1=https://db1.example:2380,m2=https://[2001:db8::2]:2380,m3=https://db3.example:3380",
        "ETCD_LISTEN_CLIENT_URLS=https://0.0.0.0:3379",
        "ETCD_INITIAL_CLUSTER_STATE=existing",
        "ETCD_KEY_FILE=/etc/kvorum/server.key",
    ] {
        assert!(settings.contains(text), "{settings}");
    }
}

#[test]
fn init_follows_a_failover_to_a_replica() {
    let output = Output::new();
    succeed(&mut output.init("m1=a"));
    succeed(&mut output.init("--add --replica standby=b"));
    assert!(
        output
            .read("members/standby/etcdctl.env")
            .contains("https://b:2379")
    );
    assert_fails_with(&mut output.init("--remove m1"), "delete the word `replica`");
    fs::write(
        output.0.join("members.txt"),
        output
            .read("members.txt")
            .replace("replica standby", "standby"),
    )
    .expect("writable");
    succeed(&mut output.init("--remove m1"));
    succeed(&mut output.init("--add m2=c --replica"));
    assert!(
        output
            .read("members/m2/kvorum.env")
            .contains("JOIN=https://b:2380\n")
    );
    let settings = output.read("members/standby/kvorum.env");
    assert!(
        settings.contains("CLUSTER=standby=https://b:2380\n") && !settings.contains("LEARNER"),
        "{settings}"
    );
}

#[test]
fn mistaken_init_names_the_cause_and_writes_nothing() {
    let output = Output::new();
    for (words, cause) in [
        ("", "expected members"),
        ("a.example", "NAME=HOST"),
        ("m1=", "not a host"),
        ("m1=192.0.2.300", "192.0.2.300"),
        ("m1=https://a:2380", "not a URL"),
        ("m1=0.0.0.0", "cannot connect"),
        ("m1=a:0", "not a port"),
        ("../m1=a", "the name"),
        ("m1=a m1=b", "already a member"),
        ("m1=a m2=a:2380", "both use a:2380"),
        ("m1=a m2=localhost", "loopback"),
        ("m1=a --days 0", "--days"),
        ("--renew", "--dir"),
        ("--gateway web", "needs --client"),
    ] {
        assert_fails_with(&mut output.init(words), cause);
        assert!(!output.0.exists(), "{words}");
    }
    succeed(&mut output.init("m1=a"));
    fs::write(output.0.join("clients/root/client.key"), "damaged").expect("writable");
    let before = fingerprint_directory(&output.0);
    for (words, cause) in [
        ("m1=a", "not empty"),
        ("--add m1=b", "To replace a member"),
        ("--add m2=b m3=c", "one at a time"),
        ("--client root", "not empty"),
        ("--renew m2", "no member or client"),
        ("--renew", "client.key"),
    ] {
        assert_fails_with(&mut output.init(words), cause);
        assert_eq!(fingerprint_directory(&output.0), before, "{words}");
    }
}
