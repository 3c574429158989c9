//! Ties the consent to a restore or a recovery to the preview that the operator has seen.
//!
//! A preview has a token, as the plan of `etcdctl undo` has: the revision that the cluster would go on with, and a
//! fingerprint of the source and of the cluster's condition. `--confirm` gives that token. `--yes` stands for the tokens
//! that previews have left in the directory, and for anything without a known [`Loss`] if they have left none.

use std::path::{Path, PathBuf};
use std::{fmt, fs};

use serde::Serialize;

use super::digest::fingerprint;

/// The digits of a token's fingerprint. They guard against mistakes, not against an attacker.
const TOKEN_DIGITS: usize = 8;

pub(super) enum Consent {
    None,
    Yes,
    Token(String),
}

/// A loss of writes that the operator is unlikely to mean. It needs a preview.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub(super) enum Loss {
    RepeatedRestore,
    WritesInBackup,
}

impl fmt::Display for Loss {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::RepeatedRestore => {
                "this restore has been carried out already, and another one would discard the writes since"
            }
            Self::WritesInBackup => {
                "the backup has writes that this recovery would lose, and that --restore would keep"
            }
        })
    }
}

pub(super) fn token(revision: i64, subject: impl Serialize) -> String {
    format!("{revision}-{}", &fingerprint(subject)[..TOKEN_DIGITS])
}

/// Returns whether to carry out the plan with this `token`, or why the consent does not cover it.
pub(super) fn decide(
    consent: &Consent,
    token: &str,
    previews: &[String],
    loss: Option<Loss>,
) -> Result<bool, String> {
    let seen = match consent {
        Consent::None => return Ok(false),
        Consent::Yes => previews,
        Consent::Token(given) => std::slice::from_ref(given),
    };
    if seen.iter().any(|it| it == token) || seen.is_empty() && loss.is_none() {
        return Ok(true);
    }
    let parts = |token: &str| {
        token
            .split_once('-')
            .map(|it| (it.0.to_owned(), it.1.to_owned()))
            .unwrap_or_default()
    };
    let (revision, subject) = parts(token);
    let reason = match seen.iter().map(|it| parts(it)).rfind(|it| it.1 == subject) {
        _ if let Some(loss) = loss => loss.to_string(),
        Some((shown, _)) => format!("the preview has shown revision {shown}, but now it would be {revision}"),
        None => "this is not what the preview has shown: the source, the options or the cluster have changed".to_owned(),
    };
    Err(format!(
        "{reason}\nThe data is unchanged. Run the command without --yes or --confirm, and look at the new preview."
    ))
}

/// The tokens of one task's previews since it was last carried out.
pub(super) struct Previews(PathBuf);

impl Previews {
    pub(super) fn of(directory: &Path, task: &str) -> Self {
        Self(directory.join(format!(".previewed-{task}")))
    }

    pub(super) fn read(&self) -> Vec<String> {
        fs::read_to_string(&self.0)
            .unwrap_or_default()
            .split_whitespace()
            .map(str::to_owned)
            .collect()
    }

    pub(super) fn add(&self, token: &str) -> std::io::Result<()> {
        fs::write(
            &self.0,
            [&self.read().join(" "), token].join(" ").trim_start(),
        )
    }

    pub(super) fn clear(&self) {
        let _ = fs::remove_file(&self.0);
    }
}

#[cfg(test)]
mod tests {
    use super::{Consent, Loss, decide};

    #[test]
    fn consent_holds_only_for_what_was_shown() {
        let given = |token: &str| Consent::Token(token.to_owned());
        for (consent, previews, is_repetition, expected) in [
            (Consent::None, "5-aa", true, "Ok(false)"),
            (Consent::Yes, "", false, "Ok(true)"),
            (Consent::Yes, "5-aa 9-bb", false, "Ok(true)"),
            (Consent::Yes, "5-aa", true, "Ok(true)"),
            (Consent::Yes, "", true, "carried out already"),
            (Consent::Yes, "5-bb", true, "carried out already"),
            (Consent::Yes, "5-bb", false, "not what the preview"),
            (
                Consent::Yes,
                "4-aa",
                false,
                "shown revision 4, but now it would be 5",
            ),
            (given("5-aa"), "9-bb", true, "Ok(true)"),
            (given("5-bb"), "5-aa", false, "not what the preview"),
            (given(""), "", false, "not what the preview"),
        ] {
            let tokens = Vec::from_iter(previews.split_whitespace().map(str::to_owned));
            let loss = is_repetition.then_some(Loss::RepeatedRestore);
            let decision = format!("{:?}", decide(&consent, "5-aa", &tokens, loss));
            assert!(
                decision.contains(expected),
                "{previews} {is_repetition}: {decision}"
            );
        }
    }
}
