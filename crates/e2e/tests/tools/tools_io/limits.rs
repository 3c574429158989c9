//! Tests that input beyond its limit is refused, with the limit in the message.

use std::fs::File;

use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::server::SingleMemberServer;

use super::{ScratchDir, etcdctl_command, lossy_string};

#[test]
fn oversized_input_is_refused_with_its_limit() {
    let Some(server) = SingleMemberServer::start(ServerUnderTest::Kvorum, &[]) else {
        return;
    };
    let scratch = ScratchDir::new();
    let path = scratch.join("zeros");
    File::create(&path).unwrap().set_len(80 << 20).unwrap();
    let run = |arguments: &str, variables: &[(&str, &str)]| {
        let arguments = arguments.replace("FILE", path.to_str().unwrap());
        let words = Vec::from_iter(arguments.split(' ').map(str::as_bytes));
        let mut command = etcdctl_command(&server.endpoint(), &words);
        command.envs(variables.iter().copied());
        let output = command.stdin(File::open(&path).unwrap()).output().unwrap();
        assert!(!output.status.success(), "{arguments}");
        lossy_string(&output.stderr[..output.stderr.len().min(1000)])
    };
    for (arguments, mebibytes) in [
        ("put key", 64),
        ("txn", 64),
        ("watch --interactive", 8),
        ("user add alice --interactive=false", 8),
        ("get key --user alice", 8),
        ("get key --cacert FILE", 16),
        ("get key --cert FILE --key FILE", 16),
    ] {
        let error = run(arguments, &[]);
        let expected = format!("it is larger than {mebibytes} MiB");
        assert!(error.contains(&expected), "{arguments}: {error}");
    }
    // A larger request limit raises that of the input.
    for error in [
        run("put key --max-request-bytes 12582912", &[]),
        run("put key", &[("ETCDCTL_MAX_REQUEST_BYTES", "12582912")]),
    ] {
        assert!(error.contains("it is larger than 72 MiB"), "{error}");
    }
}
