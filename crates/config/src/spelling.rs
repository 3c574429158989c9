//! Fuzzy matching of misspelled setting names: `data_dir`, `DATA-DIR`, `datadir`, `data-dri`.

/// Minimum length of a setting name for prefix matches. Shorter names could be a prefix of another name by
/// chance.
const WORD_LETTERS_MIN: usize = 6;

/// Returns the most similar known setting name, if any is close enough. Ties go to the first.
pub(super) fn closest_name<'a>(
    name: &str,
    known: impl Iterator<Item = &'a str>,
) -> Option<&'a str> {
    let written = lowercase_alphanumerics(name);
    // Suggest a name only if at most a third of the characters differ.
    let allowed = (written.chars().count() / 3).max(1);
    let distance = |known: &str| {
        let known = lowercase_alphanumerics(known);
        // A spelled-out name, such as `data-directory` for `data-dir`, counts as one edit.
        let is_longer = known.len() >= WORD_LETTERS_MIN && written.starts_with(&known);
        if is_longer {
            Some(1)
        } else {
            edit_distance(&written, &known, allowed)
        }
    };
    known
        .filter_map(|known| Some((distance(known)?, known)))
        .min_by_key(|(distance, _)| *distance)
        .map(|(_, known)| known)
}

pub(super) fn eq_ignoring_case_and_separators(one: &str, other: &str) -> bool {
    lowercase_alphanumerics(one) == lowercase_alphanumerics(other)
}

pub(super) fn lowercase_alphanumerics(name: &str) -> String {
    name.chars()
        .filter(|letter| letter.is_alphanumeric())
        .flat_map(char::to_lowercase)
        .collect()
}

/// A typo is one missing, extra, wrong or transposed letter. Both names are results of [`lowercase_alphanumerics`].
pub(super) fn is_within_typos(one: &str, other: &str, count: usize) -> bool {
    edit_distance(one, other, count).is_some()
}

/// The edit distance between two names, if it is at most `allowed`. Counts insertions, deletions, substitutions and
/// transpositions.
fn edit_distance(from: &str, to: &str, allowed: usize) -> Option<usize> {
    if from.chars().count().abs_diff(to.chars().count()) > allowed {
        return None;
    }
    Some(strsim::osa_distance(from, to)).filter(|distance| *distance <= allowed)
}

#[cfg(test)]
mod tests {
    use super::{closest_name, eq_ignoring_case_and_separators, is_within_typos};

    #[test]
    fn misspelled_setting_gets_closest_known_name_suggested() {
        let known = ["name", "data-dir", "wal-dir", "initial-cluster-token"];
        for (written, expected) in [
            ("data_dir", Some("data-dir")),
            ("dataDir", Some("data-dir")),
            ("data-dri", Some("data-dir")),
            ("data-directory", Some("data-dir")),
            ("initial-cluster-tokn", Some("initial-cluster-token")),
            ("nmae", Some("name")),
            ("x", None),
            ("storage", None),
        ] {
            assert_eq!(
                closest_name(written, known.into_iter()),
                expected,
                "{written:?}"
            );
        }
    }

    #[test]
    fn variable_names_match_despite_case_separators_or_one_typo() {
        assert!(eq_ignoring_case_and_separators(
            "ETCD_data-dir",
            "ETCD_DATA_DIR"
        ));
        assert!(!eq_ignoring_case_and_separators(
            "ETCD_DATA_DRI",
            "ETCD_DATA_DIR"
        ));
        assert!(is_within_typos("etcddatadri", "etcddatadir", 1));
        assert!(!is_within_typos("etcdbasedir", "etcddatadir", 1));
    }
}
