//! Checks a watcher's permission when it is created, and again whenever users or roles change.

use std::sync::Arc;

use kvorum_auth::CallUser;
use kvorum_member::apply::RequestError;
use kvorum_member::auth::AuthStore;
use kvorum_mvcc::watch::StreamId;
use kvorum_proto::etcdserverpb::WatchCreateRequest;

use super::WatchThread;
use crate::errors::cancel_reason;

impl WatchThread {
    /// Records the stream's user if it may watch these keys. Otherwise returns the reason for the client.
    pub(super) fn authorize_watcher_and_record_user(
        &mut self,
        stream: StreamId,
        request: &WatchCreateRequest,
        user: Result<CallUser, RequestError>,
    ) -> Result<(), String> {
        let user = user.map_err(cancel_reason)?;
        // No key is empty, so an empty start stands for the lowest key, which is the zero byte.
        let key = match &request.key[..] {
            [] => &[0],
            key => key,
        };
        let access = self.permissions.permission_checker(user.principal());
        access
            .check_read(key, &request.range_end)
            .map_err(cancel_reason)?;
        // Tokens are ignored while authentication is disabled, so the stream keeps its previous user.
        if let Some(stream) = self.streams.get_mut(&stream)
            && !user.is_anonymous()
        {
            stream.user = user;
        }
        Ok(())
    }

    pub(super) fn update_permissions_and_cancel_denied_watchers(
        &mut self,
        permissions: Arc<AuthStore>,
    ) {
        for (id, stream) in &self.streams {
            let access = permissions.permission_checker(stream.user.principal());
            // The root role may read every key, as may anyone while authentication is disabled.
            // Such a stream has no watcher to cancel.
            if access.check_root().is_err() {
                self.hub.cancel_unauthorized_watchers(*id, |keys| {
                    let verdict = access.check_read(&keys.start, keys.range_end());
                    verdict.err().map(cancel_reason)
                });
            }
        }
        self.permissions = permissions;
    }
}
