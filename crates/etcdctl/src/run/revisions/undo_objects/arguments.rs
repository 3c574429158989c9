//! The arguments of `undo --namespace` and `undo --crd`.

use kvorum_cli::failure::refuse;
use kvorum_cli::{CommandError, ParsedArgs};
use kvorum_client::UndoOptions;
use kvorum_kubernetes::Root;
use kvorum_kubernetes::undo::Target;

use crate::run::objects::listed_names;
use crate::run::revisions::past::{Moment, Past};
use crate::run::revisions::undo::{Confirmation, moment_to_revert_to, options_from_flags};

/// These select keys or changes in other ways.
const OTHER_FLAGS: [&str; 5] = ["all", "drop-leases", "only", "rev", "revision"];

pub(super) struct Arguments {
    pub(super) target: Target,
    pub(super) past: Past,
    /// The deletion is searched from here back.
    pub(super) moment: Moment,
    /// The keys in `--except`, in order.
    pub(super) excluded: Vec<Vec<u8>>,
    pub(super) confirmation: Option<Confirmation>,
    pub(super) options: UndoOptions,
}

pub(in crate::run::revisions) fn is_about_objects(line: &ParsedArgs) -> bool {
    ["namespace", "crd", "except"]
        .iter()
        .any(|it| line.is_flag_set(it))
}

impl Arguments {
    pub(super) fn parse(line: &ParsedArgs) -> Result<Self, CommandError> {
        let prefix = line.bytes_flag("prefix");
        let root = Root::of_prefix(&prefix);
        let target = match (
            &listed_names(line, "namespace")?[..],
            &listed_names(line, "crd")?[..],
        ) {
            ([name], []) => Target::namespace(root, name),
            ([], [name]) => Target::definition(root, name),
            ([], []) => return refuse("--except needs --namespace or --crd"),
            _ => return refuse("undo brings back one namespace or CRD at a time"),
        };
        let target = target.map_err(|error| CommandError::bad_arguments(error.to_string()))?;
        if let Some(flag) = OTHER_FLAGS.iter().find(|it| line.is_flag_set(it)) {
            return refuse(format!(
                "--{flag} cannot be combined with --namespace or --crd"
            ));
        }
        if !line.arguments.is_empty() {
            return refuse(
                "with --namespace or --crd, undo takes no key; a time with spaces needs quotes",
            );
        }
        if !target.root().as_bytes().starts_with(&prefix) {
            return refuse(
                "with --namespace or --crd, --prefix is the API server's --etcd-prefix, such as /registry",
            );
        }
        let mut excluded = Vec::from_iter(
            listed_names(line, "except")?
                .into_iter()
                .map(String::into_bytes),
        );
        excluded.sort();
        Ok(Self {
            target,
            past: Past::from_flags(line)?,
            moment: moment_to_revert_to(line)?.unwrap_or(Moment::Latest),
            excluded,
            confirmation: Confirmation::from_flags(line)?,
            options: options_from_flags(line)?,
        })
    }

    /// Whether `--confirm` allows the plan with these check digits. Without that flag, any plan may be printed.
    pub(super) fn confirms(&self, check: &str) -> bool {
        self.confirmation.as_ref().is_none_or(|it| it.allows(check))
    }
}
