//! The flags of `history` that need the times and users that members record.

use chrono::{DateTime, FixedOffset};
use kvorum_cli::{CommandError, ParsedArgs, input};
use kvorum_proto::kvorumpb::Change;

use crate::run::insight::times::{Dating, ask_all_members};
use crate::run::moments::parse_typed_time;
use crate::settings::GlobalSettings;

/// The changes that the user wants to see.
#[derive(Default)]
pub(super) struct Filter {
    pub(super) only_deletes: bool,
    since: Option<Dating>,
    user: Option<String>,
}

impl Filter {
    pub(super) async fn from_flags(
        line: &ParsedArgs,
        settings: &GlobalSettings,
    ) -> Result<Self, CommandError> {
        let since = match line.is_flag_set("since") {
            true => Some(ask_all_members(settings, parse_since(&line.bytes_flag("since"))?).await?),
            false => None,
        };
        Ok(Self {
            only_deletes: line.bool_flag("deletes"),
            since,
            user: line.is_flag_set("by").then(|| line.string_flag("by")),
        })
    }

    pub(super) fn needs_authors(&self) -> bool {
        self.since.is_some() || self.user.is_some()
    }

    pub(super) fn accepts(&self, change: &Change) -> bool {
        let user = change.author.as_ref().map(|it| &it.user);
        (change.deletes > 0 || !self.only_deletes)
            && (self.user.is_none() || user == self.user.as_ref())
    }

    /// Whether the members know too little of this change. They know no more of older ones.
    pub(super) fn cannot_judge(&self, change: &Change) -> bool {
        let may_be_old = self
            .since
            .as_ref()
            .is_some_and(|it| change.revision <= it.bounds.max);
        let lacks_user = self.user.is_some() && change.author.is_none();
        (may_be_old || lacks_user) && !self.is_too_old(change)
    }

    pub(super) fn is_too_old(&self, change: &Change) -> bool {
        self.since
            .as_ref()
            .is_some_and(|it| change.revision <= it.bounds.min)
    }

    pub(super) fn explain_unjudged(&self, revision: i64) -> String {
        let causes = match &self.since {
            Some(since) if revision <= since.bounds.max => since.causes.join("\n"),
            _ => "It tells only root, and only of recent changes.".to_owned(),
        };
        format!(
            "the member does not tell the time or user of revisions up to\n{revision}.\n{causes}\n\
             To list them, use --rev {revision} without that filter."
        )
    }
}

/// Also takes a bare duration, as `docker logs` and `kubectl logs` do.
pub(super) fn parse_since(text: &[u8]) -> Result<DateTime<FixedOffset>, CommandError> {
    parse_typed_time(text)
        .or_else(|error| parse_typed_time(&[text, b" ago"].concat()).map_err(|_| error))
}

/// `--user` is also the global flag that logs in. It names an author if it has no password and something else logs in.
pub(crate) fn with_author_flag(arguments: &[Vec<u8>]) -> Vec<Vec<u8>> {
    let flags = &arguments[..arguments
        .iter()
        .position(|it| it == b"--")
        .unwrap_or(arguments.len())];
    let values_of = |name: &'static [u8]| {
        flags
            .iter()
            .enumerate()
            .filter_map(move |(at, word)| match word.strip_prefix(name)? {
                [] => Some((at, &flags.get(at + 1)?[..])),
                rest => Some((at, rest.strip_prefix(b"=")?)),
            })
    };
    let has_variable = |name| !input::env_var(name).is_empty();
    let has_certificate = values_of(b"--cert").next().is_some() || has_variable("ETCDCTL_CERT");
    let has_password =
        values_of(b"--password").next().is_some() || has_variable("ETCDCTL_PASSWORD");
    let has_other_login = values_of(b"--user").count() > 1
        || has_variable("ETCDCTL_USER")
        || (has_certificate && !has_password);
    let mut arguments = arguments.to_vec();
    if let Some((at, _)) =
        values_of(b"--user").rfind(|(_, value)| has_other_login && !value.contains(&b':'))
    {
        arguments[at].splice(.."--user".len(), *b"--by");
    }
    arguments
}
