//! A member's lifecycle: data directory, bootstrap, ports, readiness and shutdown.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use kvorum_member::cluster::{CLUSTER_VERSION, Version};
use kvorum_member::quota::Quota;
use kvorum_mvcc::watch;
use kvorum_proto::etcdserverpb::internal_raft_request::Payload;
use kvorum_proto::membershippb::{
    Attributes, ClusterMemberAttrSetRequest, ClusterVersionSetRequest,
};
use tokio::sync::oneshot;
use tracing::{info, warn};

use crate::ports;
use crate::security::{ClientPortTlsConfigs, PeerTlsAndDialer, expiry};
use crate::services::GrpcServices;
use crate::signals::{StopSignal, StopSignalListener};
use crate::{limits, systemd, upkeep};
use kvorum_auth::Authenticator;
use kvorum_config::{self as config, Config, FeatureGate};
use kvorum_logging as log;
use kvorum_metrics::Metrics;
use kvorum_runtime::bootstrap;
use kvorum_runtime::cluster::{auto_compaction, leader_transfer, promotion, versions};
use kvorum_runtime::disk::data_directory::{self, DataDirectory};
use kvorum_runtime::disk::disk_space;
use kvorum_runtime::disk::disk_space::DiskSpaceMonitor;
use kvorum_runtime::huge_pages::DeferredHugePages;
use kvorum_runtime::peer::Dialer;
use kvorum_runtime::{
    CoreSettings, MemberHandle, MemberSettings, MemberStartOptions, PeerSettings, RequestIdSource,
    RunningMember, StopReason, TaskSpawner,
};
use kvorum_traces::Tracer;
use kvorum_transport::TransportServer;

pub(crate) enum ExitReason {
    /// A stop signal was received.
    Signal(StopSignal),
    /// A stop signal was received during a downgrade to this version.
    Downgrade(Version),
    /// The member stopped by itself.
    Stopped(StopReason),
}

/// Runs the member until it stops.
///
/// # Errors
/// Startup failed.
pub(crate) fn run_member_and_flush_logs(
    config: &Config,
    services: GrpcServices,
    deferred_huge_pages: Option<DeferredHugePages>,
) -> anyhow::Result<ExitReason> {
    let exit = run_member(config, services, deferred_huge_pages);
    log::flush();
    exit
}

fn run_member(
    config: &Config,
    services: GrpcServices,
    deferred_huge_pages: Option<DeferredHugePages>,
) -> anyhow::Result<ExitReason> {
    let data = config.data_dir.as_ref();
    data_directory::detect_and_log_kind(data)?;
    let mut directory = DataDirectory::open(data)?;
    let initialized = bootstrap::is_initialized(config)?;
    config.startup_log_line(initialized).write();
    let security = PeerTlsAndDialer::from_config(config, initialized)?;
    let client_security = ClientPortTlsConfigs::from_config(config)?;
    let connections_max = limits::client_connections_max(limits::raise_open_file_limit())?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(config.worker_threads())
        .on_thread_unpark(kvorum_transport::on_worker_unpark)
        .enable_all()
        .build()?;
    let tasks = TaskSpawner(runtime.handle().clone());
    if let Some(deferred) = deferred_huge_pages {
        tasks.spawn(deferred.enable_once_process_grows());
    }
    let metrics = Arc::new(Metrics::new(config.metrics == "extensive"));
    let tracer = Tracer::start(&config.tracing, runtime.handle())
        .context("invalid --distributed-tracing-address")?;
    // Bind first, so that an address conflict is reported before anything is written.
    let bound = runtime.block_on(async {
        ports::bind_all_listeners(
            config,
            security.server.as_ref(),
            &client_security,
            connections_max,
        )
    })?;
    let mut certificates = security.certificates;
    certificates.extend(client_security.certificates);
    tasks.spawn(expiry::monitor_certificate_expiry(
        certificates,
        Arc::clone(&metrics),
    ));
    let disk = DiskSpaceMonitor::open(
        &directory.member_path().join("state"),
        &config.wal_directory(),
    )?;
    let networking = (runtime.handle(), security.dialer);
    let running = bootstrap_and_start_member(config, &mut directory, &metrics, networking)?;
    tasks.spawn(disk_space::spawn_monitor_thread(
        running.member.clone(),
        disk,
    ));
    let serving = serve_until_shutdown(
        config,
        services,
        running,
        bound,
        metrics,
        tracer.as_ref(),
        initialized,
    );
    let exit = runtime.block_on(serving);
    if let Some(tracer) = tracer {
        runtime.block_on(tracer.finish());
    }
    exit
}

fn bootstrap_and_start_member(
    config: &Config,
    directory: &mut DataDirectory,
    metrics: &Arc<Metrics>,
    (runtime, dialer): (&tokio::runtime::Handle, Dialer),
) -> anyhow::Result<RunningMember> {
    let authenticator = Arc::new(Authenticator::open(config, Arc::clone(metrics))?);
    TaskSpawner(runtime.clone()).spawn(Arc::clone(&authenticator).reload_jwt_keys_periodically());
    let mut request_ids = None;
    let bootstrapped =
        bootstrap::bootstrap_member(config, directory, runtime, &dialer, |member| {
            request_ids
                .insert(RequestIdSource::new(member))
                .first_request_id()
        })?;
    directory.write_format_version()?;
    let election_timeout = bootstrap::election_timeout(config);
    let identity = bootstrapped.identity;
    let request_ids = request_ids.unwrap_or_else(|| RequestIdSource::new(identity.member));
    let options = MemberStartOptions {
        settings: CoreSettings {
            tick: Duration::from_millis(config.heartbeat_interval_ms),
            request_timeout: bootstrap::request_timeout(config),
            election_timeout,
            compaction_pause: config.compaction_sleep_interval.to_duration(),
            compaction_step_records: config.compaction_step_records(),
            checkpoint: bootstrap::checkpoint_policy(config),
            warning_apply_duration: config.warning_apply_duration.to_duration(),
        },
        watch: watch::WatchHubConfig {
            cluster: identity.cluster,
            member: identity.member,
            message_bytes_max: config.max_request_bytes as usize + watch::FRAGMENT_OVERHEAD_BYTES,
            progress_interval: config.watch_progress_notify_interval.to_duration(),
            leaderless_max: 3 * election_timeout,
            seed: identity.member.0,
        },
        member: MemberSettings {
            quota: Quota::from_flag(config.quota_backend_bytes),
            request_timeout: bootstrap::request_timeout(config),
            serves_v2: config.enable_v2,
            strict_reconfig_check: config.strict_reconfig_check,
            learners_max: usize::try_from(config.max_learners).unwrap_or(usize::MAX),
            compares_digests: config.kvorum_digest,
            unhealthy_during_defrag: config
                .feature_gates
                .enabled(FeatureGate::StopGRPCServiceOnDefrag),
        },
        authenticator,
        peers: PeerSettings {
            urls: config
                .initial_advertise_peer_urls
                .iter()
                .map(ToString::to_string)
                .collect(),
            state_directory: config.member_directory().join("state"),
            dialer,
            read_timeout: config.raft_read_timeout.to_duration(),
            runtime: runtime.clone(),
        },
        scrub_pause: config.kvorum_scrub_pause.to_duration(),
        metrics: Arc::clone(metrics),
    };
    ports::set_static_info_metrics(config, identity, metrics);
    Ok(RunningMember::start(bootstrapped, request_ids, options)?)
}

const PUBLISH_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Opens the ports, publishes the member, and serves until a signal or a fatal error.
async fn serve_until_shutdown(
    config: &Config,
    services: GrpcServices,
    mut running: RunningMember,
    mut bound: ports::BoundListeners,
    metrics: Arc<Metrics>,
    tracer: Option<&Tracer>,
    initialized: bool,
) -> anyhow::Result<ExitReason> {
    let mut signals = StopSignalListener::install_handlers()?;
    let member = running.member.clone();
    let peer_server = ports::start_peer_server(config, &mut bound, &running, &metrics);
    upkeep::spawn_version_and_corruption_monitors(config, &member);
    let tasks = TaskSpawner::current();
    if let Some(retention) = config::auto_compaction_retention(config)? {
        tasks.spawn(auto_compaction::run_auto_compaction(
            member.clone(),
            retention,
        ));
    }
    if config.kvorum_promote_learners {
        tasks.spawn(promotion::promote_caught_up_learners_periodically(
            member.clone(),
        ));
    }
    if config.initial_election_tick_advance {
        tasks.spawn(leader_transfer::fast_forward_first_election(member.clone()));
    }
    let services = (services.create)(config, member.clone(), Arc::clone(&metrics));
    let server = ports::start_client_server(config, bound, services, &member, metrics, tracer);
    ports::log_listening_ports(config, member.identity());
    let joining = async {
        upkeep::run_startup_defrag_and_corruption_check(config, &member, initialized).await?;
        anyhow::Ok(publish_member_attributes_and_initial_version(config, &member).await)
    };
    let stopped = tokio::select! {
        published = joining => match published? {
            Ok(()) => None,
            // Publishing the member's attributes fails only if the member has stopped, so wait for the stop
            // reason.
            Err(_) => Some(running.wait_until_stopped().await),
        },
        signal = signals.wait_for_signal() => {
            return Ok(shut_down_gracefully(signal, running, server, peer_server).await);
        }
        reason = running.wait_until_stopped() => Some(reason),
    };
    if let Some(reason) = stopped {
        return Ok(ExitReason::Stopped(reason));
    }
    server.start_serving_grpc_and_v2();
    info!("ready to serve client requests");
    for port in server.client_ports() {
        let (traffic, address) = (port.traffic, &*port.address);
        if port.is_plain {
            info!(
                traffic,
                address, "serving client traffic insecurely; this is strongly discouraged!"
            );
        }
        if port.is_secure {
            info!(traffic, address, "serving client traffic securely");
        }
    }
    systemd::notify_ready();
    tokio::select! {
        signal = signals.wait_for_signal() => {
            Ok(shut_down_gracefully(signal, running, server, peer_server).await)
        }
        reason = running.wait_until_stopped() => Ok(ExitReason::Stopped(reason)),
    }
}

/// Stops accepting connections, gives in-flight calls a grace period, then stops the member.
async fn shut_down_gracefully(
    signal: StopSignal,
    running: RunningMember,
    server: ports::ClientFacingServer,
    peer_server: TransportServer,
) -> ExitReason {
    let member = running.member.clone();
    leader_transfer::transfer_leadership_on_shutdown(&member).await;
    server.into_server().shutdown().await;
    // This ends the streams that peers read, so their port has nothing left to wait for.
    running.close_links();
    peer_server.shutdown().await;
    let downgrade = versions::downgrade_target_if_reached(&member).await;
    let stopped = tokio::task::spawn_blocking(move || running.stop()).await;
    if let Err(error) = stopped {
        warn!(%error, "the member's shutdown task panicked or was canceled");
    }
    info!("closed etcd server");
    downgrade.map_or(ExitReason::Signal(signal), ExitReason::Downgrade)
}

/// Publishes this member's name and client URLs through the log. Once that is applied, the member has a
/// leader and has replayed all earlier entries, so it can serve.
async fn publish_member_attributes_and_initial_version(
    config: &Config,
    member: &MemberHandle,
) -> Result<(), StopReason> {
    let id = member.identity().member;
    let urls: Vec<String> = config
        .advertise_client_urls
        .iter()
        .map(ToString::to_string)
        .collect();
    let attributes = Payload::ClusterMemberAttrSet(ClusterMemberAttrSetRequest {
        member_id: id.0,
        member_attributes: Some(Attributes {
            name: config.name.clone(),
            client_urls: urls.clone(),
        }),
    });
    propose_until_applied(member, &attributes).await?;
    info!(

        local_member_id = %id,
        local_member_attributes = ?urls,
        "published local member to cluster through raft"
    );
    let cluster = member.read_view().cluster;
    // Larger clusters negotiate their version. A single member sets it directly, including after importing
    // data from an older release.
    let is_single_member = cluster.membership.members().count() <= 1;
    let is_downgrading = cluster.downgrade.target.is_some();
    let is_old = |version| version < CLUSTER_VERSION && !is_downgrading;
    if is_single_member && cluster.version.is_none_or(is_old) {
        let version = ClusterVersionSetRequest {
            ver: CLUSTER_VERSION.to_string(),
        };
        propose_until_applied(member, &Payload::ClusterVersionSet(version)).await?;
    }
    Ok(())
}

/// Retries until the proposal is applied. Failures are transient, such as a missing leader. The payload is
/// idempotent, so it is also safe to retry when a snapshot hid the outcome
/// ([`kvorum_member::core::CoreOutput::RepliesLost`]).
/// Source: etcd v3.7.1 `server/etcdserver/server.go`, `publishV3`.
async fn propose_until_applied(member: &MemberHandle, payload: &Payload) -> Result<(), StopReason> {
    use kvorum_member::apply::RequestError;
    loop {
        let (sender, receiver) = oneshot::channel();
        member.propose_internal(payload.clone(), move |outcome| drop(sender.send(outcome)));
        match receiver.await.unwrap_or(Err(RequestError::Stopped)) {
            Ok(_) => return Ok(()),
            Err(error @ RequestError::Stopped) => {
                return Err(StopReason::Fatal(error.to_string()));
            }
            Err(error) => {
                warn!(%error, "failed to publish local member to cluster through raft");
                tokio::time::sleep(PUBLISH_RETRY_DELAY).await;
            }
        }
    }
}

#[cfg(test)]
mod tests;
