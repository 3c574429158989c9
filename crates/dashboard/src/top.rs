//! The busiest clients and keys of this member.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kvorum_proto::kvorumpb::{TopRequest, TopResponse, TopRow};
use kvorum_transport::Status;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::viewer::DashboardUserContext;

const PERIOD_MS: u32 = 2000;
const SHOWN_ROWS: u32 = 20;

/// The fields of a [`TopRequest`] that the page sets.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct TopQuery {
    by: i32,
    sort: i32,
    depth: u32,
}

/// Counts for one period, and returns rates per second. The total includes the rows that are left out.
pub(crate) async fn measure(
    viewer: &DashboardUserContext,
    TopQuery { by, sort, depth }: TopQuery,
) -> Result<Value, Status> {
    viewer.check_root()?;
    let request = TopRequest {
        duration_ms: PERIOD_MS,
        limit: SHOWN_ROWS,
        by,
        sort,
        depth,
        ..TopRequest::default()
    };
    let top: TopResponse = viewer.call_grpc("/kvorumpb.Insight/Top", request).await?;
    let rate = |count: u64| 1000.0 * count as f64 / f64::from(top.duration_ms.max(1));
    let to_json = |row: &TopRow| {
        json!({
            "name": STANDARD.encode(&row.name),
            "reads": rate(row.reads),
            "writes": rate(row.writes),
            "received": rate(row.received_bytes),
            "sent": rate(row.sent_bytes),
        })
    };
    let rows: Value = top.rows.iter().map(to_json).collect();
    Ok(json!({ "rows": rows, "total": to_json(&top.total.unwrap_or_default()) }))
}
