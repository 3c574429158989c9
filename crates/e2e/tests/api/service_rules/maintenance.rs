//! Tests for the Maintenance service: leadership, downgrades, alarms, status and hashes.

use kvorum_e2e::grpc::{RawGrpcConnection, RawGrpcError, block_on};
use kvorum_e2e::http::get;
use kvorum_e2e::on_each_server;
use kvorum_e2e::peers::ServerUnderTest;
use kvorum_e2e::server::SingleMemberServer;
use kvorum_proto::etcdserverpb::alarm_request::AlarmAction;
use kvorum_proto::etcdserverpb::downgrade_request::DowngradeAction;
use kvorum_proto::etcdserverpb::{
    AlarmRequest, AlarmResponse, AlarmType, AuthStatusRequest, AuthStatusResponse,
    DefragmentRequest, DefragmentResponse, DowngradeInfo, DowngradeRequest, DowngradeResponse,
    HashRequest, HashResponse, MoveLeaderRequest, MoveLeaderResponse, StatusRequest,
    StatusResponse,
};

use crate::service_rules::{connect, grpc_error, put};

on_each_server!(
    move_leader_rejects_unknown_member,
    downgrade_is_validated_enabled_and_canceled,
    alarms_are_raised_listed_and_cleared,
    status_reports_versions_indexes_and_alarms,
    status_reports_configured_quota,
    hash_changes_with_writes_but_not_defragmentation,
    auth_status_is_disabled_by_default,
);

async fn fetch_status(connection: &RawGrpcConnection) -> StatusResponse {
    let method = "etcdserverpb.Maintenance/Status";
    let response = connection.call(method, &StatusRequest {}).await;
    response.expect("status")
}

/// Official etcd starts serving before the cluster and storage versions are set.
fn wait_for_versions(server: &SingleMemberServer) {
    server.poll_until("settled versions", || {
        let page = get(server.port(), "/version").expect("an HTTP response");
        let is_settled = page.body.contains(r#""etcdcluster":"3.7.0""#)
            && page.body.contains(r#""storage":"3.7.0""#);
        is_settled.then_some(())
    });
}

fn move_leader_rejects_unknown_member(subject: ServerUnderTest) {
    let Some(server) = SingleMemberServer::start(subject, &[]) else {
        return;
    };
    block_on(async {
        let connection = connect(&server).await;
        let move_to = async |target_id| -> Result<MoveLeaderResponse, RawGrpcError> {
            let request = MoveLeaderRequest { target_id };
            let method = "etcdserverpb.Maintenance/MoveLeader";
            connection.call(method, &request).await
        };
        let leader = fetch_status(&connection).await.leader;
        let moved = MoveLeaderResponse { header: None };
        assert_eq!(move_to(leader).await, Ok(moved));
        let bad = || grpc_error(9, "etcdserver: bad leader transferee");
        assert_eq!(move_to(leader + 1).await, bad());
        assert_eq!(move_to(0).await, bad());
    });
}

fn downgrade_is_validated_enabled_and_canceled(subject: ServerUnderTest) {
    let Some(server) = SingleMemberServer::start(subject, &[]) else {
        return;
    };
    wait_for_versions(&server);
    block_on(async {
        let connection = connect(&server).await;
        let downgrade = async |action: i32, version: &str| -> Result<String, RawGrpcError> {
            let version = version.to_owned();
            let method = "etcdserverpb.Maintenance/Downgrade";
            let request = DowngradeRequest { action, version };
            let response: DowngradeResponse = connection.call(method, &request).await?;
            assert_ne!(response.header.expect("header").revision, 0);
            Ok(response.version)
        };
        let [validate, enable, cancel] = [
            DowngradeAction::Validate as i32,
            DowngradeAction::Enable as i32,
            DowngradeAction::Cancel as i32,
        ];
        let none = DowngradeInfo::default();
        assert_eq!(
            fetch_status(&connection).await.downgrade_info,
            Some(none.clone())
        );

        let current_version = || Ok("3.7".to_owned());
        for target in ["3.6", "3.6.0", "3.6.9"] {
            assert_eq!(
                downgrade(validate, target).await,
                current_version(),
                "{target}"
            );
        }
        for action in [validate, enable] {
            for target in ["3.5", "3.7", "3.8", "2.6"] {
                let expected = grpc_error(3, "etcdserver: invalid downgrade target version");
                assert_eq!(downgrade(action, target).await, expected, "{target}");
            }
            for target in ["", "3", "x.y", "3.6.x"] {
                let expected = grpc_error(3, "etcdserver: wrong downgrade target version format");
                assert_eq!(downgrade(action, target).await, expected, "{target}");
            }
        }
        let unknown = grpc_error(2, "etcdserver: unknown method");
        assert_eq!(downgrade(9, "3.6").await, unknown);
        assert_eq!(
            downgrade(cancel, "").await,
            current_version(),
            "canceling without a downgrade must succeed"
        );

        assert_eq!(downgrade(enable, "3.6").await, current_version());
        let begun = fetch_status(&connection)
            .await
            .downgrade_info
            .expect("the state");
        assert!(begun.enabled);
        assert_eq!(begun.target_version, "3.6.0");
        // Once the cluster version has dropped to 3.6, the error is "invalid downgrade target version"
        // instead.
        let in_progress = grpc_error(9, "etcdserver: cluster has a downgrade job in progress");
        let already = grpc_error(3, "etcdserver: invalid downgrade target version");
        for action in [validate, enable] {
            let result = downgrade(action, "3.6").await;
            assert!(result == in_progress || result == already, "{result:?}");
        }
        downgrade(cancel, "ignored").await.expect("cancel");
        assert_eq!(fetch_status(&connection).await.downgrade_info, Some(none));
    });
}

type AlarmTypeAndMemberId = (i32, u64);

/// Returns the alarms in the response, sorted.
async fn send_alarm_request(
    connection: &RawGrpcConnection,
    action: AlarmAction,
    member_id: u64,
    kind: AlarmType,
) -> Vec<AlarmTypeAndMemberId> {
    let request = AlarmRequest {
        action: action as i32,
        member_id,
        alarm: kind as i32,
    };
    let method = "etcdserverpb.Maintenance/Alarm";
    let response: AlarmResponse = connection.call(method, &request).await.expect("alarm");
    assert_ne!(response.header.expect("header").revision, 0);
    let alarms = response.alarms.into_iter();
    let mut alarms: Vec<_> = alarms.map(|alarm| (alarm.alarm, alarm.member_id)).collect();
    alarms.sort_unstable();
    alarms
}

fn alarms_are_raised_listed_and_cleared(subject: ServerUnderTest) {
    use AlarmAction::{Activate, Deactivate, Get};
    use AlarmType::{Corrupt, Nospace};
    /// Alarms are not validated against the membership.
    const UNKNOWN_MEMBER: u64 = 42;
    let Some(server) = SingleMemberServer::start(subject, &[]) else {
        return;
    };
    block_on(async {
        let connection = connect(&server).await;
        let this = fetch_status(&connection).await.leader;
        let (mine, other) = ((Nospace as i32, this), (Nospace as i32, UNKNOWN_MEMBER));
        let damage = (Corrupt as i32, UNKNOWN_MEMBER);
        let steps: &[(AlarmAction, u64, AlarmType, &[AlarmTypeAndMemberId])] = &[
            (Get, 0, AlarmType::None, &[]),
            (Deactivate, this, Nospace, &[]),
            (Activate, this, Nospace, &[mine]),
            (Activate, this, Nospace, &[mine]),
            (Activate, UNKNOWN_MEMBER, Nospace, &[other]),
            (Activate, UNKNOWN_MEMBER, Corrupt, &[damage]),
            // Activating or deactivating type NONE is a no-op.
            (Activate, this, AlarmType::None, &[]),
            (Deactivate, this, AlarmType::None, &[]),
            // Listing alarms filters by type and ignores the member ID.
            (Get, 0, AlarmType::None, &[other, mine, damage]),
            (Get, this, AlarmType::None, &[other, mine, damage]),
            (Get, this, Nospace, &[other, mine]),
            (Get, 0, Corrupt, &[damage]),
            (Deactivate, this, Corrupt, &[]),
            (Deactivate, UNKNOWN_MEMBER, Corrupt, &[damage]),
            (Deactivate, UNKNOWN_MEMBER, Corrupt, &[]),
            (Deactivate, this, Nospace, &[mine]),
            (Get, 0, AlarmType::None, &[other]),
            (Deactivate, UNKNOWN_MEMBER, Nospace, &[other]),
            (Get, 0, AlarmType::None, &[]),
        ];
        for (number, (action, member, kind, expected)) in steps.iter().enumerate() {
            let listed = send_alarm_request(&connection, *action, *member, *kind).await;
            assert_eq!(listed, *expected, "step {number}: {action:?} {kind:?}");
        }
        put(&connection, "k", "the alarms are off").await;
    });
}

fn status_reports_versions_indexes_and_alarms(subject: ServerUnderTest) {
    let Some(server) = SingleMemberServer::start(subject, &[]) else {
        return;
    };
    wait_for_versions(&server);
    block_on(async {
        let connection = connect(&server).await;
        let revision = put(&connection, "k", "v").await;
        let response = fetch_status(&connection).await;
        let header = response.header.expect("header");
        assert_eq!(
            (response.leader, header.revision),
            (header.member_id, revision)
        );
        assert_eq!(response.raft_term, header.raft_term);
        assert!(
            response.raft_applied_index <= response.raft_index,
            "{response:?}"
        );
        let version = (&response.version[..], &response.storage_version[..]);
        assert_eq!(version, ("3.7.1", "3.7.0"));
        assert!(!response.is_learner);
        assert_eq!(response.errors, Vec::<String>::new());
        assert!(
            response.db_size > 0 && response.db_size_in_use > 0,
            "{response:?}"
        );
        assert!(response.db_size_in_use <= response.db_size, "{response:?}");

        let on = AlarmAction::Activate;
        send_alarm_request(&connection, on, header.member_id, AlarmType::Nospace).await;
        send_alarm_request(&connection, on, 42, AlarmType::Corrupt).await;
        let mut errors = fetch_status(&connection).await.errors;
        errors.sort();
        // Go's protobuf library prints one or two spaces between fields, depending on the build.
        let errors: Vec<_> = errors.iter().map(|e| e.replace("  ", " ")).collect();
        let mine = format!("memberID:{} alarm:NOSPACE", header.member_id);
        assert_eq!(errors, [mine, "memberID:42 alarm:CORRUPT".to_owned()]);
    });
}

fn status_reports_configured_quota(subject: ServerUnderTest) {
    for (flag, expected) in [
        ("0", 2_147_483_648),
        ("1000000", 1_000_000),
        ("9000000000", 9_000_000_000),
        ("-1", -1),
    ] {
        let Some(server) = SingleMemberServer::start(subject, &["--quota-backend-bytes", flag])
        else {
            return;
        };
        let status = block_on(async { fetch_status(&connect(&server).await).await });
        assert_eq!(
            status.db_size_quota, expected,
            "--quota-backend-bytes={flag}"
        );
    }
}

fn hash_changes_with_writes_but_not_defragmentation(subject: ServerUnderTest) {
    let Some(server) = SingleMemberServer::start(subject, &[]) else {
        return;
    };
    block_on(async {
        let connection = connect(&server).await;
        let hash = async || -> (u32, i64) {
            let method = "etcdserverpb.Maintenance/Hash";
            let response = connection.call(method, &HashRequest {}).await;
            let response: HashResponse = response.expect("hash");
            (response.hash, response.header.expect("header").revision)
        };
        let revision = put(&connection, "k", "v").await;
        let first = hash().await;
        assert_eq!(first.1, revision);
        assert_eq!(hash().await, first);
        let revision = put(&connection, "k", "v").await;
        let second = hash().await;
        assert_eq!(second.1, revision);
        assert_ne!(second.0, first.0);

        let method = "etcdserverpb.Maintenance/Defragment";
        let done = connection.call(method, &DefragmentRequest {}).await;
        assert_eq!(done, Ok(DefragmentResponse { header: None }));
        assert_eq!(hash().await, second, "defragmentation changed the hash");
    });
}

fn auth_status_is_disabled_by_default(subject: ServerUnderTest) {
    let Some(server) = SingleMemberServer::start(subject, &[]) else {
        return;
    };
    block_on(async {
        let connection = connect(&server).await;
        let revision = put(&connection, "k", "v").await;
        let method = "etcdserverpb.Auth/AuthStatus";
        let response = connection.call(method, &AuthStatusRequest {}).await;
        let response: AuthStatusResponse = response.expect("auth status");
        assert_eq!((response.enabled, response.auth_revision), (false, 1));
        assert_eq!(response.header.expect("header").revision, revision);
    });
}
