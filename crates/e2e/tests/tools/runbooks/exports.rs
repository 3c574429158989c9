//! Only the file of a whole export can be imported, also if it was made through a terminal.

use std::io::Read as _;
use std::process::{Child, Stdio};

use kvorum_e2e::grpc::LIMIT;
use kvorum_e2e::process::{ProcessOutput, run_to_completion};
use kvorum_e2e::server::SingleMemberServer;
use kvorum_e2e::terminal::TerminalProcess;

use crate::runbooks::tools::{etcdctl, run, start_kvorum, succeed};

fn import_copy(server: &SingleMemberServer, text: &str) -> ProcessOutput {
    let mut import = etcdctl(
        &server.endpoint(),
        "import --prefix /a/ --dest-prefix /copy/",
    );
    run_to_completion(&mut import, text, LIMIT)
}

/// Each line has 1,024 bytes, so a pipe or a disk that takes whole blocks would stop at the end of one.
fn start_with_keys(count: usize) -> (SingleMemberServer, String) {
    let line = |key| {
        format!(
            "{{\"key\":\"/a/{key:04}\",\"value\":\"{}\"}}\n",
            "v".repeat(995)
        )
    };
    let (server, lines) = (start_kvorum(&[]), String::from_iter((0..count).map(line)));
    assert_eq!(lines.len(), count * 1024);
    let imported = run_to_completion(&mut etcdctl(&server.endpoint(), "import"), &lines, LIMIT);
    assert_eq!(imported.code, Some(0), "{imported:?}");
    (server, lines)
}

#[test]
fn file_of_a_failed_or_killed_export_is_refused() {
    let (server, lines) = start_with_keys(2000);
    let tool = |words: &str| etcdctl(&server.endpoint(), words);
    assert!(succeed(&mut tool("export /a/")) == lines);
    // The pipe holds the export up while `disturb` runs.
    let disturbed = |disturb: &dyn Fn(&mut Child)| {
        let mut export = tool("export /a/")
            .stdout(Stdio::piped())
            .spawn()
            .expect("it starts");
        let (mut pipe, mut text) = (export.stdout.take().expect("a pipe"), String::new());
        (pipe.by_ref().take(20_000).read_to_string(&mut text)).expect("the first lines");
        disturb(&mut export);
        pipe.read_to_string(&mut text).expect("the other lines");
        assert!(!export.wait().expect("it ends").success());
        text
    };
    let killed = disturbed(&|export| export.kill().expect("it runs"));
    let compacted = disturbed(&|_| {
        let json = succeed(&mut tool("put other 1 -w json"));
        let json: serde_json::Value = serde_json::from_str(&json).expect("JSON");
        succeed(&mut tool(&format!(
            "compaction {}",
            json["header"]["revision"]
        )));
    });
    let never_begun = run(&mut tool("export /a/ --at 1")).stdout;
    let file = server.data_directory().with_file_name("full.jsonl");
    let mut limited = std::process::Command::new("bash");
    limited
        .args(["-c", r#"ulimit -f 5; exec "$@" >"$0""#])
        .arg(&file);
    let export = tool("export /a/");
    assert_eq!(
        run(limited.arg(export.get_program()).args(export.get_args())).code,
        Some(1)
    );
    let out_of_space = std::fs::read_to_string(file).expect("the file");

    for text in [killed, compacted, never_begun, out_of_space] {
        let refused = import_copy(&server, &text);
        assert!(
            refused.code == Some(1) && refused.stderr.contains("incomplete"),
            "{refused:?}"
        );
    }
    assert_eq!(succeed(&mut tool("export /copy/")), "");
    assert!(import_copy(&server, "").stderr.contains("is empty"));
    // Lines that someone has picked are a whole input.
    assert_eq!(
        import_copy(&server, &lines[..3 * 1024]).stdout,
        "Wrote 3 keys.\n"
    );
}

#[test]
fn export_through_a_terminal_can_be_imported() {
    let (server, _) = start_with_keys(20);
    for words in ["user add root:secret", "auth enable"] {
        succeed(&mut etcdctl(&server.endpoint(), words));
    }
    let export = etcdctl(
        &server.endpoint(),
        "--dial-timeout=1m --user root export /a/",
    );
    let mut export = TerminalProcess::spawn(export, None);
    assert!(export.read_until(|output| output.contains("Password: ")));
    export.type_line("secret");
    let (status, file) = export.finish();
    assert!(status.success(), "{file}");
    succeed(&mut etcdctl(
        &server.endpoint(),
        "--dial-timeout=1m --user root:secret auth disable",
    ));
    let imported = import_copy(&server, &file);
    assert_eq!(imported.stdout, "Wrote 20 keys.\n", "{imported:?}");
}
