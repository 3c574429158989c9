//! Proptest strategies for hub actions.

use bytes::Bytes;
use kvorum_proto::etcdserverpb::WatchCreateRequest;
use proptest::collection::vec;
use proptest::prelude::{Just, Strategy, any, prop_oneof};

use super::harness::WriteOp;

const KEYS: [&str; 6] = ["a", "b", "ba", "c", "d", "e"];
/// Maximum number of concurrently open streams.
pub(super) const STREAMS: u64 = 3;

#[derive(Clone, Debug)]
pub(super) enum HubAction {
    Open {
        stream: u64,
        window: usize,
        requires_leader: bool,
    },
    Close {
        stream: u64,
    },
    Create {
        stream: u64,
        request: WatchCreateRequest,
        start_back: i64,
    },
    Cancel {
        stream: u64,
        watch_id: i64,
    },
    Progress {
        stream: u64,
    },
    Read {
        stream: u64,
        messages: usize,
    },
    Change {
        changes: Vec<WriteOp>,
        notify_hub: bool,
    },
    Compact {
        back: i64,
    },
    Poll {
        budget: usize,
    },
    Time {
        seconds: u64,
    },
    Leader {
        has_leader: bool,
    },
}

pub(super) fn action_strategy() -> impl Strategy<Value = HubAction> {
    let stream = 0..STREAMS;
    prop_oneof![
        2 => (stream.clone(), 1..6_usize, any::<bool>()).prop_map(
            |(stream, window, requires_leader)| HubAction::Open { stream, window, requires_leader }
        ),
        1 => stream.clone().prop_map(|stream| HubAction::Close { stream }),
        5 => (stream.clone(), create_request_strategy(), -3..12_i64).prop_map(
            |(stream, request, start_back)| HubAction::Create { stream, request, start_back }
        ),
        2 => (stream.clone(), 0..5_i64)
            .prop_map(|(stream, watch_id)| HubAction::Cancel { stream, watch_id }),
        3 => stream.clone().prop_map(|stream| HubAction::Progress { stream }),
        6 => (stream, 1..8_usize).prop_map(|(stream, messages)| HubAction::Read { stream, messages }),
        12 => (vec(write_op_strategy(), 1..4), prop_oneof![9 => Just(true), 1 => Just(false)])
            .prop_map(|(changes, notify_hub)| HubAction::Change { changes, notify_hub }),
        1 => (0..8_i64).prop_map(|back| HubAction::Compact { back }),
        5 => (1..6_usize).prop_map(|budget| HubAction::Poll { budget }),
        2 => (1..150_u64).prop_map(|seconds| HubAction::Time { seconds }),
        1 => any::<bool>().prop_map(|has_leader| HubAction::Leader { has_leader }),
    ]
}

fn write_op_strategy() -> impl Strategy<Value = WriteOp> {
    // Some values are so large that two of them need fragments.
    let value = prop_oneof![9 => 0..9_usize, 1 => Just(300_000)];
    let put = (0..KEYS.len(), value)
        .prop_map(|(key, length)| WriteOp::Put(KEYS[key].to_owned(), "v".repeat(length)));
    let delete = (0..KEYS.len()).prop_map(|key| WriteOp::Delete(KEYS[key].to_owned()));
    prop_oneof![2 => put, 1 => delete]
}

fn create_request_strategy() -> impl Strategy<Value = WatchCreateRequest> {
    let end = prop_oneof![Just(""), Just("\0"), Just("b"), Just("c"), Just("cc")];
    let filters = prop_oneof![3 => Just(vec![]), 1 => Just(vec![0]), 1 => Just(vec![1])];
    let id = prop_oneof![3 => Just(0), 1 => 1..5_i64];
    let flags = (any::<bool>(), any::<bool>(), any::<bool>());
    (0..KEYS.len(), end, filters, id, flags).prop_map(
        |(key, end, filters, watch_id, (prev_kv, progress_notify, fragment))| WatchCreateRequest {
            key: Bytes::from_static(KEYS[key].as_bytes()),
            range_end: Bytes::from_static(end.as_bytes()),
            filters,
            watch_id,
            prev_kv,
            progress_notify,
            fragment,
            start_revision: 0,
        },
    )
}
