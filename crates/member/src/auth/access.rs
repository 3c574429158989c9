//! Permission checks: may this user make this request?

use kvorum_proto::etcdserverpb::internal_raft_request::Payload;
use kvorum_proto::etcdserverpb::request_op::Request;
use kvorum_proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RequestHeader, TxnRequest};
use kvorum_proto::ids::{LeaseId, RequestId};

use super::inverted_range;
use super::role::{AccessKind, RangeEnd, UNBOUNDED};
use super::store::{AuthStore, ROOT, StoredUser};
use crate::lease::LeaseTable;
use crate::request_error::RequestError;

/// The user on whose behalf a request is made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Principal<'a> {
    /// The name of the user.
    pub name: &'a str,
    /// The auth revision at which the user was identified; 0 for an anonymous caller. Key requests fail once
    /// the auth store has a higher revision.
    pub revision: u64,
}

impl<'a> Principal<'a> {
    /// A caller without credentials.
    pub const ANONYMOUS: Self = Self {
        name: "",
        revision: 0,
    };

    /// The principal for the server's own requests, which need no token.
    pub const SERVER: Self = Self::valid_at_any_revision(ROOT);

    /// A user whose identity stays valid when the auth store changes. Permissions are still checked.
    pub const fn valid_at_any_revision(name: &'a str) -> Self {
        Self {
            name,
            revision: u64::MAX,
        }
    }

    /// The user named in a log entry's request header.
    pub fn from_header(header: Option<&'a RequestHeader>) -> Self {
        header.map_or(Self::ANONYMOUS, |header| Self {
            name: &header.username,
            revision: header.auth_revision,
        })
    }

    /// Builds the request header for a log entry proposed on behalf of this user.
    pub fn to_header(self, id: RequestId) -> RequestHeader {
        RequestHeader {
            id: id.0,
            username: self.name.to_owned(),
            auth_revision: self.revision,
        }
    }
}

/// Checks one user's permissions against one state of the auth store.
///
/// Every check passes while authentication is disabled. Otherwise it fails with `UserEmpty` for an anonymous caller,
/// with `AuthOldRevision` if keys are involved and the principal is outdated, or with `PermissionDenied`.
#[derive(Clone, Copy)]
pub struct PermissionChecker<'a> {
    store: &'a AuthStore,
    principal: Principal<'a>,
    user: Option<&'a StoredUser>,
}

type CheckResult = Result<(), RequestError>;

impl AuthStore {
    /// Returns the permission checks for `principal`.
    pub fn permission_checker<'a>(&'a self, principal: Principal<'a>) -> PermissionChecker<'a> {
        PermissionChecker {
            store: self,
            principal,
            user: self.user(principal.name),
        }
    }
}

impl PermissionChecker<'_> {
    /// Requires an authenticated caller. A client certificate is enough, even if its name is not a user.
    pub fn check_identified(self) -> CheckResult {
        if self.store.status.enabled && self.principal.revision == 0 {
            return Err(RequestError::UserEmpty);
        }
        Ok(())
    }

    /// Requires the root role. An unknown user gets `UserNotFound`.
    pub fn check_root(self) -> CheckResult {
        match self.user {
            _ if !self.store.status.enabled => Ok(()),
            _ if self.principal.name.is_empty() => Err(RequestError::UserEmpty),
            None => Err(RequestError::UserNotFound),
            Some(user) if user.has_role(ROOT) => Ok(()),
            Some(_) => Err(RequestError::PermissionDenied),
        }
    }

    /// Requires read permission on a key or range, in the form that requests use.
    pub fn check_read(self, key: &[u8], range_end: &[u8]) -> CheckResult {
        self.check_permission_on_range(AccessKind::Read, key, range_end)
    }

    /// Requires READ on each key, or the root role.
    pub fn check_read_each(self, keys: impl IntoIterator<Item: AsRef<[u8]>>) -> CheckResult {
        self.check_permission_on_each_key(AccessKind::Read, keys)
    }

    /// Requires WRITE on each key of a lease, or the root role: a lease controls the lifetime of its keys.
    pub fn check_lease_access(self, id: LeaseId, grants: &LeaseTable) -> CheckResult {
        let Some(grant) = grants.lease(id) else {
            return Ok(());
        };
        // Usually one permission covers all keys, which saves a check of each on every put and keep-alive.
        let mut keys = grant.keys();
        let may_write = |key, end| {
            self.check_permission_on_range(AccessKind::Write, key, end)
                .is_ok()
        };
        if let (Some(first), Some(last)) = (keys.next(), keys.next_back())
            && may_write(first, last)
            && may_write(last, &[])
        {
            return Ok(());
        }
        self.check_permission_on_each_key(AccessKind::Write, grant.keys())
    }

    /// Checks the permissions for a proposal. Without `grants`, keys attached to leases are not checked.
    pub fn check_request(self, request: &Payload, grants: Option<&LeaseTable>) -> CheckResult {
        if !self.store.status.enabled {
            return Ok(());
        }
        let has_role = |role: &str| self.user.is_some_and(|user| user.has_role(role));
        match request {
            Payload::Range(range) => self.check_read(&range.key, &range.range_end),
            Payload::Put(put) => self.check_put(put, grants),
            Payload::DeleteRange(delete) => self.check_delete(delete),
            Payload::Txn(txn) => self.check_txn(txn, grants),
            Payload::LeaseRevoke(revoke) => grants.map_or(Ok(()), |grants| {
                self.check_lease_access(LeaseId(revoke.id), grants)
            }),
            Payload::AuthUserGet(get) if get.name == self.principal.name => Ok(()),
            Payload::AuthRoleGet(get) if has_role(&get.role) => Ok(()),
            Payload::AuthEnable(_)
            | Payload::AuthDisable(_)
            | Payload::AuthUserAdd(_)
            | Payload::AuthUserDelete(_)
            | Payload::AuthUserGet(_)
            | Payload::AuthUserList(_)
            | Payload::AuthUserChangePassword(_)
            | Payload::AuthUserGrantRole(_)
            | Payload::AuthUserRevokeRole(_)
            | Payload::AuthRoleAdd(_)
            | Payload::AuthRoleDelete(_)
            | Payload::AuthRoleGet(_)
            | Payload::AuthRoleList(_)
            | Payload::AuthRoleGrantPermission(_)
            | Payload::AuthRoleRevokePermission(_) => self.check_root(),
            // These requests need no permission, are internal, or are checked only by the member that
            // receives the call.
            Payload::AuthStatus(_)
            | Payload::Authenticate(_)
            | Payload::Compaction(_)
            | Payload::LeaseGrant(_)
            | Payload::LeaseCheckpoint(_)
            | Payload::Alarm(_)
            | Payload::ClusterVersionSet(_)
            | Payload::ClusterMemberAttrSet(_)
            | Payload::DowngradeInfoSet(_)
            | Payload::DowngradeVersionTest(_)
            | Payload::V2(_) => Ok(()),
        }
    }

    /// Checks permissions for all comparisons and both branches of a transaction, whichever will run.
    pub fn check_txn(self, txn: &TxnRequest, grants: Option<&LeaseTable>) -> CheckResult {
        for compare in &txn.compare {
            self.check_read(&compare.key, &compare.range_end)?;
        }
        let mut operations = txn.success.iter().chain(&txn.failure);
        operations.try_for_each(|operation| match &operation.request {
            Some(Request::RequestRange(range)) => self.check_read(&range.key, &range.range_end),
            Some(Request::RequestPut(put)) => self.check_put(put, grants),
            Some(Request::RequestDeleteRange(delete)) => self.check_delete(delete),
            Some(Request::RequestTxn(nested)) => self.check_txn(nested, grants),
            None => Ok(()),
        })
    }

    fn check_put(self, put: &PutRequest, grants: Option<&LeaseTable>) -> CheckResult {
        self.check_permission_on_range(AccessKind::Write, &put.key, &[])?;
        if let Some(grants) = grants {
            self.check_lease_access(LeaseId(put.lease), grants)?;
        }
        // The response shows the previous value, so the caller must be allowed to read it.
        if put.prev_kv {
            self.check_read(&put.key, &[])?;
        }
        Ok(())
    }

    fn check_delete(self, delete: &DeleteRangeRequest) -> CheckResult {
        self.check_permission_on_range(AccessKind::Write, &delete.key, &delete.range_end)?;
        // The response shows the deleted values, so the caller must be allowed to read them.
        if delete.prev_kv {
            self.check_read(&delete.key, &delete.range_end)?;
        }
        Ok(())
    }

    fn check_permission_on_each_key(
        self,
        right: AccessKind,
        keys: impl IntoIterator<Item: AsRef<[u8]>>,
    ) -> CheckResult {
        let mut keys = keys.into_iter();
        self.check_root().or_else(|_| {
            keys.try_for_each(|key| self.check_permission_on_range(right, key.as_ref(), &[]))
        })
    }

    fn check_permission_on_range(
        self,
        right: AccessKind,
        key: &[u8],
        range_end: &[u8],
    ) -> CheckResult {
        if !self.store.status.enabled {
            return Ok(());
        }
        self.check_identified()?;
        // The user may have been deleted or given a new password since the caller was identified.
        if self.principal.revision < self.store.status.revision {
            return Err(RequestError::AuthOldRevision);
        }
        match self.user {
            Some(user)
                if user.has_role(ROOT) || self.roles_cover_range(user, right, key, range_end) =>
            {
                Ok(())
            }
            _ => Err(RequestError::PermissionDenied),
        }
    }

    /// Whether the user's roles together cover the range without a gap.
    fn roles_cover_range(
        self,
        user: &StoredUser,
        right: AccessKind,
        key: &[u8],
        range_end: &[u8],
    ) -> bool {
        let roles = || {
            user.roles
                .iter()
                .filter_map(|name| self.store.roles.get(name))
        };
        let is_bounded = range_end != UNBOUNDED;
        if is_bounded && !range_end.is_empty() && range_end < key {
            let ranges = roles().flat_map(|role| role.granted_ranges(right));
            return inverted_range::is_inverted_range_permitted(ranges, key, range_end);
        }
        // No single role has to cover the whole range, so continue at the farthest end that any role reaches.
        let mut next = key;
        loop {
            match roles()
                .filter_map(|role| role.granted_range_end(right, next))
                .max()
            {
                None => return false,
                Some(RangeEnd::Unbounded) => return true,
                // This also completes the permission check for a single key, whose `range_end` is empty.
                Some(RangeEnd::Before(end)) if is_bounded && *range_end <= end[..] => return true,
                Some(RangeEnd::Before(end)) => next = end,
            }
        }
    }
}
