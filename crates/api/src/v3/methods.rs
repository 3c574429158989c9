//! The table of methods: every RPC of etcd 3.7.1 and our own, in one flat list.

use kvorum_member::condition::Subject;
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
    FilteredTop,
    RevisionAt,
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

impl Rpc {
    /// Whether a learner on trial serves this, although it is a learner. It turns away applications that can ask a voter.
    pub(super) fn is_served_on_trial(self, is_sole_endpoint: bool) -> bool {
        match self {
            Self::HashKv | Self::Usage | Self::History | Self::Quotas | Self::RevisionAt => true,
            Self::Authenticate | Self::MemberList => is_sole_endpoint,
            Self::LeaseLeases | Self::LeaseTimeToLive => is_sole_endpoint,
            _ => false,
        }
    }
}

impl AuthRpc {
    pub(super) fn is_read(self) -> bool {
        matches!(
            self,
            Self::AuthStatus | Self::UserGet | Self::UserList | Self::RoleGet | Self::RoleList
        )
    }
}

/// What the audit log gets besides denials.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Audit {
    /// A line for each log entry, if the method makes any.
    Effects,
    /// A line for each allowed call, because no log entry names its caller.
    Calls,
}

/// The rules of one method. None has a default, so a new method cannot leave one out.
pub(super) struct MethodRules {
    pub(super) rpc: Rpc,
    pub(super) callers: AllowedCallers,
    /// Decides whether learners and diverged members serve it.
    pub(super) subject: Subject,
    pub(super) audit: Audit,
}

macro_rules! methods {
    ($($service:literal { $($method:literal $kind:ident $callers:ident $subject:ident $audit:ident $rpc:expr;)* })*) => {
        /// Every gRPC method, in the order of `RULES`.
        pub const METHODS: &[GrpcMethod] = &[$($(
            GrpcMethod { path: concat!("/", $service, "/", $method), kind: MethodKind::$kind },
        )*)*];
        /// The rules of each method, indexed like [`METHODS`].
        pub(super) const RULES: &[MethodRules] = &[$($(MethodRules {
            rpc: $rpc,
            callers: AllowedCallers::$callers,
            subject: Subject::$subject,
            audit: Audit::$audit,
        },)*)*];
    };
}

// Name, kind, callers, subject, audit, dispatch.
methods! {
    "etcdserverpb.KV" {
        "Range"                Unary        ByRequest  Data           Effects Rpc::Range;
        "RangeStream"          ServerStream ByRequest  Data           Effects Rpc::RangeStream;
        "Put"                  Unary        ByRequest  Data           Effects Rpc::Put;
        "DeleteRange"          Unary        ByRequest  Data           Effects Rpc::DeleteRange;
        "Txn"                  Unary        ByRequest  Data           Effects Rpc::Txn;
        "Compact"              Unary        Root       Data           Effects Rpc::Compact;
    }
    "etcdserverpb.Watch" {
        "Watch"                Bidi         ByRequest  Data           Effects Rpc::Watch;
    }
    "etcdserverpb.Lease" {
        "LeaseGrant"           Unary        Identified Data           Effects Rpc::LeaseGrant;
        "LeaseRevoke"          Unary        Identified Data           Effects Rpc::LeaseRevoke;
        "LeaseKeepAlive"       Bidi         ByRequest  Data           Effects Rpc::LeaseKeepAlive;
        "LeaseTimeToLive"      Unary        Identified Data           Effects Rpc::LeaseTimeToLive;
        "LeaseLeases"          Unary        Identified Data           Effects Rpc::LeaseLeases;
    }
    "etcdserverpb.Cluster" {
        "MemberAdd"            Unary        Root       Administration Calls   Rpc::MemberAdd;
        "MemberRemove"         Unary        Root       Administration Calls   Rpc::MemberRemove;
        "MemberUpdate"         Unary        Root       Administration Calls   Rpc::MemberUpdate;
        "MemberList"           Unary        Identified Administration Effects Rpc::MemberList;
        "MemberPromote"        Unary        Root       Administration Calls   Rpc::MemberPromote;
    }
    "etcdserverpb.Maintenance" {
        "Alarm"                Unary        Identified Administration Effects Rpc::Alarm;
        "Status"               Unary        Identified Diagnosis      Effects Rpc::Status;
        "Defragment"           Unary        Root       Administration Calls   Rpc::Defragment;
        "Hash"                 Unary        Root       Administration Effects Rpc::Hash;
        "HashKV"               Unary        Root       Administration Effects Rpc::HashKv;
        "Snapshot"             ServerStream Root       OwnCopy        Calls   Rpc::Snapshot;
        "MoveLeader"           Unary        Root       Administration Calls   Rpc::MoveLeader;
        "Downgrade"            Unary        Root       Administration Calls   Rpc::Downgrade;
    }
    "etcdserverpb.Auth" {
        "AuthEnable"           Unary        ByRequest  Administration Effects Rpc::Auth(AuthRpc::AuthEnable);
        "AuthDisable"          Unary        ByRequest  Administration Effects Rpc::Auth(AuthRpc::AuthDisable);
        "AuthStatus"           Unary        ByRequest  Administration Effects Rpc::Auth(AuthRpc::AuthStatus);
        "Authenticate"         Unary        Anyone     Administration Effects Rpc::Authenticate;
        "UserAdd"              Unary        ByRequest  Administration Effects Rpc::Auth(AuthRpc::UserAdd);
        "UserGet"              Unary        ByRequest  Administration Effects Rpc::Auth(AuthRpc::UserGet);
        "UserList"             Unary        ByRequest  Administration Effects Rpc::Auth(AuthRpc::UserList);
        "UserDelete"           Unary        ByRequest  Administration Effects Rpc::Auth(AuthRpc::UserDelete);
        "UserChangePassword"   Unary        ByRequest  Administration Effects Rpc::Auth(AuthRpc::UserChangePassword);
        "UserGrantRole"        Unary        ByRequest  Administration Effects Rpc::Auth(AuthRpc::UserGrantRole);
        "UserRevokeRole"       Unary        ByRequest  Administration Effects Rpc::Auth(AuthRpc::UserRevokeRole);
        "RoleAdd"              Unary        ByRequest  Administration Effects Rpc::Auth(AuthRpc::RoleAdd);
        "RoleGet"              Unary        ByRequest  Administration Effects Rpc::Auth(AuthRpc::RoleGet);
        "RoleList"             Unary        ByRequest  Administration Effects Rpc::Auth(AuthRpc::RoleList);
        "RoleDelete"           Unary        ByRequest  Administration Effects Rpc::Auth(AuthRpc::RoleDelete);
        "RoleGrantPermission"  Unary        ByRequest  Administration Effects Rpc::Auth(AuthRpc::RoleGrantPermission);
        "RoleRevokePermission" Unary        ByRequest  Administration Effects Rpc::Auth(AuthRpc::RoleRevokePermission);
    }
    "v3lockpb.Lock" {
        "Lock"                 Unary        ByRequest  Data           Effects Rpc::Lock;
        "Unlock"               Unary        ByRequest  Data           Effects Rpc::Unlock;
    }
    "v3electionpb.Election" {
        "Campaign"             Unary        ByRequest  Data           Effects Rpc::Campaign;
        "Proclaim"             Unary        ByRequest  Data           Effects Rpc::Proclaim;
        "Leader"               Unary        ByRequest  Data           Effects Rpc::Leader;
        "Observe"              ServerStream ByRequest  Data           Effects Rpc::Observe;
        "Resign"               Unary        ByRequest  Data           Effects Rpc::Resign;
    }
    "grpc.health.v1.Health" {
        "Check"                Unary        Anyone     Data           Effects Rpc::HealthCheck;
        "List"                 Unary        Anyone     Data           Effects Rpc::HealthList;
        "Watch"                ServerStream Anyone     Data           Effects Rpc::HealthWatch;
    }
    "kvorumpb.Insight" {
        "Usage"                Unary        Identified Data           Effects Rpc::Usage;
        "History"              Unary        Identified Data           Effects Rpc::History;
        "RevisionAt"           Unary        Root       Data           Effects Rpc::RevisionAt;
        "Top"                  Unary        Root       Diagnosis      Effects Rpc::Top;
        "FilteredTop"          Unary        Root       Diagnosis      Effects Rpc::FilteredTop;
        "Quotas"               Unary        Identified Data           Effects Rpc::Quotas;
        "Report"               Unary        ByRequest  Diagnosis      Effects Rpc::Report;
    }
}

#[cfg(test)]
mod tests {
    use super::{AllowedCallers, Audit, METHODS, RULES};

    #[test]
    fn every_grpc_method_has_unique_table_entry_and_path() {
        for (at, rules) in RULES.iter().enumerate() {
            let path = METHODS[at].path;
            assert!(RULES[..at].iter().all(|it| it.rpc != rules.rpc), "{path}");
            // The line is written by the check that depends on the method alone.
            let is_checked = matches!(
                rules.callers,
                AllowedCallers::Root | AllowedCallers::Identified
            );
            assert!(is_checked || rules.audit == Audit::Effects, "{path}");
        }
        let mut paths: Vec<_> = METHODS.iter().map(|method| method.path).collect();
        paths.sort_unstable();
        paths.dedup();
        assert_eq!(paths.len(), METHODS.len());
    }
}
