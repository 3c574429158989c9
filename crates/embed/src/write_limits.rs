//! Finds the settings under which a member would start, and then refuse every write.
//!
//! `--kvorum-check` fails for them. A start only logs them, because a member has to run for its keys to be deleted.

use kvorum_config::{Config, Problem};
use kvorum_member::quota::Quota;
use kvorum_member::start::StoreSize;
use kvorum_runtime::MemberHandle;
use kvorum_runtime::memory::MemoryPlan;

/// The message in the log, and of a warning of the check.
pub(crate) const MESSAGE: &str = "a setting stops writes";

/// The header of a log entry leaves no room for a key and a value below this size.
const REQUEST_BYTES_MIN: u64 = 32;

/// The limits that leave no room for a write to a store of this size.
pub(crate) fn find_used_up_limits(config: &Config, store: StoreSize) -> Vec<Problem> {
    let mut problems = Vec::new();
    let (quota, stored) = (
        Quota::from_flag(config.quota_backend_bytes),
        store.stored_bytes,
    );
    if quota.is_used_up_by(stored) {
        let text = format!(
            "--quota-backend-bytes is {} bytes, and the store has {stored}, so the next put raises the alarm NOSPACE, \
             which stops the writes of all members",
            quota.reported_bytes()
        );
        problems.push(Problem::new(
            text,
            "raise the quota, or first delete keys and compact",
        ));
    }
    // The check does not run in the member's cgroup, so only the flag is proof.
    if let Some(limit) = config.kvorum_memory_limit
        && MemoryPlan::new(config).is_used_up_by(store.index_bytes)
    {
        let text = format!(
            "--kvorum-memory-limit is {limit} bytes, which the key index and the reserves use up"
        );
        problems.push(Problem::new(text, "raise it, or set it to auto"));
    }
    if config.max_request_bytes < REQUEST_BYTES_MIN {
        let text = format!(
            "--max-request-bytes is {}, which is too small for a put",
            config.max_request_bytes
        );
        problems.push(Problem::new(
            text,
            "give it in bytes, or remove it; 0 does not lift the limit",
        ));
    }
    if config.max_txn_ops == 0 {
        let text = "--max-txn-ops is 0, so every transaction that writes is refused";
        problems.push(Problem::new(
            text,
            "raise it, or remove it; 0 does not lift the limit",
        ));
    }
    problems
}

/// Logs them for a member that has caught up, which is when it knows its store. A member on trial takes no writes.
pub(crate) fn log_used_up_limits(config: &Config, member: &MemberHandle) {
    if member.is_on_trial() {
        return;
    }
    for problem in find_used_up_limits(config, StoreSize::of(&member.read_view())) {
        tracing::warn!(
            reason = problem.description,
            remedy = problem.remedy,
            "{MESSAGE}"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::{Config, StoreSize, find_used_up_limits};

    #[test]
    fn memory_limit_must_hold_the_key_index_twice() {
        let count = |limit, index_bytes| {
            let mut config = Config::defaults();
            config.kvorum_memory_limit = limit;
            let store = StoreSize {
                index_bytes,
                ..StoreSize::default()
            };
            find_used_up_limits(&config, store).len()
        };
        assert_eq!(count(Some(64 << 20), 20 << 20), 0);
        assert_eq!(count(Some(64 << 20), 30 << 20), 1);
        assert_eq!(count(Some(0), 30 << 20), 0);
        assert_eq!(count(None, 1 << 50), 0);
    }
}
