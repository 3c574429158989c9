//! Tests that Kvorum trusts the certificates that etcd trusts, reads the same files, and explains refusals.

mod differential;
mod files;
mod handshakes;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use kvorum_e2e::peers::{ServerUnderTest, kvorum_etcdctl_binary};
use kvorum_e2e::process::{ProcessOutput, run_to_completion};
use kvorum_e2e::server::{SingleMemberServer, create_temp_dir};
use kvorum_e2e::warnings::{self, causes};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Defines `cert NAME ISSUER EXTENSION...`, which writes `NAME.pem`, and `NAME.key` unless it exists. Then
/// creates the CA `ca` and the certificate `server`.
const PRELUDE: &str = r#"
set -e
printf '[req]\ndistinguished_name=dn\n[dn]\n' > req.cnf
cert() {
  local name=$1 issuer=$2 options=(); shift 2
  for extension; do options+=(-addext "$extension"); done
  [ "$issuer" = "$name" ] || options+=(-CA "$issuer.pem" -CAkey "$issuer.key")
  [ -f "$name.key" ] || openssl ecparam -genkey -name prime256v1 -out "$name.key"
  openssl req -config req.cnf -x509 -key "$name.key" -subj "${subject:-/CN=$name}" -out "$name.pem" "${options[@]}"
}
CA=basicConstraints=critical,CA:TRUE LOCAL=subjectAltName=IP:127.0.0.1
[ -f ca.pem ] || { cert ca ca $CA; cert server ca $LOCAL; }
"#;

/// A directory of certificates that OpenSSL has made.
struct Files(PathBuf);

impl Files {
    fn new(script: &str) -> Self {
        warnings::allow(causes::EXPIRING_CERTIFICATE);
        let files = Self(create_temp_dir());
        files.change(script);
        files
    }

    fn change(&self, script: &str) {
        let outcome = self.run(Path::new("bash"), &["-c", &format!("{PRELUDE}{script}")]);
        assert_eq!(outcome.code, Some(0), "{outcome:?}");
    }

    fn run(&self, program: &Path, arguments: &[&str]) -> ProcessOutput {
        run_to_completion(
            Command::new(program).current_dir(&self.0).args(arguments),
            "",
            TIMEOUT,
        )
    }

    /// Splits flags at white space. `{}` stands for the directory.
    fn flags(&self, line: &str) -> Vec<String> {
        let directory = self.0.display().to_string();
        line.split_whitespace()
            .map(|it| it.replace("{}", &directory))
            .collect()
    }

    /// Starts a member with the certificate `server`.
    fn serve(&self, subject: ServerUnderTest, flags: &str) -> Option<SingleMemberServer> {
        let flags = self.flags(&format!(
            "--cert-file={{}}/server.pem --key-file={{}}/server.key {flags}"
        ));
        SingleMemberServer::start_with_tls(
            subject,
            &Vec::from_iter(flags.iter().map(String::as_str)),
        )
    }

    fn etcdctl(&self, endpoint: &str, line: &str) -> ProcessOutput {
        let line =
            format!("--endpoints={endpoint} --dial-timeout=30s --command-timeout=30s {line}");
        self.run(
            &kvorum_etcdctl_binary(),
            &Vec::from_iter(line.split_whitespace()),
        )
    }

    /// Whether the server answers a client with the certificate `name`.
    fn is_accepted(&self, server: &SingleMemberServer, name: &str) -> bool {
        let line = format!(
            "-sf --cacert ca.pem --cert {name}.pem --key {name}.key {}/version",
            server.endpoint()
        );
        self.run(Path::new("curl"), &Vec::from_iter(line.split_whitespace()))
            .code
            == Some(0)
    }
}

impl Drop for Files {
    fn drop(&mut self) {
        drop(fs::remove_dir_all(&self.0));
    }
}

#[track_caller]
fn assert_succeeds(outcome: &ProcessOutput) {
    assert_eq!(outcome.code, Some(0), "{outcome:?}");
}
