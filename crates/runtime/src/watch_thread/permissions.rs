//! Checks a watcher's permission and its user's password when it is created, and again whenever users or roles change.

use std::sync::Arc;

use kvorum_auth::CallUser;
use kvorum_member::apply::RequestError;
use kvorum_member::auth::AuthStore;
use kvorum_mvcc::watch::{StreamId, WatchHubInput};
use kvorum_proto::etcdserverpb::WatchCreateRequest;
use kvorum_transport::{Code, Status};

use super::{WatchDestination, WatchThread};
use crate::errors::cancel_reason;

const PASSWORD_CHANGED: &str = "etcdserver: the password of the user has changed";

impl WatchThread {
    /// Records the stream's user if it may watch these keys. Otherwise returns the reason for the client.
    pub(super) fn authorize_watcher_and_record_user(
        &mut self,
        stream: StreamId,
        request: &WatchCreateRequest,
        user: Result<CallUser, RequestError>,
    ) -> Result<(), String> {
        let user = user.map_err(cancel_reason)?;
        if user.has_outlived_password(&self.permissions) {
            return Err(cancel_reason(RequestError::InvalidAuthToken));
        }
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
        self.end_streams_with_old_password(&permissions);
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

    /// A client's stream ends as if its member had failed. The client then opens a new one, for which it has to log in
    /// again. So one that knows the password misses no event, also when a tool has only set the same password anew.
    fn end_streams_with_old_password(&mut self, store: &AuthStore) {
        let now = self.clock.now();
        self.streams.retain(|&stream, state| {
            // A deleted user has lost the permissions, which is the clearer reason.
            let is_deleted = || store.user(state.user.principal().name).is_none();
            if !state.user.has_outlived_password(store) || is_deleted() {
                return true;
            }
            let WatchDestination::Client(sink, _) = &state.target else {
                let reason = |_: &_| Some(PASSWORD_CHANGED.to_owned());
                self.hub.cancel_unauthorized_watchers(stream, reason);
                return true;
            };
            sink.finish(Err(Status::new(Code::Unavailable, PASSWORD_CHANGED)));
            self.hub.step(now, WatchHubInput::StreamClosed { stream });
            false
        });
    }
}
