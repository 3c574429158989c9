//! Every function, type, field, variant and constant of the released `kvorum-client`.

use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kvorum_client::judged::{self, Finding};
use kvorum_client::{
    Client, Code, CompareResult, Config, Credentials, DowngradeAction, Election, Endpoint, Error,
    KeyRange, LeaseKeeper, Mirror, Mutex, Namespace, NamespaceWatcher, Observer, Operation,
    PermissionType, Session, Snapshot, Status, Tls, TlsOptions, Txn, Watcher, trust,
};
use kvorum_proto::etcdserverpb as pb;
use kvorum_proto::ids::{LeaseId, MemberId};
use kvorum_proto::mvccpb::KeyValue;
use rustls::ClientConfig;
use rustls::client::danger::ServerCertVerifier;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::danger::ClientCertVerifier;

implements!(Config: Clone + Debug + Send + Sync);
implements!(Client: Clone + Send + Sync);
implements!(Endpoint: Clone + Debug + PartialEq + Eq + Display + FromStr<Err = Error> + Send + Sync);
implements!(Status: Clone + Debug + PartialEq + Eq + std::error::Error + Send + Sync);
implements!(Code: Clone + Copy + Debug + PartialEq + Eq + PartialOrd + Ord + Hash + Display + Send + Sync);
implements!(Error: Clone + Debug + PartialEq + std::error::Error + From<Status> + Send + Sync);
implements!(Credentials: Clone + PartialEq + Eq + Debug + Send + Sync);
implements!(KeyRange: Clone + Debug + PartialEq + Eq + Send + Sync);
implements!(LeaseKeeper: Send + Sync);
implements!(Mirror: Send + Sync);
implements!(Namespace: Clone + Send + Sync);
implements!(NamespaceWatcher: Send + Sync);
implements!(Session: Send + Sync);
implements!(Mutex: Send + Sync);
implements!(Election: Send + Sync);
implements!(Observer: Send + Sync);
implements!(Snapshot: Send + Sync);
implements!(TlsOptions: Clone + Debug + Default + Send + Sync);
implements!(Tls: Clone + Debug + Send + Sync);
implements!(Txn: Clone + Debug + Default + Send + Sync);
implements!(Operation: Clone + Debug + From<pb::RangeRequest> + From<pb::PutRequest> + From<pb::DeleteRangeRequest> + From<pb::TxnRequest> + Send + Sync);
implements!(Watcher: Send + Sync);

has_fields! { Config {
    endpoints: Vec<String>, dial_timeout: Duration, keep_alive_time: Duration, keep_alive_timeout: Duration,
    request_bytes_max: usize, response_bytes_max: usize, tls: Option<Tls>, credentials: Option<Credentials>
} }
has_fields! { TlsOptions {
    ca_file: Option<PathBuf>, cert_file: Option<PathBuf>, key_file: Option<PathBuf>,
    server_name: Option<String>, skip_verify: bool
} }
has_fields! { Status { code: Code, message: String } }
has_fields! { KeyRange { key: Bytes, range_end: Bytes } }

const CODES: &[Code] = &[
    Code(3_u32),
    Code::OK,
    Code::CANCELED,
    Code::UNKNOWN,
    Code::DEADLINE_EXCEEDED,
    Code::NOT_FOUND,
    Code::PERMISSION_DENIED,
    Code::RESOURCE_EXHAUSTED,
    Code::FAILED_PRECONDITION,
    Code::INTERNAL,
    Code::UNAVAILABLE,
    Code::UNAUTHENTICATED,
];
const ACCEPTED: Finding = Ok::<(), rustls::Error>(());

fn match_credentials(credentials: Credentials) -> Vec<String> {
    match credentials {
        Credentials::Password { user, password } => vec![user, password],
        Credentials::Token(token) => vec![token],
    }
}

fn match_error(error: Error) {
    fn has_type<T>(_: T) {}
    match error {
        Error::Status(status) => has_type::<Status>(status),
        Error::DeadlineExceeded {
            method,
            endpoints,
            reason,
        } => has_type::<(&'static str, String, Option<String>)>((method, endpoints, reason)),
        Error::BadEndpoint { endpoint, reason } => has_type::<[String; 2]>([endpoint, reason]),
        Error::Page { url, reason } => has_type::<[String; 2]>([url, reason]),
        Error::Tls(text) | Error::Discovery(text) => has_type::<String>(text),
        Error::WatchCanceled(response) => has_type::<Box<pb::WatchResponse>>(response),
        Error::Protocol(text) => has_type::<&'static str>(text),
        Error::NoEndpoints | Error::SessionExpired | Error::NotLeader => {}
    }
}

/// Programs pass these futures to `tokio::spawn`.
fn sendable<F: Future + Send>(future: F) -> F {
    future
}

async fn client_auth_enable(this: &Client) -> Result<pb::AuthEnableResponse, Error> {
    sendable(Client::auth_enable(this)).await
}

async fn client_auth_disable(this: &Client) -> Result<pb::AuthDisableResponse, Error> {
    sendable(Client::auth_disable(this)).await
}

async fn client_auth_status(this: &Client) -> Result<pb::AuthStatusResponse, Error> {
    sendable(Client::auth_status(this)).await
}

async fn client_user_delete(
    this: &Client,
    name: &str,
) -> Result<pb::AuthUserDeleteResponse, Error> {
    sendable(Client::user_delete(this, name)).await
}

async fn client_user_get(this: &Client, name: &str) -> Result<pb::AuthUserGetResponse, Error> {
    sendable(Client::user_get(this, name)).await
}

async fn client_user_list(this: &Client) -> Result<pb::AuthUserListResponse, Error> {
    sendable(Client::user_list(this)).await
}

async fn client_user_change_password(
    this: &Client,
    name: &str,
    password: &str,
) -> Result<pb::AuthUserChangePasswordResponse, Error> {
    sendable(Client::user_change_password(this, name, password)).await
}

async fn client_user_grant_role(
    this: &Client,
    user: &str,
    role: &str,
) -> Result<pb::AuthUserGrantRoleResponse, Error> {
    sendable(Client::user_grant_role(this, user, role)).await
}

async fn client_user_revoke_role(
    this: &Client,
    user: &str,
    role: &str,
) -> Result<pb::AuthUserRevokeRoleResponse, Error> {
    sendable(Client::user_revoke_role(this, user, role)).await
}

async fn client_role_add(this: &Client, name: &str) -> Result<pb::AuthRoleAddResponse, Error> {
    sendable(Client::role_add(this, name)).await
}

async fn client_role_get(this: &Client, role: &str) -> Result<pb::AuthRoleGetResponse, Error> {
    sendable(Client::role_get(this, role)).await
}

async fn client_role_list(this: &Client) -> Result<pb::AuthRoleListResponse, Error> {
    sendable(Client::role_list(this)).await
}

async fn client_role_delete(
    this: &Client,
    role: &str,
) -> Result<pb::AuthRoleDeleteResponse, Error> {
    sendable(Client::role_delete(this, role)).await
}

async fn client_user_add(
    this: &Client,
    name: &str,
    password: Option<&str>,
) -> Result<pb::AuthUserAddResponse, Error> {
    sendable(Client::user_add(this, name, password)).await
}

async fn client_role_grant_permission(
    this: &Client,
    role: &str,
    kind: PermissionType,
    range: KeyRange,
) -> Result<pb::AuthRoleGrantPermissionResponse, Error> {
    sendable(Client::role_grant_permission(this, role, kind, range)).await
}

async fn client_role_revoke_permission(
    this: &Client,
    role: &str,
    range: KeyRange,
) -> Result<pb::AuthRoleRevokePermissionResponse, Error> {
    sendable(Client::role_revoke_permission(this, role, range)).await
}

fn config_new<S: Into<String>>(endpoints: impl IntoIterator<Item = S>) -> Config {
    Config::new(endpoints)
}

fn client_new(config: &Config) -> Result<Client, Error> {
    Client::new(config)
}

fn client_with_timeout(this: &Client, timeout: Duration) -> Client {
    Client::with_timeout(this, timeout)
}

fn client_with_require_leader(this: &Client) -> Client {
    Client::with_require_leader(this)
}

fn client_with_repeated_writes(this: &Client) -> Client {
    Client::with_repeated_writes(this)
}

async fn client_authenticate(this: &Client) -> Result<(), Error> {
    sendable(Client::authenticate(this)).await
}

async fn discover(domain: &str, suffix: &str) -> Result<Vec<String>, Error> {
    sendable(kvorum_client::discover(domain, suffix)).await
}

async fn look_up_service(name: &str) -> Result<Vec<(String, u16)>, Error> {
    sendable(kvorum_client::look_up_service(name)).await
}

async fn look_up_address(address: IpAddr) -> Result<Vec<String>, Error> {
    sendable(kvorum_client::look_up_address(address)).await
}

fn status_is_known(this: &Status) -> bool {
    Status::is_known(this)
}

fn error_status(this: &Error) -> Option<&Status> {
    Error::status(this)
}

fn error_says(this: &Error, text: &str) -> bool {
    Error::says(this, text)
}

fn server(
    verifier: Arc<dyn ServerCertVerifier>,
    judge: impl Fn(&CertificateDer<'_>, &ServerName<'_>, Finding) -> Finding + Send + Sync + 'static,
) -> Arc<dyn ServerCertVerifier> {
    judged::server(verifier, judge)
}

fn caller(
    verifier: Arc<dyn ClientCertVerifier>,
    judge: impl Fn(&CertificateDer<'_>, Finding) -> Finding + Send + Sync + 'static,
) -> Arc<dyn ClientCertVerifier> {
    judged::caller(verifier, judge)
}

fn key_range_single(key: impl Into<Bytes>) -> KeyRange {
    KeyRange::single(key)
}

fn key_range_between(key: impl Into<Bytes>, end: impl Into<Bytes>) -> KeyRange {
    KeyRange::between(key, end)
}

fn key_range_prefix(prefix: impl Into<Bytes>) -> KeyRange {
    KeyRange::prefix(prefix)
}

fn key_range_from_key(key: impl Into<Bytes>) -> KeyRange {
    KeyRange::from_key(key)
}

fn prefix_end(prefix: &[u8]) -> Bytes {
    kvorum_client::prefix_end(prefix)
}

async fn client_range(
    this: &Client,
    request: &pb::RangeRequest,
) -> Result<pb::RangeResponse, Error> {
    sendable(Client::range(this, request)).await
}

async fn client_range_stream(
    this: &Client,
    request: &pb::RangeRequest,
) -> Result<pb::RangeResponse, Error> {
    sendable(Client::range_stream(this, request)).await
}

async fn client_put(this: &Client, request: &pb::PutRequest) -> Result<pb::PutResponse, Error> {
    sendable(Client::put(this, request)).await
}

async fn client_delete(
    this: &Client,
    request: &pb::DeleteRangeRequest,
) -> Result<pb::DeleteRangeResponse, Error> {
    sendable(Client::delete(this, request)).await
}

async fn client_txn(this: &Client, request: &pb::TxnRequest) -> Result<pb::TxnResponse, Error> {
    sendable(Client::txn(this, request)).await
}

async fn client_compact(
    this: &Client,
    revision: i64,
    physical: bool,
) -> Result<pb::CompactionResponse, Error> {
    sendable(Client::compact(this, revision, physical)).await
}

async fn client_lease_grant(
    this: &Client,
    ttl_seconds: i64,
) -> Result<pb::LeaseGrantResponse, Error> {
    sendable(Client::lease_grant(this, ttl_seconds)).await
}

async fn client_lease_revoke(
    this: &Client,
    lease: LeaseId,
) -> Result<pb::LeaseRevokeResponse, Error> {
    sendable(Client::lease_revoke(this, lease)).await
}

async fn client_lease_time_to_live(
    this: &Client,
    lease: LeaseId,
    keys: bool,
) -> Result<pb::LeaseTimeToLiveResponse, Error> {
    sendable(Client::lease_time_to_live(this, lease, keys)).await
}

async fn client_leases(this: &Client) -> Result<pb::LeaseLeasesResponse, Error> {
    sendable(Client::leases(this)).await
}

async fn client_lease_keep_alive_once(
    this: &Client,
    lease: LeaseId,
) -> Result<pb::LeaseKeepAliveResponse, Error> {
    sendable(Client::lease_keep_alive_once(this, lease)).await
}

fn client_lease_keep_alive(this: &Client, lease: LeaseId) -> LeaseKeeper {
    Client::lease_keep_alive(this, lease)
}

async fn lease_keeper_next(
    this: &mut LeaseKeeper,
) -> Result<Option<pb::LeaseKeepAliveResponse>, Error> {
    sendable(LeaseKeeper::next(this)).await
}

fn mirror_new(client: &Client, prefix: impl Into<Bytes>) -> Mirror {
    Mirror::new(client, prefix)
}

fn mirror_changes_from(client: &Client, prefix: impl Into<Bytes>, revision: i64) -> Mirror {
    Mirror::changes_from(client, prefix, revision)
}

async fn mirror_next_page(this: &mut Mirror) -> Result<Option<Vec<KeyValue>>, Error> {
    sendable(Mirror::next_page(this)).await
}

fn mirror_count(this: &Mirror) -> u64 {
    Mirror::count(this)
}

fn mirror_revision(this: &Mirror) -> i64 {
    Mirror::revision(this)
}

async fn mirror_changes(this: Mirror) -> Result<Watcher, Error> {
    sendable(Mirror::changes(this)).await
}

fn namespace_new(client: &Client, prefix: impl Into<Bytes>) -> Namespace {
    Namespace::new(client, prefix)
}

async fn namespace_range(
    this: &Namespace,
    request: &pb::RangeRequest,
) -> Result<pb::RangeResponse, Error> {
    sendable(Namespace::range(this, request)).await
}

async fn namespace_put(
    this: &Namespace,
    request: &pb::PutRequest,
) -> Result<pb::PutResponse, Error> {
    sendable(Namespace::put(this, request)).await
}

async fn namespace_delete(
    this: &Namespace,
    request: &pb::DeleteRangeRequest,
) -> Result<pb::DeleteRangeResponse, Error> {
    sendable(Namespace::delete(this, request)).await
}

async fn namespace_txn(
    this: &Namespace,
    request: &pb::TxnRequest,
) -> Result<pb::TxnResponse, Error> {
    sendable(Namespace::txn(this, request)).await
}

async fn namespace_watch(
    this: &Namespace,
    request: pb::WatchCreateRequest,
) -> Result<NamespaceWatcher, Error> {
    sendable(Namespace::watch(this, request)).await
}

async fn namespace_lease_time_to_live(
    this: &Namespace,
    lease: LeaseId,
    keys: bool,
) -> Result<pb::LeaseTimeToLiveResponse, Error> {
    sendable(Namespace::lease_time_to_live(this, lease, keys)).await
}

async fn namespace_watcher_next(
    this: &mut NamespaceWatcher,
) -> Result<Option<pb::WatchResponse>, Error> {
    sendable(NamespaceWatcher::next(this)).await
}

async fn client_member_list(
    this: &Client,
    linearizable: bool,
) -> Result<pb::MemberListResponse, Error> {
    sendable(Client::member_list(this, linearizable)).await
}

async fn client_member_add(
    this: &Client,
    peer_urls: Vec<String>,
    is_learner: bool,
) -> Result<pb::MemberAddResponse, Error> {
    sendable(Client::member_add(this, peer_urls, is_learner)).await
}

async fn client_member_remove(
    this: &Client,
    member: MemberId,
) -> Result<pb::MemberRemoveResponse, Error> {
    sendable(Client::member_remove(this, member)).await
}

async fn client_member_update(
    this: &Client,
    member: MemberId,
    peer_urls: Vec<String>,
) -> Result<pb::MemberUpdateResponse, Error> {
    sendable(Client::member_update(this, member, peer_urls)).await
}

async fn client_member_promote(
    this: &Client,
    member: MemberId,
) -> Result<pb::MemberPromoteResponse, Error> {
    sendable(Client::member_promote(this, member)).await
}

async fn client_alarm_list(this: &Client) -> Result<pb::AlarmResponse, Error> {
    sendable(Client::alarm_list(this)).await
}

async fn client_alarm_disarm(
    this: &Client,
    alarm: pb::AlarmMember,
) -> Result<pb::AlarmResponse, Error> {
    sendable(Client::alarm_disarm(this, alarm)).await
}

async fn client_status(this: &Client) -> Result<pb::StatusResponse, Error> {
    sendable(Client::status(this)).await
}

async fn client_hash_kv(this: &Client, revision: i64) -> Result<pb::HashKvResponse, Error> {
    sendable(Client::hash_kv(this, revision)).await
}

async fn client_defragment(this: &Client) -> Result<pb::DefragmentResponse, Error> {
    sendable(Client::defragment(this)).await
}

async fn client_move_leader(
    this: &Client,
    target: MemberId,
) -> Result<pb::MoveLeaderResponse, Error> {
    sendable(Client::move_leader(this, target)).await
}

async fn client_downgrade(
    this: &Client,
    action: DowngradeAction,
    version: &str,
) -> Result<pb::DowngradeResponse, Error> {
    sendable(Client::downgrade(this, action, version)).await
}

async fn fetch_page(config: &Config, path: &str) -> Result<String, Error> {
    sendable(kvorum_client::fetch_page(config, path)).await
}

async fn session_open(client: &Client, ttl_seconds: i64) -> Result<Session, Error> {
    sendable(Session::open(client, ttl_seconds)).await
}

fn session_lease(this: &Session) -> LeaseId {
    Session::lease(this)
}

async fn session_expired(this: &mut Session) {
    sendable(Session::expired(this)).await;
}

async fn session_close(this: Session) -> Result<(), Error> {
    sendable(Session::close(this)).await
}

async fn mutex_lock(session: &Session, name: &str) -> Result<Mutex, Error> {
    sendable(Mutex::lock(session, name)).await
}

async fn mutex_lock_or<S>(
    session: &Session,
    name: &str,
    stop: impl Future<Output = S>,
) -> Result<Result<Mutex, S>, Error> {
    Mutex::lock_or(session, name, stop).await
}

fn mutex_key(this: &Mutex) -> &str {
    Mutex::key(this)
}

fn mutex_header(this: &Mutex) -> &pb::ResponseHeader {
    Mutex::header(this)
}

async fn mutex_unlock(this: Mutex) -> Result<(), Error> {
    sendable(Mutex::unlock(this)).await
}

async fn election_campaign(
    session: &Session,
    name: &str,
    value: impl Into<Bytes>,
) -> Result<Election, Error> {
    Election::campaign(session, name, value).await
}

async fn election_proclaim(this: &Election, value: impl Into<Bytes>) -> Result<(), Error> {
    Election::proclaim(this, value).await
}

fn election_key(this: &Election) -> &str {
    Election::key(this)
}

async fn election_resign(this: Election) -> Result<(), Error> {
    sendable(Election::resign(this)).await
}

fn observer_new(client: &Client, name: &str) -> Observer {
    Observer::new(client, name)
}

async fn observer_next(this: &mut Observer) -> Result<pb::RangeResponse, Error> {
    sendable(Observer::next(this)).await
}

async fn client_snapshot(this: &Client) -> Result<Snapshot, Error> {
    sendable(Client::snapshot(this)).await
}

fn snapshot_version(this: &Snapshot) -> &str {
    Snapshot::version(this)
}

fn snapshot_remaining_bytes(this: &Snapshot) -> u64 {
    Snapshot::remaining_bytes(this)
}

async fn snapshot_next(this: &mut Snapshot) -> Result<Option<Bytes>, Error> {
    sendable(Snapshot::next(this)).await
}

fn tls_new(options: &TlsOptions) -> Result<Tls, Error> {
    Tls::new(options)
}

fn tls_config(this: &Tls) -> Arc<ClientConfig> {
    Tls::config(this)
}

fn tls_server_name(this: &Tls, host: &str) -> Result<ServerName<'static>, String> {
    Tls::server_name(this, host)
}

fn certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, Error> {
    trust::certificates(file)
}

fn trusted(file: Option<&Path>) -> Result<Vec<CertificateDer<'static>>, Error> {
    trust::trusted(file)
}

fn server_verifier(
    ca_file: Option<&Path>,
    provider: Arc<CryptoProvider>,
) -> Result<Arc<dyn ServerCertVerifier>, Error> {
    trust::server_verifier(ca_file, provider)
}

fn is_named(
    named: &[CertificateDer<'_>],
    certificate: &CertificateDer<'_>,
    found: &Finding,
) -> bool {
    trust::is_named(named, certificate, found)
}

fn any_server(provider: Arc<CryptoProvider>) -> Arc<dyn ServerCertVerifier> {
    trust::any_server(provider)
}

fn txn_new() -> Txn {
    Txn::new()
}

fn txn_when(this: Txn, condition: pb::Compare) -> Txn {
    Txn::when(this, condition)
}

fn txn_and_then(this: Txn, operation: impl Into<Operation>) -> Txn {
    Txn::and_then(this, operation)
}

fn txn_or_else(this: Txn, operation: impl Into<Operation>) -> Txn {
    Txn::or_else(this, operation)
}

fn txn_build(this: Txn) -> pb::TxnRequest {
    Txn::build(this)
}

fn compare_version(key: impl Into<Bytes>, result: CompareResult, version: i64) -> pb::Compare {
    kvorum_client::compare_version(key, result, version)
}

fn compare_create_revision(
    key: impl Into<Bytes>,
    result: CompareResult,
    revision: i64,
) -> pb::Compare {
    kvorum_client::compare_create_revision(key, result, revision)
}

fn compare_mod_revision(
    key: impl Into<Bytes>,
    result: CompareResult,
    revision: i64,
) -> pb::Compare {
    kvorum_client::compare_mod_revision(key, result, revision)
}

fn compare_value(
    key: impl Into<Bytes>,
    result: CompareResult,
    value: impl Into<Bytes>,
) -> pb::Compare {
    kvorum_client::compare_value(key, result, value)
}

fn compare_lease(key: impl Into<Bytes>, result: CompareResult, lease: i64) -> pb::Compare {
    kvorum_client::compare_lease(key, result, lease)
}

async fn client_watch(this: &Client, request: pb::WatchCreateRequest) -> Result<Watcher, Error> {
    sendable(Client::watch(this, request)).await
}

async fn watcher_next(this: &mut Watcher) -> Result<Option<pb::WatchResponse>, Error> {
    sendable(Watcher::next(this)).await
}

async fn watcher_request_progress(this: &mut Watcher) -> Result<(), Error> {
    sendable(Watcher::request_progress(this)).await
}
