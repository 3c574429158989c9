//! Exact sizes by folder. The index knows the size of each change, so no value is read.

use bytes::Bytes;
use kvorum_mvcc::View;
use kvorum_proto::folders::{Folders, UsageTally};
use kvorum_proto::kvorumpb::{PrefixQuota, UsageRequest, UsageResponse, UsageRow};

use crate::span::{KeyInterval, KeySpanSet};

/// Adds up the `readable` keys of a request from its cursor on, until `is_step_over`. The response has no header.
pub fn usage_step(
    view: &View,
    readable: &KeySpanSet,
    request: &UsageRequest,
    mut is_step_over: impl FnMut() -> bool,
) -> UsageResponse {
    let folders = Folders::new(request.separator.clone(), request.depth);
    let remaining = readable
        .intersect(&KeyInterval::prefix(&request.prefix))
        .intersect(&KeyInterval::starting_at(&request.cursor));
    let (mut tally, mut whole_key) = (UsageTally::new(request.limit), Vec::new());
    for span in remaining.ranges() {
        for (key, changes) in view.kept_changes(&span.interval(), i64::MAX) {
            if is_step_over() {
                return tally.into_step(key.to_bytes());
            }
            let mut size = UsageRow::default();
            for (age, change) in changes.enumerate() {
                if age == 0 && !change.is_tombstone() {
                    (size.keys, size.live_bytes) = (1, change.quota_bytes());
                } else {
                    size.history_bytes += change.quota_bytes();
                }
            }
            whole_key.clear();
            for part in key.parts() {
                whole_key.extend_from_slice(part);
            }
            tally.add(folders.folder_of(&whole_key, request.prefix.len()), &size);
        }
    }
    tally.into_step(Bytes::new())
}

/// The limits that apply to any of `keys`. Whoever may read a key may know why it cannot be written.
pub fn quotas_concerning(mut quotas: Vec<PrefixQuota>, keys: &KeySpanSet) -> Vec<PrefixQuota> {
    quotas.retain(|quota| {
        !keys
            .intersect(&KeyInterval::prefix(&quota.prefix))
            .ranges()
            .is_empty()
    });
    quotas
}
