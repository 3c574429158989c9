//! Tests that the flags in the help texts of official releases are accepted, and that old names take effect.

use std::path::Path;
use std::process::Command;

use kvorum_e2e::grpc::{RawGrpcConnection, block_on};
use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::process::{BackgroundProcess, run_to_completion};
use kvorum_e2e::server::{SingleMemberServer, free_port};
use kvorum_proto::etcdserverpb::watch_request::RequestUnion;
use kvorum_proto::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};

use crate::preflight::report::{Report, Scratch, TIMEOUT, check_command};

/// Values for flags whose help shows no default, or one that is not a valid value.
const OTHER_VALUES: [&str; 3] = ["1s", "true", "1"];

/// Returns each flag in the release's help with a value that the release accepts: its default, if possible.
fn flags_in_help(etcd: &Path) -> Vec<(String, String)> {
    let help = run_to_completion(Command::new(etcd).env_clear().arg("--help"), "", TIMEOUT).stdout;
    let lines = help
        .lines()
        .filter_map(|line| line.trim().strip_prefix("--"));
    let mut flags: Vec<(&str, Vec<&str>)> = lines
        .map(|line| match line.split_once(' ') {
            Some((name, default)) => (
                name,
                [&[default.trim_matches('\'')], &OTHER_VALUES[..]].concat(),
            ),
            None => (line, OTHER_VALUES.to_vec()),
        })
        .collect();
    loop {
        let arguments = flags
            .iter()
            .map(|(name, values)| format!("--{name}={}", values[0]));
        let mut command = Command::new(etcd);
        let output = run_to_completion(
            command.env_clear().args(arguments).arg("--version"),
            "",
            TIMEOUT,
        );
        if output.code == Some(0) {
            let chosen = flags
                .iter()
                .map(|(name, values)| ((*name).to_owned(), values[0].to_owned()));
            return chosen.collect();
        }
        let refused = flags
            .iter_mut()
            .find(|(name, _)| output.stderr.contains(&format!(" -{name}: ")));
        refused
            .unwrap_or_else(|| panic!("{}", output.stderr))
            .1
            .remove(0);
    }
}

/// Writes a flag's value for a configuration file, where durations are nanoseconds.
fn yaml_value(value: &str) -> String {
    let units = [
        ("ms", 1_000_000),
        ("s", 1_000_000_000),
        ("m", 60_000_000_000),
    ];
    let nanoseconds = units
        .iter()
        .find_map(|(unit, size)| Some(value.strip_suffix(unit)?.parse::<u64>().ok()? * size));
    nanoseconds.map_or_else(|| value.to_owned(), |number| number.to_string())
}

#[test]
fn every_flag_in_the_official_help_texts_is_accepted() {
    use ServerUnderTest::{Official351, Official3423, Official3536, Official3614};
    for subject in [Official3423, Official351, Official3536, Official3614] {
        let Some(etcd) = subject.etcd_binary() else {
            continue;
        };
        let flags = flags_in_help(&etcd);
        assert!(flags.len() > 75, "{subject:?}: {flags:?}");
        let scratch = Scratch::new();
        let mut as_flags = check_command(&scratch.0, "");
        let mut as_variables = check_command(&scratch.0, "");
        let mut keys = "name: a\n".to_owned();
        for (name, value) in &flags {
            as_flags.arg(format!("--{name}={value}"));
            if !value.is_empty() {
                as_variables.env(
                    format!("ETCD_{}", name.to_uppercase().replace('-', "_")),
                    value,
                );
            }
            // The keys of other flags may be nested, which the help does not show.
            if name.starts_with("experimental-") || name == "debug" {
                keys += &format!("{name}: {}\n", yaml_value(value));
            }
        }
        scratch.write("etcd.yaml", &keys);
        for mut command in [
            as_flags,
            as_variables,
            check_command(&scratch.0, "--config-file etcd.yaml"),
        ] {
            let report = Report::run(&mut command);
            report.assert_exactly(&[]);
            for text in ["unrecognized", "ignoring a setting", "ignoring the invalid"] {
                assert!(!report.text.contains(text), "{subject:?}: {}", report.text);
            }
        }
    }
}

async fn wait_for_progress_notification(port: u16) {
    let connection = RawGrpcConnection::open(port).await.expect("a connection");
    let create = WatchCreateRequest {
        key: "k".into(),
        progress_notify: true,
        ..WatchCreateRequest::default()
    };
    let request_union = Some(RequestUnion::CreateRequest(create));
    let request = WatchRequest { request_union };
    let mut stream = connection
        .open_stream("etcdserverpb.Watch/Watch", &request)
        .await
        .expect("a stream");
    for is_first in [true, false] {
        let response: Option<WatchResponse> = stream.next().await.expect("a response");
        assert_eq!(response.map(|response| response.created), Some(is_first));
    }
}

#[test]
fn old_name_takes_effect_on_a_running_member_with_one_warning() {
    const NAME: &str = "experimental-watch-progress-notify-interval";
    for source in ["flag", "variable", "key"] {
        let Some(server) = SingleMemberServer::new_unstarted(ServerUnderTest::Kvorum, &[]) else {
            return;
        };
        let (scratch, port) = (Scratch::new(), free_port());
        let mut command = server.launch_command(port);
        match source {
            "flag" => command.arg(format!("--{NAME}=200ms")),
            "variable" => command.env("ETCD_EXPERIMENTAL_WATCH_PROGRESS_NOTIFY_INTERVAL", "200ms"),
            _ => {
                let text = format!(
                    "{NAME}: 200000000\nlisten-peer-urls: http://127.0.0.1:0\n\
                     listen-client-urls: http://127.0.0.1:{port}\nadvertise-client-urls: http://127.0.0.1:{port}\n"
                );
                scratch.write("etcd.yaml", &text);
                command
                    .arg("--config-file")
                    .arg(scratch.0.join("etcd.yaml"))
            }
        };
        let mut process = BackgroundProcess::spawn(&mut command);
        let ready = process.wait_for_output_line("ready to serve client requests", 0, TIMEOUT);
        assert!(ready.is_some(), "{source}: {:?}", process.output_lines());
        block_on(wait_for_progress_notification(port));
        let is_warning = |line: &&String| {
            line.contains("\"warn\"") && line.to_lowercase().contains("experimental")
        };
        assert_eq!(
            process.output_lines().iter().filter(is_warning).count(),
            1,
            "{source}"
        );
        process.kill();
    }
}
