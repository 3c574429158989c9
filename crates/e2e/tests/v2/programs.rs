//! Third-party v2 clients.

use std::process::Command;

use kvorum_e2e::peers::{Subject, clients, peer};
use kvorum_e2e::process::run;
use kvorum_e2e::server::{Server, free_port};

use crate::client::{LIMIT, ours, start};

#[test]
fn the_integration_suite_of_python_etcd_passes() {
    let Some(packages) = peer("client-python-v2", "unpacked/usr/lib/python3/dist-packages") else {
        return;
    };
    let mut ports = [(); 7].map(|()| free_port().to_string());
    ports.sort();
    let mut command = Command::new("python3");
    command.env("PYTHONPATH", packages).env("no_proxy", "*");
    command
        .arg(clients().join("python/v2_suite.py"))
        .args(Subject::Kvorum.etcd())
        .args(ports);
    let outcome = run(&mut command, "", LIMIT);
    assert!(
        outcome.code == Some(0) && outcome.stderr.contains("Ran 17 tests"),
        "{}",
        outcome.stderr
    );
}

#[test]
fn etcdctl_3_4_in_v2_mode_prints_the_same() {
    let Some((official, _)) = start(Subject::Official3423) else {
        return;
    };
    let (server, _) = ours();
    let lines = "set /a 1,mk /a 2,update /a 3,set --swap-with-value 1 /a 4,-o extended get /a,mkdir /d,\
                 mk --in-order /d job,updatedir --ttl 900 /d,ls --recursive --sort -p,rmdir /d,rm -r /d,\
                 watch --after-index 4 /a,member list,cluster-health";
    for line in lines.split(',') {
        let output = |server: &Server| {
            let mut command = Command::new(peer("etcd-3.4.23", "etcdctl").unwrap());
            command.env_clear().env("ETCDCTL_API", "2");
            command.args([
                "--timeout=60s",
                "--total-timeout=60s",
                "--endpoints",
                &server.endpoint(),
            ]);
            format!("{:?}", run(command.args(line.split(' ')), "", LIMIT))
                .replace(&server.endpoint(), "URL")
        };
        assert_eq!(output(&server), output(&official), "{line}");
    }
}
