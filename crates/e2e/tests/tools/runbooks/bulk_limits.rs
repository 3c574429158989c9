//! `import` and `undo --batches` write whatever a put took, or nothing.

use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::{fs, thread};

use kvorum_e2e::grpc::LIMIT;
use kvorum_e2e::peers::ServerUnderTest::{self, Kvorum, Official371, Official3536};
use kvorum_e2e::process::{ProcessOutput, run_to_completion};
use kvorum_e2e::server::SingleMemberServer;
use serde_json::{Value, json};

use crate::runbooks::tools::{etcdctl, start_kvorum};

const NO_FSYNC: &str = "--unsafe-no-fsync";

/// A server, and the flags of every command.
struct Tool<'a>(&'a SingleMemberServer, &'a str);

impl Tool<'_> {
    fn run(&self, words: &str, input: &str) -> ProcessOutput {
        run_to_completion(
            &mut etcdctl(&self.0.endpoint(), &format!("{} {words}", self.1)),
            input,
            LIMIT,
        )
    }

    #[track_caller]
    fn succeed(&self, script: &str, input: &str) -> String {
        let mut printed = String::new();
        for words in script.split(';') {
            let output = self.run(words, input);
            assert_eq!(output.code, Some(0), "{words}: {}", output.stderr);
            printed += &output.stdout;
        }
        printed
    }

    fn revision(&self) -> i64 {
        let response: Value =
            serde_json::from_str(&self.succeed("get /a/ -w json", "")).expect("JSON");
        response["header"]["revision"].as_i64().expect("a revision")
    }

    fn undo_to(&self, revision: i64) -> String {
        format!(
            "undo --prefix /a/ --batches --to {revision} --confirm {}",
            self.revision()
        )
    }

    #[track_caller]
    fn assert_writes_nothing(&self, words: &str, input: &str, cause: &str) {
        let (before, output) = (self.revision(), self.run(words, input));
        assert_eq!(self.revision(), before, "{}", output.stderr);
        assert!(
            output.code == Some(1) && output.stderr.contains(cause),
            "{}",
            output.stderr
        );
    }
}

fn line(key: &str, bytes: usize) -> String {
    format!("{}\n", json!({"key": key, "value": "v".repeat(bytes)}))
}

fn lines(prefix: &str, count: usize, bytes: usize) -> String {
    (0..count)
        .map(|number| line(&format!("{prefix}{number:03}"), bytes))
        .collect()
}

fn check_request_limits_and_users(subject: ServerUnderTest) {
    let flags = [
        NO_FSYNC,
        "--bcrypt-cost=4",
        "--max-request-bytes=9000",
        "--max-txn-ops=3",
    ];
    let Some(server) = SingleMemberServer::start(subject, &flags) else {
        return;
    };
    Tool(&server, "").succeed(
        "user add root:p; user add u:p; role add r; user grant-role u r; role grant-permission r readwrite /a/ --prefix;
         role grant-permission r read /r/ --prefix; role grant-permission r write /w/ --prefix; auth enable",
        "",
    );
    let tool = Tool(&server, "--user u:p");
    let fits = |bytes: &usize| tool.run("put /a/z", &"v".repeat(*bytes)).code == Some(0);
    let largest = 8900 + Vec::from_iter(8901..9000).partition_point(fits);
    assert!(fits(&largest));
    tool.succeed("del /a/z", "");

    let small = lines("/a/", 10, 4000);
    for words in ["import", "import --overwrite"] {
        for (last, cause) in [
            (
                line("/a/z", largest + 1),
                r#""/a/z": etcdserver: request is too large"#,
            ),
            (
                line("/a/z", 600_000),
                r#""/a/z": rpc error: code = ResourceExhausted"#,
            ),
            (line("/r/z", 1), r#""/r/z": etcdserver: permission denied"#),
        ] {
            tool.assert_writes_nothing(words, &format!("{small}{last}"), cause);
        }
    }
    tool.assert_writes_nothing("import", &line("/w/k", 1), "--overwrite");
    tool.succeed("import --overwrite", &line("/w/k", 1));

    let input = small + &line(&format!("/a/{}", "k".repeat(8000)), 1) + &line("/a/z", largest);
    let empty = tool.revision();
    assert_eq!(tool.succeed("import", &input), "Wrote 12 keys.\n");
    let full = tool.revision();
    for (revision, content) in [(empty, ""), (full, input.as_str())] {
        tool.succeed(&tool.undo_to(revision), "");
        assert!(tool.succeed("export /a/", "") == content);
    }

    // Without space for a comparison, a key that has changed since the plan must still be kept.
    tool.succeed("del /a/z", "");
    let undo = tool.undo_to(full);
    tool.succeed("put /a/z later", "");
    tool.assert_writes_nothing(&undo, "", "a key changed");
    // The user's name counts towards the limit, and this one is longer.
    tool.succeed("del /a/ --prefix", "");
    Tool(&server, "--user root:p").assert_writes_nothing(&tool.undo_to(full), "", "/a/z");
}

#[test]
fn import_and_undo_take_exactly_what_a_put_takes() {
    check_request_limits_and_users(Kvorum);
}

#[test]
fn import_and_undo_take_exactly_what_a_put_takes_on_etcd() {
    check_request_limits_and_users(Official371);
    check_request_limits_and_users(Official3536);
}

#[test]
fn import_and_undo_follow_a_raised_request_limit() {
    let server = start_kvorum(&[NO_FSYNC, "--max-request-bytes=10000000"]);
    // The value is also larger than any page of an export.
    let (tool, input) = (Tool(&server, ""), line("/a/large", 8_500_000));
    tool.succeed("import", &input);
    tool.succeed("del /a/large", "");
    tool.succeed(&tool.undo_to(2), "");
    assert!(tool.succeed("export /a/", "") == input);
}

#[test]
fn import_and_undo_write_nothing_beyond_a_quota() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    fs::write(
        &file,
        "[{prefix: /a/, keys: 200}, {prefix: /b/, bytes: 50kB}]",
    )
    .expect("writable");
    let quotas = format!("--kvorum-quota-file={}", file.path().display());
    let server = start_kvorum(&[NO_FSYNC, &quotas, "--quota-backend-bytes=1000000"]);
    let tool = Tool(&server, "");
    for words in ["import", "import --overwrite"] {
        tool.assert_writes_nothing(words, &lines("/a/", 201, 1), r#""/a/" is 200 keys"#);
        tool.assert_writes_nothing(words, &lines("/b/", 300, 100), r#""/b/" is 50000 bytes"#);
    }
    tool.assert_writes_nothing("import", &lines("/c/", 300, 4000), "quota of the store");
    // Keys that exist need no further space.
    tool.succeed("import; import", &lines("/b/", 200, 100));
    tool.succeed("import; import --overwrite", &lines("/a/k", 200, 1));

    let full = tool.revision();
    tool.succeed("del /a/ --prefix; put /a/other v", "");
    tool.assert_writes_nothing(&(tool.undo_to(full) + " --deletes"), "", "is 200 keys");
    // The prefix is full, but the undo deletes before it restores.
    tool.succeed("del /a/other", "");
    tool.succeed("import", &lines("/a/", 200, 1));
    tool.succeed(&tool.undo_to(full), "");
}

#[test]
fn import_keeps_a_key_that_appears_after_its_check() {
    let server = start_kvorum(&[NO_FSYNC]);
    let tool = Tool(&server, "");
    let output = tool.run(
        "import",
        &[line("a", 1), line("a", 2), line("b", 1)].concat(),
    );
    assert!(
        output.stderr.contains("skipped 1 key with another value"),
        "{output:?}"
    );
    assert_eq!(tool.succeed("get a z", ""), "a\nv\nb\nv\n");
}

/// The import replaced the other client's value, and only said so.
#[test]
fn import_without_space_for_a_comparison_keeps_a_concurrent_write() {
    const MARK: &[u8] = b"vvvv!";
    let server = start_kvorum(&[NO_FSYNC, "--max-request-bytes=9000"]);
    let tool = Tool(&server, "");
    let fits = |bytes: &usize| tool.run("put /a/z", &"v".repeat(*bytes)).code == Some(0);
    let largest = 8900 + Vec::from_iter(8901..9000).partition_point(fits);
    tool.succeed("del /a/z", "");
    let input = json!({"key": "/a/z", "value": format!("{:v<largest$}", "vvvv!")});

    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("a port").to_string();
    let relay = || {
        let (mut client, _) = listener.accept()?;
        let mut upstream = TcpStream::connect(("127.0.0.1", server.port()))?;
        let (mut replies, mut back) = (upstream.try_clone()?, client.try_clone()?);
        thread::spawn(move || io::copy(&mut replies, &mut back));
        let (mut sent, mut buffer, mut has_written) = (Vec::new(), [0; 4096], false);
        while let count @ 1.. = client.read(&mut buffer).unwrap_or(0) {
            sent.extend_from_slice(&buffer[..count]);
            // The value travels in a probe, in the transaction that is too large, and then in the put.
            if !has_written && sent.windows(MARK.len()).filter(|it| *it == MARK).count() == 3 {
                tool.succeed("put /a/z concurrent", "");
                has_written = true;
            }
            upstream.write_all(&buffer[..count])?;
        }
        upstream.shutdown(Shutdown::Both)
    };
    let output = thread::scope(|scope| {
        scope.spawn(relay);
        run_to_completion(
            &mut etcdctl(&address, "import"),
            &format!("{input}\n"),
            LIMIT,
        )
    });
    assert!(
        output.stderr.contains("skipped 1 key with another value"),
        "{output:?}"
    );
    assert_eq!(tool.succeed("get /a/z", ""), "/a/z\nconcurrent\n");
}
