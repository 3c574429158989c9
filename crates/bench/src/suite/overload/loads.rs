//! The table of heavy loads, and the data that each one needs.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use kvorum_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use kvorum_proto::etcdserverpb::request_op::Request;
use kvorum_proto::etcdserverpb::watch_request::RequestUnion;
use kvorum_proto::etcdserverpb::{
    DeleteRangeRequest, LeaseRevokeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
    WatchCreateRequest, WatchRequest,
};
use prost::Message;

use super::OverloadSettings;
use super::calls::call_each;
use super::flood::{GrpcFlood, HttpFlood, Pattern};
use crate::json_load::{self, JsonWorkload};
use crate::keys::{self, KeySpace, XorshiftRng};
use crate::target::TargetServers;
use crate::{api, load};

/// etcd's default for `--max-txn-ops`.
const TXN_OPERATIONS_MAX: u64 = 128;
const PRELOAD_TIMEOUT: Duration = Duration::from_secs(600);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Load {
    Lists,
    SortedLists,
    TxnLists,
    JsonLists,
    ProxyLists,
    V2Lists { is_unread: bool },
    UnreadLists,
    Watches,
    UnreadWatches,
    DeleteAll,
    Revoke,
    WriteTxn { lists: usize },
    SortedWriteTxn,
    LargePuts { count: u64 },
    IdleTls,
    ListsWithGets,
    HungDisk,
}

/// Name, description at full scale, and load.
#[rustfmt::skip]
pub(super) const LOADS: [(&str, &str, Load); 20] = [
    ("lists", "64 full lists", Load::Lists),
    ("lists-sorted", "64 lists sorted by value", Load::SortedLists),
    ("lists-txn", "64 lists, each in a Txn", Load::TxnLists),
    ("lists-json", "64 lists as JSON", Load::JsonLists),
    ("lists-proxy", "64 lists through the gRPC proxy", Load::ProxyLists),
    ("lists-unread", "500 unread lists", Load::UnreadLists),
    ("lists-get", "32 lists and a get on one connection", Load::ListsWithGets),
    ("v2", "64 v2 listings of 100 MB", Load::V2Lists { is_unread: false }),
    ("v2-unread", "64 unread v2 listings", Load::V2Lists { is_unread: true }),
    ("watches", "500 watches from revision 1", Load::Watches),
    ("watches-unread", "2,000 unread watches from revision 1", Load::UnreadWatches),
    ("delete", "delete all keys with `prev_kv`, once", Load::DeleteAll),
    ("revoke", "revoke a lease with 500,000 keys, once", Load::Revoke),
    ("txn-8", "Txn of 8 lists and a put", Load::WriteTxn { lists: 8 }),
    ("txn-127", "Txn of 127 lists and a put", Load::WriteTxn { lists: 127 }),
    ("txn-sorted", "Txn of 127 sorted lists with `limit=1` and a put", Load::SortedWriteTxn),
    ("puts-256", "256 puts of 1 MB through followers", Load::LargePuts { count: 256 }),
    ("puts-2048", "2,048 puts of 1 MB through followers", Load::LargePuts { count: 2048 }),
    ("idle-tls", "10,000 idle TLS connections", Load::IdleTls),
    ("hung-disk", "the leader's disk hangs", Load::HungDisk),
];

pub(super) enum PreparedLoad {
    Grpc(GrpcFlood),
    Http(HttpFlood),
    IdleConnections(u64),
    HungDisk,
}

impl Load {
    /// Writes the load's data and encodes its request.
    pub(super) fn preload_and_encode(
        self,
        settings: &OverloadSettings,
        target: &TargetServers,
    ) -> Result<PreparedLoad> {
        use Pattern::{Once, Repeat, RepeatWithGets, Unread};
        let (count, value_bytes) = match self {
            Self::V2Lists { .. } => (10_000, 10_000),
            Self::Revoke => (500_000, 8),
            _ => (100_000, 1000),
        };
        let keys = KeySpace::with_short_keys(settings.scaled(count), value_bytes);
        let lease = self.preload(keys, target)?;
        Ok(match self {
            Self::Lists | Self::ProxyLists => grpc(api::RANGE, &list(), (64, 1), Repeat),
            Self::SortedLists => grpc(api::RANGE, &sorted_list(0), (64, 1), Repeat),
            Self::TxnLists => grpc(
                api::TXN,
                &txn([Request::RequestRange(list())]),
                (64, 1),
                Repeat,
            ),
            Self::UnreadLists => grpc(api::RANGE, &list(), (50, 10), Unread),
            Self::ListsWithGets => grpc(api::RANGE, &list(), (1, 32), RepeatWithGets),
            Self::JsonLists => http(&JsonWorkload::list(keys), keys, false),
            Self::V2Lists { is_unread } => http(&JsonWorkload::v2_list(keys), keys, is_unread),
            Self::Watches => grpc(api::WATCH, &watch_history(), (50, 10), Repeat),
            Self::UnreadWatches => grpc(api::WATCH, &watch_history(), (100, 20), Unread),
            Self::DeleteAll => {
                let RangeRequest { key, range_end, .. } = list();
                let delete = DeleteRangeRequest {
                    key,
                    range_end,
                    prev_kv: true,
                };
                grpc("/etcdserverpb.KV/DeleteRange", &delete, (1, 1), Once)
            }
            Self::Revoke => {
                let revoke = LeaseRevokeRequest { id: lease };
                grpc("/etcdserverpb.Lease/LeaseRevoke", &revoke, (1, 1), Once)
            }
            Self::WriteTxn { lists } => grpc(api::TXN, &write_txn(list(), lists), (1, 1), Repeat),
            Self::SortedWriteTxn => grpc(api::TXN, &write_txn(sorted_list(1), 127), (1, 1), Repeat),
            Self::LargePuts { count } => grpc(
                api::PUT,
                &put(1_000_000),
                (settings.scaled(count / 16), 16),
                Repeat,
            ),
            Self::IdleTls => PreparedLoad::IdleConnections(settings.scaled(10_000)),
            Self::HungDisk => PreparedLoad::HungDisk,
        })
    }

    /// Returns the lease that the keys are attached to, or 0.
    fn preload(self, keys: KeySpace, target: &TargetServers) -> Result<i64> {
        let lease = match self {
            Self::Revoke => api::grant_lease(target.first_endpoint()?, 3600)?,
            _ => 0,
        };
        match self {
            Self::LargePuts { .. } | Self::IdleTls | Self::HungDisk => {}
            Self::V2Lists { .. } => json_load::preload_v2_nodes(keys, target.first_endpoint()?)?,
            // Servers send history in batches of revisions, so each key needs its own.
            Self::Watches | Self::UnreadWatches => load::preload_keys(keys, keys.count, target)?,
            _ => preload_in_txns(keys, lease, target)?,
        }
        Ok(lease)
    }
}

/// Much faster than single puts. Values begin with a random number, so that sorting them takes work.
fn preload_in_txns(keys: KeySpace, lease: i64, target: &TargetServers) -> Result<()> {
    let (mut value, mut rng) = (keys.value(), XorshiftRng::new(1));
    let mut put = |number| {
        value[..8].copy_from_slice(&rng.next_below(u64::MAX).to_be_bytes());
        Request::RequestPut(PutRequest {
            key: keys.key(number).into(),
            value: value.clone().into(),
            lease,
            ..PutRequest::default()
        })
    };
    let requests = (0..keys.count)
        .step_by(TXN_OPERATIONS_MAX as usize)
        .map(|first| {
            let numbers = first..keys.count.min(first + TXN_OPERATIONS_MAX);
            txn(numbers.map(&mut put)).encode_to_vec()
        });
    let deadline = Instant::now() + PRELOAD_TIMEOUT;
    ensure!(
        call_each(target.first_endpoint()?, api::TXN, requests, deadline)?,
        "cannot write {} within {PRELOAD_TIMEOUT:?}",
        keys.describe()
    );
    Ok(())
}

fn grpc(
    path: &'static str,
    request: &impl Message,
    (connections, in_flight): (u64, u64),
    pattern: Pattern,
) -> PreparedLoad {
    PreparedLoad::Grpc(GrpcFlood {
        path,
        request: request.encode_to_vec(),
        connections,
        in_flight,
        pattern,
    })
}

fn http(list: &JsonWorkload, keys: KeySpace, is_unread: bool) -> PreparedLoad {
    PreparedLoad::Http(HttpFlood {
        request: list.first_request().to_owned(),
        connections: 64,
        response_bytes_min: keys.count as usize * keys.value_bytes,
        is_unread,
    })
}

fn list() -> RangeRequest {
    RangeRequest {
        key: keys::PREFIX.into(),
        range_end: keys::range_end().into(),
        ..RangeRequest::default()
    }
}

fn sorted_list(limit: i64) -> RangeRequest {
    RangeRequest {
        sort_target: SortTarget::Value.into(),
        sort_order: SortOrder::Ascend.into(),
        limit,
        ..list()
    }
}

fn put(value_bytes: usize) -> PutRequest {
    PutRequest {
        key: "/heavy".into(),
        value: KeySpace::with_short_keys(1, value_bytes).value().into(),
        ..PutRequest::default()
    }
}

fn txn(requests: impl IntoIterator<Item = Request>) -> TxnRequest {
    let operations = requests.into_iter().map(|request| RequestOp {
        request: Some(request),
    });
    TxnRequest {
        success: operations.collect(),
        ..TxnRequest::default()
    }
}

fn write_txn(list: RangeRequest, lists: usize) -> TxnRequest {
    let lists = std::iter::repeat_n(Request::RequestRange(list), lists);
    txn(lists.chain([Request::RequestPut(put(1))]))
}

fn watch_history() -> WatchRequest {
    let RangeRequest { key, range_end, .. } = list();
    let create = WatchCreateRequest {
        key,
        range_end,
        start_revision: 1,
        ..WatchCreateRequest::default()
    };
    WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(create)),
    }
}
