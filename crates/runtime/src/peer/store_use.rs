//! How full a peer's store is. Kvorum sends that in a header of `/version`, and etcd has it only in its metrics.

use std::time::Duration;

use kvorum_member::cluster::ClusterMember;
use kvorum_member::quota::Quota;
use kvorum_member::start::NeighbourStore;
use kvorum_proto::ids::MemberId;

use super::{Dialer, PeerRequest};

pub(super) const HEADER: &str = "x-kvorum-store";

pub(crate) fn header(stored_bytes: u64, quota: Quota) -> (&'static str, String) {
    (HEADER, format!("{stored_bytes}/{}", quota.reported_bytes()))
}

pub(super) fn parse_header(text: &str) -> Option<NeighbourStore> {
    let (stored, quota) = text.split_once('/')?;
    Some(NeighbourStore {
        stored_bytes: stored.parse().ok()?,
        quota: Quota::from_flag(quota.parse().ok()?),
    })
}

/// Returns `None` if the member's client port does not admit a peer's certificate.
pub(crate) async fn fetch_from_metrics(
    dialer: &Dialer,
    member: &ClusterMember,
    time_limit: Duration,
) -> Option<NeighbourStore> {
    let (request, url) = (PeerRequest::get("/metrics"), member.client_urls.first()?);
    let response = request.send(dialer, url, time_limit).await.ok()?;
    parse_metrics(&response.text(), member.id())
}

/// A client URL such as `localhost:2379` may lead to another server than the `member`.
fn parse_metrics(page: &str, member: MemberId) -> Option<NeighbourStore> {
    let sample = |name: &str| {
        let mut values = page
            .lines()
            .filter_map(|it| it.strip_prefix(name)?.strip_prefix(' '));
        values.next()?.parse::<f64>().ok()
    };
    sample(&format!("etcd_server_id{{server_id=\"{member}\"}}"))?;
    Some(NeighbourStore {
        stored_bytes: sample("etcd_mvcc_db_total_size_in_use_in_bytes")? as u64,
        quota: Quota::from_flag(sample("etcd_server_quota_backend_bytes")? as i64),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_metrics_of_the_member_itself_count() {
        let page = "# HELP etcd_server_quota_backend_bytes Quota.\netcd_mvcc_db_total_size_in_use_in_bytes 16384\n\
                    etcd_server_id{server_id=\"a1\"} 1\netcd_server_quota_backend_bytes 2.147483648e+09\n";
        let store = parse_header(&header(16384, Quota::from_flag(0)).1);
        assert_eq!(store.map(|it| it.stored_bytes), Some(16384));
        assert_eq!(parse_metrics(page, MemberId(0xa1)), store);
        assert_eq!(parse_metrics(page, MemberId(0xa)), None);
    }
}
