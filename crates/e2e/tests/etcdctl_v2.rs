//! Our etcdctl in v2 mode and official etcdctl 3.4.23, each against its own official server.

use std::path::Path;
use std::process::Command;

use kvorum_e2e::grpc::LIMIT;
use kvorum_e2e::peers::{ServerUnderTest, kvorum_etcdctl_binary, third_party_file};
use kvorum_e2e::process::run_to_completion;
use kvorum_e2e::server::SingleMemberServer;

const SCRIPT: &str = "set /a 1; get a; get /none; get; set /a; mk /a 2; mk /d/é?% <&>; update /a 3; update /b 1
    set --swap-with-value 9 /a 4; set --swap-with-value 3 /a 4; mk --in-order /q job; mkdir /e; mkdir /e; setdir /f
    get /d; ls --sort -r -p; ls /a; -o json ls --sort -r; -o extended set /a 5; -o json set /a 6
    updatedir --ttl 900 /e; watch -r --after-index 3 /d; exec-watch /a; rm /d; rmdir /d; rm -r /d; rmdir /f
    rm --with-index 1 /a; rm /a; cluster-health; member list; member remove 12; member add x
    auth enable; user add root:r; user add ann:a; role add app; role add app; role grant --path /a* --rw app
    role revoke --path /a* --write app; role get app; role list; user grant --roles app ann; user get ann
    user list; auth enable; -u ann:a set /a 1; -u root:r set /a 1; -u ann:a get /a; -u root:r auth disable
    user revoke --roles app ann; user remove ann; role remove app; user get ann";

fn record_transcript(tool: &Path) -> Option<Vec<String>> {
    let server = SingleMemberServer::start(ServerUnderTest::Official3423, &["--enable-v2"])?;
    // Setting the cluster version consumes a v2 index.
    assert!(server.wait_for_log_line("enabled capabilities", LIMIT));
    let run_command = |words: &str| {
        let mut command = Command::new(tool);
        command.env_clear().env("ETCDCTL_API", "2").args([
            "-C",
            &server.endpoint(),
            "--timeout=60s",
            "--total-timeout=60s",
        ]);
        let outcome = run_to_completion(command.args(words.split_whitespace()), "", LIMIT);
        format!("{words}: {outcome:?}").replace(&server.endpoint(), "URL")
    };
    Some(SCRIPT.split([';', '\n']).map(run_command).collect())
}

#[test]
fn v2_mode_matches_official_output_and_exit_codes() {
    let Some(official) =
        third_party_file("etcd-3.4.23", "etcdctl").and_then(|tool| record_transcript(&tool))
    else {
        return;
    };
    let ours = record_transcript(&kvorum_etcdctl_binary()).expect("the same server");
    let differences: Vec<_> = official.iter().zip(&ours).filter(|(a, b)| a != b).collect();
    assert!(differences.is_empty(), "{differences:#?}");
}
