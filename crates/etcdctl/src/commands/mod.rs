//! The table of commands and flags: names, help texts, defaults.
//!
//! Help, parsing and environment variables are all derived from this table. Keep commands sorted by name:
//! help prints them in order.
//!
//! Source: v3.7.1 `etcdctl/ctlv3`. The hidden commands and flags are those of v3.4.23 and v3.5.37.

mod authentication;
mod concurrency;
mod diagnosis;
mod insight;
mod keys;
mod maintenance;
mod revisions;
mod selection;
mod statefulset;
mod transfer;
mod utility;

use std::pin::Pin;

use kvorum_cli::{CommandError, CommandSpec, ParsedArgs, ToolSpec};

use crate::flags::GLOBAL_FLAGS;

const KEYS: &str = "Key-value commands";
const MAINTENANCE: &str = "Cluster maintenance commands";
const CONCURRENCY: &str = "Concurrency commands";
const AUTHENTICATION: &str = "Authentication commands";
const UTILITY: &str = "Utility commands";

/// Runs a command.
pub(crate) type EtcdctlAction =
    fn(ParsedArgs) -> Pin<Box<dyn Future<Output = Result<(), CommandError>>>>;

pub(crate) static TOOL: ToolSpec<EtcdctlAction> = ToolSpec {
    root: CommandSpec {
        usage: "etcdctl",
        short: "A simple command line client for etcd3.",
        persistent: GLOBAL_FLAGS,
        children: &[
            maintenance::ALARM,
            authentication::AUTH,
            utility::CHECK,
            keys::COMPACTION,
            utility::COMPLETION,
            diagnosis::DASHBOARD,
            maintenance::DEFRAG,
            keys::DEL,
            revisions::DIFF,
            diagnosis::DOCTOR,
            maintenance::DOWNGRADE,
            insight::DU,
            concurrency::ELECT,
            maintenance::ENDPOINT,
            transfer::EXPORT,
            keys::GET,
            utility::HELP,
            insight::HISTORY,
            transfer::IMPORT,
            keys::LEASE,
            concurrency::LOCK,
            utility::MAKE_MIRROR,
            maintenance::MEMBER,
            maintenance::MIGRATE,
            maintenance::MOVE_LEADER,
            utility::OPTIONS,
            keys::PUT,
            authentication::ROLE,
            maintenance::SNAPSHOT,
            statefulset::STATEFULSET,
            diagnosis::STATUS,
            insight::TOP,
            keys::TXN,
            revisions::UNDO,
            authentication::USER,
            utility::VERSION,
            keys::WATCH,
        ],
        ..CommandSpec::NONE
    },
    groups: &[KEYS, MAINTENANCE, CONCURRENCY, AUTHENTICATION, UTILITY],
    help_footer: "Use \"etcdctl options\" for a list of global command-line options (applies to all commands).\n",
    shows_description: true,
    lists_global_flags: false,
    repeats_errors: false,
};

#[cfg(test)]
mod tests {
    use kvorum_cli::line::{FlagValue, resolve_command};

    use super::*;

    fn split_words(text: &str) -> Vec<Vec<u8>> {
        text.split(' ')
            .filter(|word| !word.is_empty())
            .map(Vec::from)
            .collect()
    }

    fn assert_parses_to(text: &str, command: &str, arguments: &str, flag: &str, value: &FlagValue) {
        let found = resolve_command(&TOOL, &split_words(text)).expect(text);
        assert_eq!(found.command.name(), command, "{text}");
        let line = found.parse_args().expect(text);
        assert_eq!(line.arguments, split_words(arguments), "{text}");
        assert_eq!(line.flag_value(flag), *value, "{text}");
    }

    #[test]
    fn flag_that_etcd_lacks_is_refused_with_two_values() {
        for text in [
            "status --can-stop m1 --can-stop m2",
            "undo --prefix /a/ --prefix=/b/",
            "undo --all --to 1 --to 2",
            "get k --at 1 --at 2",
            "get k --from a --from b",
            "get k --chain a --chain b",
            "del k --if-lock a --if-lock b",
            "statefulset check --release a --release b",
        ] {
            let found = resolve_command(&TOOL, &split_words(text)).expect(text);
            let error = format!("{:?}", found.parse_args().expect_err(text));
            assert!(error.contains("is given twice"), "{text}: {error}");
        }
        let last = FlagValue::Bytes(b"2".to_vec());
        assert_parses_to("undo --to 9:00 --to 2 --confirm 3", "undo", "", "to", &last);
        let overridden = "statefulset prepare --data-dir 1 --data-dir 2";
        assert_parses_to(overridden, "prepare", "", "data-dir", &last);
        let last = FlagValue::Text("b".to_owned());
        assert_parses_to("get k --order a --order b", "get", "k", "order", &last);
        assert_parses_to("status --user a --user b", "status", "", "user", &last);
        assert_parses_to(
            "status --can-stop b --can-stop b",
            "status",
            "",
            "can-stop",
            &last,
        );
    }

    #[test]
    fn flags_parse_in_any_position_and_syntax() {
        let json = FlagValue::Text("json".to_owned());
        for text in [
            "get k -w json",
            "get -w json k",
            "-w json get k",
            "get -wjson k",
            "get -w=json k",
            "get --write-out=json k",
            "--write-out json ge k",
        ] {
            assert_parses_to(text, "get", "k", "write-out", &json);
        }
        assert_parses_to(
            "put -- -k -v",
            "put",
            "-k -v",
            "prev-kv",
            &FlagValue::Bool(false),
        );
        assert_parses_to(
            "get k --prefix=false",
            "get",
            "k",
            "prefix",
            &FlagValue::Bool(false),
        );
        assert_parses_to(
            "lease timeto 1 --keys",
            "timetolive",
            "1",
            "keys",
            &FlagValue::Bool(true),
        );
        let both = FlagValue::List(["a:1", "b:2", "c:3"].map(str::to_owned).to_vec());
        assert_parses_to(
            "--endpoints a:1,b:2 get --endpoints=c:3 k",
            "get",
            "k",
            "endpoints",
            &both,
        );
        assert_parses_to(
            "get --limit 0x10 k",
            "get",
            "k",
            "limit",
            &FlagValue::Int(16),
        );
    }

    #[test]
    fn unknown_command_is_rejected_with_suggestions() {
        let refused = |text: &str| {
            resolve_command(&TOOL, &split_words(text))
                .err()
                .map(|failure| format!("{failure:?}"))
        };
        assert!(refused("gett").is_some_and(|text| text.contains(r"Did you mean this?\n\tget\n")));
        assert!(refused("nonsense").is_some_and(|text| !text.contains("Did you mean")));
        // An ambiguous command prefix is rejected.
        assert!(refused("l").is_some());
        assert!(refused("pu").is_none());
    }
}
