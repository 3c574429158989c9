//! Certificate policies (RFC 5280, section 6.1).
//!
//! etcd asks for no particular policy, so policies matter only if a CA requires an explicit one. Then some
//! policy has to lead from the root to the leaf. That depends only on the deepest level of the RFC's policy
//! tree, so no tree is built.

use std::collections::{BTreeMap, BTreeSet};

/// The identifier 2.5.29.32.0, which stands for all policies.
const ANY_POLICY: &[u8] = &[0x55, 0x1d, 0x20, 0];

/// The policy extensions of a certificate. Each number counts the certificates below it that are exempt.
#[derive(Clone, Debug, Default)]
pub(super) struct Policies {
    pub(super) asserted: BTreeSet<Vec<u8>>,
    /// Pairs of the issuer's policy and the subject's equivalent.
    pub(super) mappings: Vec<(Vec<u8>, Vec<u8>)>,
    pub(super) require_explicit: Option<u64>,
    pub(super) inhibit_mapping: Option<u64>,
    pub(super) inhibit_any: Option<u64>,
}

/// The policies that are valid so far, each with those that continue it in the next certificate.
type Level<'a> = BTreeMap<&'a [u8], Vec<&'a [u8]>>;

/// Whether a chain meets its policy constraints. `intermediates` are in order from the root, whose own
/// extensions do not count, and each says whether it is self-issued.
pub(super) fn are_satisfied<'a>(
    intermediates: impl Iterator<Item = (&'a Policies, bool)>,
    leaf: &'a Policies,
) -> bool {
    let mut level = Level::from([(ANY_POLICY, vec![ANY_POLICY])]);
    let [mut until_explicit, mut until_no_mapping, mut until_no_any] = [u64::MAX; 3];
    let mut all_have_policies = true;
    for (policies, is_self_issued) in intermediates {
        level = next_level(&level, policies, until_no_any > 0 || is_self_issued);
        all_have_policies &= !policies.asserted.is_empty();
        if until_no_mapping == 0 {
            level.retain(|valid, _| !policies.mappings.iter().any(|(from, _)| from == valid));
        } else if all_have_policies && !apply_mappings(&mut level, policies) {
            return false;
        }
        for (counter, limit) in [
            (&mut until_explicit, policies.require_explicit),
            (&mut until_no_mapping, policies.inhibit_mapping),
            (&mut until_no_any, policies.inhibit_any),
        ] {
            let left = counter.saturating_sub(u64::from(!is_self_issued));
            *counter = left.min(limit.unwrap_or(u64::MAX));
        }
    }
    let is_required = until_explicit <= 1 || leaf.require_explicit == Some(0);
    !is_required || !next_level(&level, leaf, until_no_any > 0).is_empty()
}

fn next_level<'a>(level: &Level<'a>, policies: &'a Policies, allows_any: bool) -> Level<'a> {
    let expected: BTreeSet<&[u8]> = level.values().flatten().copied().collect();
    let named = policies
        .asserted
        .iter()
        .map(Vec::as_slice)
        .filter(|policy| {
            *policy != ANY_POLICY && (expected.contains(policy) || expected.contains(ANY_POLICY))
        });
    let continues_all = allows_any && policies.asserted.contains(ANY_POLICY);
    let continued = expected.iter().copied().filter(|_| continues_all);
    named.chain(continued).map(|it| (it, vec![it])).collect()
}

/// Returns false if a mapping is invalid.
fn apply_mappings<'a>(level: &mut Level<'a>, policies: &'a Policies) -> bool {
    let mut mapped = Level::new();
    for (from, to) in &policies.mappings {
        if from == ANY_POLICY || to == ANY_POLICY {
            return false;
        }
        if level.contains_key(from.as_slice()) || level.contains_key(ANY_POLICY) {
            mapped.entry(from).or_default().push(to);
        }
    }
    level.append(&mut mapped);
    true
}

#[cfg(test)]
mod tests {
    use super::{ANY_POLICY, Policies, are_satisfied};

    fn asserting(policies: &[&[u8]]) -> Policies {
        Policies {
            asserted: policies.iter().map(|it| it.to_vec()).collect(),
            ..Policies::default()
        }
    }

    #[test]
    fn inhibited_mapping_ends_only_the_mapped_policy() {
        let upper = Policies {
            require_explicit: Some(0),
            inhibit_mapping: Some(0),
            ..asserting(&[b"a", b"b"])
        };
        let lower = Policies {
            mappings: vec![(b"a".to_vec(), b"c".to_vec())],
            ..asserting(&[b"a", b"b"])
        };
        for (policy, is_valid) in [(b"a", false), (b"b", true), (b"c", false)] {
            let (chain, leaf) = ([(&upper, false), (&lower, false)], asserting(&[policy]));
            assert_eq!(
                are_satisfied(chain.into_iter(), &leaf),
                is_valid,
                "{policy:?}"
            );
        }
    }

    #[test]
    fn invalid_mapping_counts_only_while_every_issuer_has_policies() {
        let lower = Policies {
            mappings: vec![(ANY_POLICY.to_vec(), b"a".to_vec())],
            ..asserting(&[b"a"])
        };
        for (upper, is_valid) in [(asserting(&[b"a"]), false), (asserting(&[]), true)] {
            let (chain, leaf) = ([(&upper, false), (&lower, false)], asserting(&[]));
            assert_eq!(are_satisfied(chain.into_iter(), &leaf), is_valid);
        }
    }
}
