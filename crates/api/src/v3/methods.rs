//! The table of methods: every RPC of etcd 3.7.1 and our own, in one flat list.

use kvorum_transport::{GrpcMethod, MethodKind};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rpc {
    Range,
    RangeStream,
    Put,
    DeleteRange,
    Txn,
    Compact,
    Watch,
    LeaseGrant,
    LeaseRevoke,
    LeaseKeepAlive,
    LeaseTimeToLive,
    LeaseLeases,
    MemberAdd,
    MemberRemove,
    MemberUpdate,
    MemberPromote,
    MemberList,
    Alarm,
    Status,
    Defragment,
    Hash,
    HashKv,
    Snapshot,
    MoveLeader,
    Downgrade,
    Authenticate,
    Auth(AuthRpc),
    Lock,
    Unlock,
    Campaign,
    Proclaim,
    Leader,
    Observe,
    Resign,
    HealthCheck,
    HealthList,
    HealthWatch,
    Usage,
    History,
    Quotas,
    Top,
    Report,
}

/// The methods that manage users and roles.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AuthRpc {
    AuthEnable,
    AuthDisable,
    AuthStatus,
    UserAdd,
    UserGet,
    UserList,
    UserDelete,
    UserChangePassword,
    UserGrantRole,
    UserRevokeRole,
    RoleAdd,
    RoleGet,
    RoleList,
    RoleDelete,
    RoleGrantPermission,
    RoleRevokePermission,
}

/// Who may call a method while authentication is enabled.
pub(super) enum AllowedCallers {
    Anyone,
    /// Any caller with a token or certificate. The service may require more.
    Identified,
    Root,
    /// The service checks permissions based on the keys or names in the request.
    ByRequest,
}

impl AuthRpc {
    pub(super) fn is_read(self) -> bool {
        matches!(
            self,
            Self::AuthStatus | Self::UserGet | Self::UserList | Self::RoleGet | Self::RoleList
        )
    }
}

impl Rpc {
    /// Whether each allowed call gets a line in the audit log, because no log entry names its caller.
    pub(super) fn is_audited(self) -> bool {
        matches!(
            self,
            Self::MemberAdd
                | Self::MemberRemove
                | Self::MemberUpdate
                | Self::MemberPromote
                | Self::Defragment
                | Self::Snapshot
                | Self::MoveLeader
                | Self::Downgrade
        )
    }

    pub(super) fn allowed_callers(self) -> AllowedCallers {
        match self {
            Self::Authenticate | Self::HealthCheck | Self::HealthList | Self::HealthWatch => {
                AllowedCallers::Anyone
            }
            Self::LeaseGrant
            | Self::LeaseRevoke
            | Self::LeaseTimeToLive
            | Self::LeaseLeases
            | Self::MemberList
            | Self::Status
            | Self::Usage
            | Self::History
            | Self::Quotas
            | Self::Alarm => AllowedCallers::Identified,
            Self::Compact
            | Self::MemberAdd
            | Self::MemberRemove
            | Self::MemberUpdate
            | Self::MemberPromote
            | Self::Defragment
            | Self::Hash
            | Self::HashKv
            | Self::Snapshot
            | Self::MoveLeader
            | Self::Top
            | Self::Downgrade => AllowedCallers::Root,
            Self::Range
            | Self::RangeStream
            | Self::Put
            | Self::DeleteRange
            | Self::Txn
            | Self::Watch
            | Self::LeaseKeepAlive
            | Self::Auth(_)
            | Self::Lock
            | Self::Unlock
            | Self::Campaign
            | Self::Proclaim
            | Self::Leader
            | Self::Observe
            | Self::Report
            | Self::Resign => AllowedCallers::ByRequest,
        }
    }
}

macro_rules! methods {
    ($($service:literal { $($method:literal $kind:ident $rpc:expr;)* })*) => {
        /// Every gRPC method, in the order of `RPCS`.
        pub const METHODS: &[GrpcMethod] = &[$($(
            GrpcMethod { path: concat!("/", $service, "/", $method), kind: MethodKind::$kind },
        )*)*];
        /// The RPC of each method, indexed like [`METHODS`].
        pub(super) const RPCS: &[Rpc] = &[$($($rpc,)*)*];
    };
}

methods! {
    "etcdserverpb.KV" {
        "Range" Unary Rpc::Range;
        "RangeStream" ServerStream Rpc::RangeStream;
        "Put" Unary Rpc::Put;
        "DeleteRange" Unary Rpc::DeleteRange;
        "Txn" Unary Rpc::Txn;
        "Compact" Unary Rpc::Compact;
    }
    "etcdserverpb.Watch" {
        "Watch" Bidi Rpc::Watch;
    }
    "etcdserverpb.Lease" {
        "LeaseGrant" Unary Rpc::LeaseGrant;
        "LeaseRevoke" Unary Rpc::LeaseRevoke;
        "LeaseKeepAlive" Bidi Rpc::LeaseKeepAlive;
        "LeaseTimeToLive" Unary Rpc::LeaseTimeToLive;
        "LeaseLeases" Unary Rpc::LeaseLeases;
    }
    "etcdserverpb.Cluster" {
        "MemberAdd" Unary Rpc::MemberAdd;
        "MemberRemove" Unary Rpc::MemberRemove;
        "MemberUpdate" Unary Rpc::MemberUpdate;
        "MemberList" Unary Rpc::MemberList;
        "MemberPromote" Unary Rpc::MemberPromote;
    }
    "etcdserverpb.Maintenance" {
        "Alarm" Unary Rpc::Alarm;
        "Status" Unary Rpc::Status;
        "Defragment" Unary Rpc::Defragment;
        "Hash" Unary Rpc::Hash;
        "HashKV" Unary Rpc::HashKv;
        "Snapshot" ServerStream Rpc::Snapshot;
        "MoveLeader" Unary Rpc::MoveLeader;
        "Downgrade" Unary Rpc::Downgrade;
    }
    "etcdserverpb.Auth" {
        "AuthEnable" Unary Rpc::Auth(AuthRpc::AuthEnable);
        "AuthDisable" Unary Rpc::Auth(AuthRpc::AuthDisable);
        "AuthStatus" Unary Rpc::Auth(AuthRpc::AuthStatus);
        "Authenticate" Unary Rpc::Authenticate;
        "UserAdd" Unary Rpc::Auth(AuthRpc::UserAdd);
        "UserGet" Unary Rpc::Auth(AuthRpc::UserGet);
        "UserList" Unary Rpc::Auth(AuthRpc::UserList);
        "UserDelete" Unary Rpc::Auth(AuthRpc::UserDelete);
        "UserChangePassword" Unary Rpc::Auth(AuthRpc::UserChangePassword);
        "UserGrantRole" Unary Rpc::Auth(AuthRpc::UserGrantRole);
        "UserRevokeRole" Unary Rpc::Auth(AuthRpc::UserRevokeRole);
        "RoleAdd" Unary Rpc::Auth(AuthRpc::RoleAdd);
        "RoleGet" Unary Rpc::Auth(AuthRpc::RoleGet);
        "RoleList" Unary Rpc::Auth(AuthRpc::RoleList);
        "RoleDelete" Unary Rpc::Auth(AuthRpc::RoleDelete);
        "RoleGrantPermission" Unary Rpc::Auth(AuthRpc::RoleGrantPermission);
        "RoleRevokePermission" Unary Rpc::Auth(AuthRpc::RoleRevokePermission);
    }
    "v3lockpb.Lock" {
        "Lock" Unary Rpc::Lock;
        "Unlock" Unary Rpc::Unlock;
    }
    "v3electionpb.Election" {
        "Campaign" Unary Rpc::Campaign;
        "Proclaim" Unary Rpc::Proclaim;
        "Leader" Unary Rpc::Leader;
        "Observe" ServerStream Rpc::Observe;
        "Resign" Unary Rpc::Resign;
    }
    "grpc.health.v1.Health" {
        "Check" Unary Rpc::HealthCheck;
        "List" Unary Rpc::HealthList;
        "Watch" ServerStream Rpc::HealthWatch;
    }
    "kvorumpb.Insight" {
        "Usage" Unary Rpc::Usage;
        "History" Unary Rpc::History;
        "Top" Unary Rpc::Top;
        "Quotas" Unary Rpc::Quotas;
        "Report" Unary Rpc::Report;
    }
}

#[cfg(test)]
mod tests {
    use super::{METHODS, RPCS};

    #[test]
    fn every_grpc_method_has_unique_table_entry_and_path() {
        assert_eq!(METHODS.len(), RPCS.len());
        let mut paths: Vec<_> = METHODS.iter().map(|method| method.path).collect();
        paths.sort_unstable();
        paths.dedup();
        assert_eq!(paths.len(), METHODS.len());
    }
}
