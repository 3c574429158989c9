//! Measures how much more CPU one member needs for ten times the users, roles, permissions or lock waiters.

use std::ops::Range;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use kvorum_proto::authpb::{Permission, UserAddOptions};
use kvorum_proto::etcdserverpb::{
    AuthRoleAddRequest, AuthRoleGrantPermissionRequest, AuthUserAddRequest, LeaseGrantRequest,
};
use kvorum_proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest};
use prost::Message;

use super::calls::{ConnectionSet, call_each};
use crate::endpoint::ServerEndpoint;
use crate::http2::{ConnectionEvent, GrpcConnection};
use crate::results::RoundOutcome;
use crate::suite::{ScenarioClusterSpec, ScenarioContext, ScenarioGroup, ScenarioSpec};
use crate::usage::ThreadCpuTimes;
use crate::{api, keys};

/// A server with quadratic cost would take many minutes, so it is stopped and its CPU time is a lower bound.
const TIME_LIMIT: Duration = Duration::from_secs(60);
const WAITERS_PER_CONNECTION: usize = 100;
const QUEUE_POLL: Duration = Duration::from_millis(20);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Item {
    User,
    Role,
    Permission,
    LockWaiter,
}

pub(super) fn scenario_group() -> ScenarioGroup {
    let scenarios = [
        ("growth-users", "users", Item::User, 2000),
        ("growth-roles", "roles", Item::Role, 2000),
        (
            "growth-permissions",
            "permissions of a role",
            Item::Permission,
            1000,
        ),
        (
            "growth-lock-waiters",
            "waiters for a lock",
            Item::LockWaiter,
            500,
        ),
    ];
    let scenarios = scenarios.map(|(name, description, item, count)| {
        ScenarioSpec::new(name, description, move |context| {
            measure_growth(item, count, context)
        })
        .single_round()
    });
    ScenarioGroup {
        fixture: ScenarioClusterSpec::empty_each_round(1),
        scenarios: scenarios.into(),
    }
}

fn measure_growth(item: Item, count: u64, context: &ScenarioContext<'_>) -> Result<RoundOutcome> {
    let count = context.overload.scaled(count);
    let target = context.servers.target_all_members();
    let mut endpoint = target.first_endpoint()?.clone();
    if item != Item::LockWaiter {
        api::enable_auth_with_bench_user(&endpoint)?;
        endpoint.token = Some(api::log_in(&endpoint, "root", api::PASSWORD)?);
    }
    let deadline = Instant::now() + TIME_LIMIT;
    let cpu_ms = |numbers| -> Result<(f64, bool)> {
        let before = ThreadCpuTimes::for_processes(&target.pids)?;
        let finished = item.add(numbers, &endpoint, deadline)?;
        let nanos = ThreadCpuTimes::for_processes(&target.pids)?.nanos_since(&before);
        Ok((nanos as f64 / 1e6, finished))
    };
    let (few_ms, finished) = cpu_ms(0..count)?;
    ensure!(finished, "the first {count} took more than {TIME_LIMIT:?}");
    // The first waiters have left the queue, but the other items stay and count toward the total.
    let (end, spent_ms) = match item {
        Item::LockWaiter => (11 * count, 0.0),
        _ => (10 * count, few_ms),
    };
    let (more_ms, finished) = cpu_ms(count..end)?;
    Ok(RoundOutcome::default()
        .with_figure("count", count as f64)
        .with_figure("few_cpu_ms", few_ms)
        .with_figure("many_cpu_ms", spent_ms + more_ms)
        .with_figure("stopped", f64::from(!finished)))
}

impl Item {
    /// Returns whether all items were added before `deadline`.
    fn add(
        self,
        numbers: Range<u64>,
        endpoint: &ServerEndpoint,
        deadline: Instant,
    ) -> Result<bool> {
        let path = match self {
            Self::User => "/etcdserverpb.Auth/UserAdd",
            Self::Role => "/etcdserverpb.Auth/RoleAdd",
            Self::Permission => "/etcdserverpb.Auth/RoleGrantPermission",
            Self::LockWaiter => api::LEASE_GRANT,
        };
        let requests = numbers.clone().map(|number| self.request(number));
        Ok(call_each(endpoint, path, requests, deadline)?
            && (self != Self::LockWaiter || pass_lock_along(numbers, endpoint, deadline)?))
    }

    fn request(self, number: u64) -> Vec<u8> {
        // Ascending names would be the best case for a sorted list.
        let name = format!("{:016x}", number.reverse_bits());
        match self {
            Self::User => {
                // Hashing passwords would hide every other cost.
                let options = Some(UserAddOptions { no_password: true });
                AuthUserAddRequest {
                    name,
                    options,
                    ..AuthUserAddRequest::default()
                }
                .encode_to_vec()
            }
            Self::Role => AuthRoleAddRequest { name }.encode_to_vec(),
            Self::Permission => {
                let perm = Some(Permission {
                    key: name.into(),
                    ..Permission::default()
                });
                AuthRoleGrantPermissionRequest {
                    name: api::USER.into(),
                    perm,
                }
                .encode_to_vec()
            }
            Self::LockWaiter => LeaseGrantRequest {
                id: lease_of_waiter(number),
                ttl: 3600,
            }
            .encode_to_vec(),
        }
    }
}

fn lease_of_waiter(number: u64) -> i64 {
    number.cast_signed() + 1
}

/// Queues all waiters for one lock, then has each release it as soon as it holds it.
fn pass_lock_along(
    waiters: Range<u64>,
    endpoint: &ServerEndpoint,
    deadline: Instant,
) -> Result<bool> {
    let leases: Vec<i64> = waiters.map(lease_of_waiter).collect();
    let (mut connections, mut queued) = (Vec::new(), 0);
    for leases in leases.chunks(WAITERS_PER_CONNECTION) {
        let mut connection =
            GrpcConnection::open(endpoint, &["/v3lockpb.Lock/Lock", "/v3lockpb.Lock/Unlock"])?;
        for &lease in leases {
            let name = format!("{}lock", keys::PREFIX).into();
            connection
                .outbox
                .start_unary_call(0, &LockRequest { name, lease }.encode_to_vec());
            queued += 1;
        }
        while !connection.flush()? || api::key_count_and_revision(endpoint)?.0 < queued {
            if Instant::now() > deadline {
                return Ok(false);
            }
            sleep(QUEUE_POLL);
        }
        connections.push(connection);
    }
    let (mut connections, mut calls_left) = (ConnectionSet::new(connections)?, 2 * queued);
    while calls_left > 0 && Instant::now() < deadline {
        connections.exchange(|event, outbox| {
            match event {
                ConnectionEvent::Message { message, .. } => {
                    // The response to an unlock decodes as one to a lock, without a key.
                    let key = LockResponse::decode(message)?.key;
                    if !key.is_empty() {
                        outbox.start_unary_call(1, &UnlockRequest { key }.encode_to_vec());
                    }
                }
                ConnectionEvent::End { end, .. } => {
                    ensure!(end.code == 0, "a lock or unlock {end}");
                    calls_left -= 1;
                }
                ConnectionEvent::GoAway { .. } => {}
            }
            Ok(())
        })?;
    }
    Ok(calls_left == 0)
}
