//! Tests that run third-party v2 clients against our server.

use std::process::Command;

use kvorum_e2e::peers::{ServerUnderTest, client_sources_dir, third_party_file};
use kvorum_e2e::process::run_to_completion;
use kvorum_e2e::server::{SingleMemberServer, free_port};

use crate::v2::client::{TIMEOUT, start_kvorum_v2, start_v2_server};

#[test]
fn the_integration_suite_of_python_etcd_passes() {
    let Some(packages) =
        third_party_file("client-python-v2", "unpacked/usr/lib/python3/dist-packages")
    else {
        return;
    };
    let mut ports = [(); 7].map(|()| free_port().to_string());
    ports.sort();
    let mut command = Command::new("python3");
    command.env("PYTHONPATH", packages).env("no_proxy", "*");
    command
        .arg(client_sources_dir().join("python/v2_suite.py"))
        .args(ServerUnderTest::Kvorum.etcd_binary())
        .args(ports);
    let outcome = run_to_completion(&mut command, "", TIMEOUT);
    assert!(
        outcome.code == Some(0) && outcome.stderr.contains("Ran 17 tests"),
        "{}",
        outcome.stderr
    );
}

#[test]
fn official_v2_etcdctl_output_matches_etcd() {
    let Some((official, _)) = start_v2_server(ServerUnderTest::Official3423) else {
        return;
    };
    let (server, _) = start_kvorum_v2();
    let lines = "set /a 1,mk /a 2,update /a 3,set --swap-with-value 1 /a 4,-o extended get /a,mkdir /d,\
                 mk --in-order /d job,updatedir --ttl 900 /d,ls --recursive --sort -p,rmdir /d,rm -r /d,\
                 watch --after-index 4 /a,member list,cluster-health";
    for line in lines.split(',') {
        let output = |server: &SingleMemberServer| {
            let mut command = Command::new(third_party_file("etcd-3.4.23", "etcdctl").unwrap());
            command.env_clear().env("ETCDCTL_API", "2");
            command.args([
                "--timeout=60s",
                "--total-timeout=60s",
                "--endpoints",
                &server.endpoint(),
            ]);
            format!(
                "{:?}",
                run_to_completion(command.args(line.split(' ')), "", TIMEOUT)
            )
            .replace(&server.endpoint(), "URL")
        };
        assert_eq!(output(&server), output(&official), "{line}");
    }
}
