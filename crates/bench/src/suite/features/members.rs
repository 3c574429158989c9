//! Rows on three members.

use std::time::Duration;

use anyhow::Result;
use kvorum_proto::etcdserverpb::{
    MemberAddRequest, MemberAddResponse, MemberRemoveRequest, MemberRemoveResponse,
    MoveLeaderRequest,
};

use super::caller::{Caller, Timed};
use super::floors;
use super::grpc_writes::{event, get_value, keep_alive, put};
use super::row::{Route, Row, Trial};
use crate::api::{self, LONG_CALL_TIMEOUT};
use crate::servers::{ReservedPort, retry_until_connected};

pub(super) const ROWS: &[Row] = &[
    Row::new(
        "grpc-leader-put",
        "put {bytes} B at the leader of three",
        put,
    )
    .with_floor(floors::value_write::<2>),
    Row::new(
        "grpc-leader-get-value",
        "get {bytes} B at the leader of three",
        get_value,
    ),
    Row::new(
        "grpc-leader-keep-alive",
        "renew a lease at the leader of three, {callers} at a time",
        keep_alive,
    )
    .with_small_floor(floors::round_trip::<2>),
    Row::new("grpc-follower-put", "put {bytes} B at a follower", put)
        .with_floor(floors::value_write::<2>)
        .through(Route::Follower),
    Row::new(
        "grpc-follower-get-value",
        "get {bytes} B at a follower",
        get_value,
    )
    .through(Route::Follower),
    Row::new(
        "grpc-follower-watch-event",
        "from a put of {bytes} B to its event at a follower",
        event,
    )
    .with_floor(floors::value_write::<2>)
    .through(Route::Follower),
    Row::new(
        "grpc-follower-keep-alive",
        "renew a lease at a follower, {callers} at a time",
        keep_alive,
    )
    .with_small_floor(floors::round_trip::<2>)
    .through(Route::Follower),
    Row::new(
        "grpc-member-add",
        "add and remove a learner",
        add_and_remove_learner,
    )
    .only_small(),
    Row::new("grpc-move-leader", "move the leadership", move_leader).only_small(),
];

fn add_and_remove_learner(trial: &mut Trial<'_>) -> Result<Duration> {
    let port = ReservedPort::new()?;
    let request = MemberAddRequest {
        peer_ur_ls: vec![format!("http://{}", port.address)],
        is_learner: true,
    };
    let added = retry_until_connected(|| {
        trial
            .caller
            .call::<MemberAddResponse>("/etcdserverpb.Cluster/MemberAdd", &request)
    })?;
    let request = MemberRemoveRequest {
        id: added.value.member.as_ref().map_or(0, |it| it.id),
    };
    let removed = trial
        .caller
        .call::<MemberRemoveResponse>("/etcdserverpb.Cluster/MemberRemove", &request)?;
    Ok(added.verify(|it| it.members.len() == 4)? + removed.verify(|it| it.members.len() == 3)?)
}

fn move_leader(trial: &mut Trial<'_>) -> Result<Duration> {
    let (leader, follower) = (
        trial.servers.wait_for_leader()?,
        trial.servers.find_follower()?,
    );
    let status = api::status(&trial.servers.endpoint(follower), LONG_CALL_TIMEOUT)?;
    let request = MoveLeaderRequest {
        target_id: status.header.unwrap_or_default().member_id,
    };
    let mut caller = Caller::new(trial.servers.endpoint(leader));
    let took = caller
        .call::<()>("/etcdserverpb.Maintenance/MoveLeader", &request)?
        .took;
    Timed {
        value: trial.servers.wait_for_leader()?,
        took,
    }
    .verify(|leader| *leader == follower)
}
